//! Measures what access control costs: the same single-record writes to a node with access rules
//! and to one without. Both sides get the same requests, also the same API keys, so that the client
//! costs the same on both.

use std::fmt::Write as _;

use sluice_access_rules::{ApiKey, KeyHash};
use sluice_tests::{Error, TestKafka, TestNode, unique};

use crate::common::{ProduceLoad, ProduceResult, Summary, Table, write_over_http};

/// The number of API keys, each of its own principal.
const KEYS: usize = 1_000;
/// The number of roles. Each has ten entries for topics.
const ROLES: usize = 100;
const ROLES_OF_A_PRINCIPAL: usize = 3;

/// The number of clients that write at the same time.
const WRITERS: [usize; 2] = [16, 64];

/// The two nodes, and the keys for the one with access rules.
struct Sides {
    open: TestNode,
    guarded: TestNode,
    keys: Vec<String>,
}

/// Creates the keys and the access file. Each role allows `topic`, as the last of its entries.
fn access_file(topic: &str) -> (Vec<String>, String) {
    let mut text = String::new();
    for role in 0..ROLES {
        let others = (0..9).map(|number| format!("team-{role}.topic-{number}.*"));
        let topics: Vec<String> = others.chain([topic.to_owned()]).collect();
        writeln!(
            text,
            "[role.r{role}]\nread = {topics:?}\nwrite = {topics:?}\ngroups = [\"team-{role}-*\"]"
        )
        .expect("a text can be extended");
    }
    let keys = (0..KEYS).map(|number| {
        let key = ApiKey::generate().expect("the system has random numbers");
        let roles = (0..ROLES_OF_A_PRINCIPAL).map(|role| format!("r{}", (number + role) % ROLES));
        let roles: Vec<String> = roles.collect();
        writeln!(
            text,
            "[principal.p{number}]\nkeys = [\"{}\"]\nroles = {roles:?}",
            KeyHash::of(key.reveal())
        )
        .expect("a text can be extended");
        key.reveal().to_owned()
    });
    (keys.collect(), text)
}

/// Returns the result without access control, then the one with it.
async fn measure_round(
    sides: &Sides,
    load: &ProduceLoad,
    begins_with_guarded: bool,
) -> [ProduceResult; 2] {
    let write = async |node: &TestNode| write_over_http(node, load, &sides.keys).await;
    if begins_with_guarded {
        let guarded = write(&sides.guarded).await;
        [write(&sides.open).await, guarded]
    } else {
        let open = write(&sides.open).await;
        [open, write(&sides.guarded).await]
    }
}

/// Measures writes to a node with access rules and to a node without, in alternating rounds.
pub(crate) async fn measure(
    kafka: &TestKafka,
    rounds: u32,
    seconds: f64,
    value: String,
) -> Result<Table, Error> {
    let topic = unique("access");
    kafka.create_topic(&topic, 8).await?;
    let folder = tempfile::tempdir().expect("a folder can be created");
    let file = folder.path().join("access.toml");
    let (keys, text) = access_file(&topic);
    std::fs::write(&file, text).expect("the file can be written");
    let node = || TestNode::builder().kafka(kafka);
    let sides = Sides {
        open: node().start().await,
        guarded: node()
            .env("SLUICE_ACCESS__FILE", file.display())
            .start()
            .await,
        keys,
    };
    let mut table = Table::new([
        "connections x records",
        "access off, records/s",
        "access on, records/s",
        "on / off",
        "off, CPU s/M",
        "on, CPU s/M",
        "CPU on / off",
    ]);
    for writers in WRITERS {
        let load = ProduceLoad {
            topic: topic.clone(),
            writers,
            records: 1,
            value: value.clone(),
            compression: "none".to_owned(),
            seconds,
        };
        let mut results = Vec::new();
        for round in 0..rounds {
            eprintln!("round {}: {writers} x 1", round + 1);
            results.push(measure_round(&sides, &load, round % 2 == 1).await);
        }
        let summary = |of: fn(&[ProduceResult; 2]) -> f64| Summary::of(results.iter().map(of));
        table.row([
            format!("{writers} x 1"),
            format!("{:.0}", summary(|[open, _]| open.records_per_second)),
            format!("{:.0}", summary(|[_, guarded]| guarded.records_per_second)),
            format!(
                "{:.3}",
                summary(|[open, guarded]| guarded.records_per_second / open.records_per_second)
            ),
            format!("{:.1}", summary(|[open, _]| open.cpu_seconds_per_million)),
            format!(
                "{:.1}",
                summary(|[_, guarded]| guarded.cpu_seconds_per_million)
            ),
            format!(
                "{:.3}",
                summary(|[open, guarded]| {
                    guarded.cpu_seconds_per_million / open.cpu_seconds_per_million
                })
            ),
        ]);
    }
    kafka.delete_topic(&topic).await?;
    Ok(table)
}
