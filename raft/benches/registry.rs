//! Measures what the registry needs: memory, the size of a snapshot, and the time to create and to
//! restore one.
//!
//! Each figure comes from a separate process, for which this program starts itself again. The
//! memory is what such a process holds (RSS) in addition to what it held before. The sessions are
//! created as on a node, where each one comes from the log separately: two of them share no
//! strings, although they have the same topic.

#![forbid(unsafe_code)]

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use sluice_raft::{
    Command, CommandOutcome, NewSession, NodeRegistration, ProtocolVersion, RaftId, Registry,
    snapshot,
};
use sluice_types::{
    AssignmentStrategy, Claim, ConsumerId, CreationStamp, Epoch, Format, Incarnation,
    IsolationLevel, KnownTopics, NodeId, Offset, OffsetAndMetadata, OffsetReset, OverrideSource,
    Partition, PartitionMap, SeekSeq, SessionSpec, StartOverride, Timestamp, TopicPartition,
};
use tokio::time::Instant;

type BoxError = Box<dyn Error>;

/// The numbers of sessions, unless the command line gives others.
const SESSIONS: [usize; 3] = [1_000, 10_000, 100_000];

/// The number of partitions of a session's topic.
const PARTITIONS: i32 = 8;

/// Whether the sessions of the benchmark have start overrides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// The state of a session directly after the subscribe.
    Subscribed,
    /// A start override for each partition, as after a seek.
    WithStartOverrides,
}

impl Scenario {
    const ALL: [Self; 2] = [Self::Subscribed, Self::WithStartOverrides];

    fn name(self) -> &'static str {
        match self {
            Self::Subscribed => "as subscribed",
            Self::WithStartOverrides => "with 8 points",
        }
    }

    fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|shape| shape.name() == name)
    }
}

fn node(number: usize) -> Result<NodeId, BoxError> {
    Ok(NodeId {
        name: format!("sluice-{number}.sluice").parse()?,
        incarnation: Incarnation::random(),
    })
}

/// Creates a registry of three nodes with this number of sessions.
fn registry(sessions: usize, scenario: Scenario) -> Result<Registry, BoxError> {
    let mut registry = Registry::default();
    let nodes = [node(0)?, node(1)?, node(2)?];
    for (number, id) in (1..).zip(&nodes) {
        let registered = registry.apply(Command::RegisterNode(NodeRegistration {
            id: id.clone(),
            replaces: None,
            address: format!("{}:7070", id.name).parse()?,
            raft_id: RaftId::from_number(number),
            protocol_version: ProtocolVersion::FIRST,
            release: "0.1.0".to_owned(),
            capacity: 50_000,
            is_excluded: false,
            at: Timestamp::from_millis(0),
        }));
        assert_eq!(registered, CommandOutcome::ClusterChanged);
    }
    for number in 0..sessions {
        let new_session = new_session(number, nodes[number % nodes.len()].clone())?;
        let id = new_session.id.clone();
        let created = registry.apply(Command::Create(new_session));
        assert!(
            matches!(created, CommandOutcome::SessionChanged(_)),
            "{created:?}"
        );
        if scenario == Scenario::WithStartOverrides {
            let sought = registry.apply(seek(id)?);
            assert!(
                matches!(sought, CommandOutcome::SessionChanged(_)),
                "{sought:?}"
            );
        }
    }
    Ok(registry)
}

fn new_session(number: usize, owner: NodeId) -> Result<NewSession, BoxError> {
    let spec = SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: format!("order-service-{}", number / 10).parse()?,
        topics: vec!["shop.orders.v1".parse()?],
        auto_offset_reset: OffsetReset::Latest,
        session_timeout: Duration::from_secs(30),
        auto_commit: false,
        auto_commit_interval: Duration::from_secs(5),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    };
    Ok(NewSession {
        id: ConsumerId::random(),
        creation_stamp: CreationStamp::random(),
        spec,
        session_limit: None,
        group_partition_counts: Default::default(),
        owner,
        created_at: Timestamp::from_millis(1_700_000_000_000),
        known_topics: KnownTopics::with_partition_counts(
            &[("shop.orders.v1".parse()?, PARTITIONS)].into(),
        ),
    })
}

fn seek(id: ConsumerId) -> Result<Command, BoxError> {
    let mut points = PartitionMap::new();
    for partition in 0..PARTITIONS {
        let at = TopicPartition {
            topic: "shop.orders.v1".parse()?,
            partition: Partition::new(partition)?,
        };
        let offset = Offset::new(1_000_000)?;
        let point = StartOverride {
            offset,
            // Like the metadata of Sluice's own commits.
            commit_at_write: Some(OffsetAndMetadata {
                offset,
                metadata: "sluice/1 0123456789abcdef 12 3456 01234567/0123456789abcdefghijkw"
                    .to_owned(),
            }),
            source: OverrideSource::seek(SeekSeq::from_number(1)),
        };
        points.insert(&at, point);
    }
    let epoch = Epoch::FIRST;
    Ok(Command::Seek {
        claim: Claim { id, epoch },
        seq: SeekSeq::from_number(1),
        start_overrides: points,
    })
}

