//! Tests how much a queue reads from Kafka for what it delivers. A fetch costs whole batches.

use tokio::task::JoinSet;

use super::*;

const RECORDS: u32 = 20_000;
const RECORD_BYTES: usize = 2_000;

/// Lets workers empty a backlog that is several times as large as the memory for records. Returns the
/// bytes that were read for each that was delivered.
fn amplification(workers: usize, mut key_of: impl FnMut(u32) -> u32) -> f64 {
    run(1, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        for number in 0..RECORDS {
            let key = key_of(number);
            world.produce(Job {
                partition: key.cast_signed() % 2,
                value_bytes: RECORD_BYTES,
                ..keyed(key)
            });
        }
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..workers {
            let world = Arc::clone(&world);
            tasks.spawn(async move {
                loop {
                    let messages = world.receive_many(10, secs(5)).await;
                    world.finish_many(&messages, &Action::Acknowledge).await;
                }
            });
        }
        while world.queue().await.status().finished_total < RECORDS.into() {
            assert!(start.elapsed() < secs(600), "{:?}", world.status().await);
            sleep(ms(500)).await;
        }
        let ratio = world.broker.bytes_read() as f64 / (f64::from(RECORDS) * RECORD_BYTES as f64);
        println!("{ratio:.2} times in {:?}", start.elapsed());
        ratio
    })
}

/// Returns random keys below `count`, with weights `1 / (rank + 10)`.
fn zipf(count: u32) -> impl FnMut(u32) -> u32 {
    let growth = f64::from(count + 10) / 10.0;
    move |_| (10.0 * growth.powf(fastrand::f64())) as u32 - 10
}

#[test]
fn even_keys_are_read_about_twice() {
    assert!(amplification(64, |number| number % 1_000) < 3.0);
}

#[test]
fn uneven_keys_are_read_at_most_four_times() {
    assert!(amplification(64, zipf(10_000)) < 4.0);
    assert!(amplification(2, zipf(300)) < 4.0);
}

#[test]
fn bursts_of_one_key_are_read_at_most_four_times() {
    assert!(amplification(64, |number| number / 200) < 4.0);
    assert!(amplification(64, |number| number / 2_000) < 4.0);
}

#[test]
fn reminders_in_random_order_cost_under_10_kb_each_and_are_punctual() {
    const COUNT: u32 = 20_000;
    run(2, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        let start = Instant::now();
        let delays = Vec::from_iter((0..COUNT).map(|_| ms(fastrand::u64(120_000..320_000))));
        for delay in &delays {
            world.produce(Job {
                value_bytes: 200,
                ..delayed(*delay)
            });
        }
        let mut left = COUNT as usize;
        while left > 0 {
            let messages = world.receive_many(100, secs(130)).await;
            assert!(!messages.is_empty(), "{left} are left");
            for message in &messages {
                let late = start.elapsed() - delays[number_of(message) as usize];
                assert!(late < secs(1), "{late:?}");
            }
            left -= messages.len();
            world.finish_many(&messages, &Action::Acknowledge).await;
            sleep(ms(200)).await;
        }
        let each = world.broker.bytes_read() / u64::from(COUNT);
        println!("{each} bytes each");
        assert!(each < 10_000);
    });
}
