//! Measures what a Kafka login costs a node.
//!
//! Run it with `cargo test --workspace --test all -- --ignored logins::capacity --nocapture`. In a
//! debug build on two shared cores, with three brokers, SCRAM-SHA-512 and no TLS, each of 500 users
//! that wrote to one node took 7.1 threads, 8.1 open files and 1.1 MiB. A write took 5 % longer than
//! with an API key.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{AccessFile, ApiClient, unique};
use tokio::time::{Instant, sleep};

use super::super::{kafka, kafka_with_scram};
use super::{add_user, login, node_builder, produce, whoami};

const USERS: usize = 500;
const ROUNDS: usize = 3;
const TIMED_REQUESTS: usize = 1_000;

/// Returns the median time of a request for each client. They take turns, so both meet the same load.
async fn medians(clients: [&ApiClient; 2], send: impl AsyncFn(&ApiClient)) -> [Duration; 2] {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..TIMED_REQUESTS {
        for (client, times) in clients.into_iter().zip(&mut times) {
            let sent_at = Instant::now();
            send(client).await;
            times.push(sent_at.elapsed());
        }
    }
    times.map(|mut times| *times.select_nth_unstable(TIMED_REQUESTS / 2).1)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts three brokers of its own: make soak"]
async fn a_node_of_4_gib_serves_500_active_users_without_a_refusal() {
    let kafka = kafka_with_scram().brokers(3).start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 3).await.unwrap();
    let resource = Resource::Topic(&topic);
    kafka
        .allow("*", &[AclOperation::Write], resource)
        .await
        .unwrap();
    let users = Vec::from_iter((0..USERS).map(|number| format!("user-{number}")));
    let adding = stream::iter(&users).for_each_concurrent(16, |user| add_user(&kafka, user));
    adding.await;
    let access = AccessFile::create(&["keyed"], "[role.keyed]\nwrite = ['*']").unwrap();
    let node = node_builder(&kafka).await.access(&access);
    let node = node
        .env("SLUICE_LIMITS__MEMORY_BYTES", "4GiB")
        .start()
        .await;
    let client = node.client();

    let with_key = access.client("keyed", &client);
    let with_login = login(&client, &users[0]);
    let both = [&with_key, &with_login];
    let asking = medians(both, async |it| drop(whoami(it).await.expect(200))).await;
    let writing = medians(both, async |it| drop(produce(it, &topic).await.expect(200))).await;
    eprintln!("with a key and a login: whoami {asking:?}, produce {writing:?}");

    let used = || {
        [
            node.threads(),
            node.open_files() as u64,
            node.rss_bytes() >> 10,
        ]
    };
    let before = used();
    for round in 0..ROUNDS {
        let began_at = Instant::now();
        let cpu_before = CpuTime::of(node.pid()).seconds();
        let write = async |user: &String| {
            // Records without a key go to all three brokers.
            for _ in 0..3 {
                produce(&login(&client, user), &topic).await.expect(200);
            }
        };
        stream::iter(&users).for_each_concurrent(16, write).await;
        let cpu = CpuTime::of(node.pid()).seconds() - cpu_before;
        eprintln!(
            "round {round}: {:?}, {cpu:.1} s of CPU time",
            began_at.elapsed()
        );
    }
    let after = used();
    eprintln!("threads, open files and KiB: {before:?} before, {after:?} with {USERS} users");
    assert!(node.peak_rss_bytes() < 4 << 30);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "measures a node: make soak"]
async fn all_of_150_users_that_first_log_in_within_3_s_are_accepted() {
    let kafka = kafka().await;
    let users = Vec::from_iter((0..150).map(|_| unique("user")));
    let adding = stream::iter(&users).for_each_concurrent(16, |user| add_user(kafka, user));
    adding.await;
    let node = node_builder(kafka).await.start().await;
    let client = node.client();
    let cpu_before = CpuTime::of(node.pid()).seconds();
    let log_in = async |(number, user): (u32, &String)| {
        sleep(Duration::from_millis(20) * number).await;
        let sent_at = Instant::now();
        whoami(&login(&client, user)).await.expect(200);
        sent_at.elapsed()
    };
    let mut times = join_all((0..).zip(&users).map(log_in)).await;
    times.sort();
    let cpu = CpuTime::of(node.pid()).seconds() - cpu_before;
    eprintln!(
        "a first login: {:?} in the median, {:?} at most; {cpu:.1} s of CPU time for all",
        times[times.len() / 2],
        times[times.len() - 1]
    );
}