/// Returns the memory that this process holds, in bytes: now, and the maximum so far.
fn memory() -> Result<(u64, u64), BoxError> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kilobytes = |field: &str| -> Result<u64, BoxError> {
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let number = line.and_then(|line| line.split_whitespace().next());
        Ok(number.ok_or("the memory field is missing")?.parse()?)
    };
    Ok((kilobytes("VmRSS:")? << 10, kilobytes("VmHWM:")? << 10))
}

/// Creates a registry and writes a snapshot of it, as a member does. Prints the bytes of memory,
/// the bytes of the snapshot, and the milliseconds to create it and to write it.
fn build(sessions: usize, scenario: Scenario, file: &Path) -> Result<(), BoxError> {
    let (before, _) = memory()?;
    let registry = registry(sessions, scenario)?;
    let (after, _) = memory()?;
    let began = Instant::now();
    let bytes = snapshot::encode(&registry)?;
    let made = began.elapsed();
    let mut written = File::create(file)?;
    written.write_all(&bytes)?;
    written.sync_all()?;
    let kept = began.elapsed() - made;
    println!(
        "{} {} {} {}",
        after.saturating_sub(before),
        bytes.len(),
        made.as_secs_f64() * 1000.0,
        kept.as_secs_f64() * 1000.0
    );
    black_box(registry);
    Ok(())
}

/// Restores a registry. Prints the bytes of memory, the maximum in between, and the milliseconds.
fn restore(sessions: usize, file: &Path) -> Result<(), BoxError> {
    let (before, _) = memory()?;
    let began = Instant::now();
    let bytes = fs::read(file)?;
    let registry = snapshot::decode(&bytes)?;
    drop(bytes);
    let took = began.elapsed();
    let (after, most) = memory()?;
    assert_eq!(registry.session_count(), sessions);
    println!(
        "{} {} {}",
        after.saturating_sub(before),
        most.saturating_sub(before),
        took.as_secs_f64() * 1000.0
    );
    black_box(registry);
    Ok(())
}

/// Starts this program again and returns the numbers that it prints.
fn child<const N: usize>(arguments: [&str; 4]) -> Result<[f64; N], BoxError> {
    let output = Process::new(env::current_exe()?).args(arguments).output()?;
    let printed = String::from_utf8(output.stdout)?;
    let numbers: Result<Vec<f64>, _> = printed.split_whitespace().map(str::parse).collect();
    let numbers: Result<[f64; N], _> = numbers?.try_into();
    let wrong = String::from_utf8_lossy(&output.stderr);
    Ok(numbers.map_err(|printed| format!("{arguments:?}: {printed:?} {wrong}"))?)
}

/// Prints a row for each number of sessions and each scenario: the medians of several processes.
fn report(counts: &[usize]) -> Result<(), BoxError> {
    const PROCESSES: usize = 5;
    let median = |runs: &mut Vec<f64>| {
        runs.sort_by(f64::total_cmp);
        runs[runs.len() / 2]
    };
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    println!("registry: medians of {PROCESSES} processes\n");
    println!(
        "| sessions | each          | memory MiB | B a session | snapshot MiB | made ms | written ms | restored ms | then MiB | at most MiB |"
    );
    println!(
        "|---------:|---------------|-----------:|------------:|-------------:|--------:|-----------:|------------:|---------:|------------:|"
    );
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot");
    let name = file.to_str().ok_or("the path is not UTF-8")?;
    for count in counts {
        for shape in Scenario::ALL {
            let number = count.to_string();
            let mut figures: [Vec<f64>; 7] = Default::default();
            for _ in 0..PROCESSES {
                let built: [f64; 4] = child(["build", &number, shape.name(), name])?;
                let restored: [f64; 3] = child(["restore", &number, shape.name(), name])?;
                for (all, one) in figures.iter_mut().zip(built.into_iter().chain(restored)) {
                    all.push(one);
                }
            }
            let [memory, size, made, written, then, most, restored] =
                figures.each_mut().map(median);
            println!(
                "| {count:>8} | {:<13} | {:>10.1} | {:>11.0} | {:>12.2} | {made:>7.1} | {written:>10.1} | {restored:>11.1} | {:>8.1} | {:>11.1} |",
                shape.name(),
                mib(memory),
                memory / *count as f64,
                mib(size),
                mib(then),
                mib(most),
            );
        }
    }
    Ok(())
}

fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = env::args().skip(1).filter(|a| a != "--bench").collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["build", sessions, shape, file] => {
            let shape = Scenario::of(shape).ok_or("unknown scenario")?;
            build(sessions.parse()?, shape, Path::new(file))
        }
        ["restore", sessions, _, file] => restore(sessions.parse()?, Path::new(file)),
        [] => report(&SESSIONS),
        ref counts => {
            let counts: Result<Vec<usize>, _> = counts.iter().map(|count| count.parse()).collect();
            report(&counts?)
        }
    }
}
