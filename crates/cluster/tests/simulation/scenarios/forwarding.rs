//! Calls through the real ports: connections that break, and memory and permits that run out.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use sluice_runtime::HeldBytes;
use tokio::time::sleep;

use super::{
    CLIENTS, all_clients_polled, owner_of, recover, require, start_nodes, start_steady_clients,
    start_without_clients,
};
use crate::client::{Pace, Tolerance};
use crate::cluster::{Cluster, now};
use crate::ports::{self, MANY_PERMITS, RESPONSE_BUDGET_BYTES};
use crate::proxy::{ProxyFault, faults};
use crate::workers::{Refused, Worker, all_messages_arrived, create_queue, produce, queue_owner};
use crate::{chance, ms, simulate};

const KEYS: u8 = 40;

fn start_with_queue() -> Cluster {
    let mut cluster = start_without_clients(3, Tolerance::Nothing);
    ports::open(&mut cluster, MANY_PERMITS);
    create_queue(&mut cluster);
    cluster
}

/// Returns the nodes that forward the receives.
fn entry_nodes() -> [usize; 2] {
    [1, 2].map(|distance| (queue_owner() + distance) % 3)
}

/// A proxy resets connections after it has read a seek, and passes that on seconds later.
#[test]
fn a_seek_that_arrives_after_its_repetition_does_not_undo_the_next_one() {
    simulate(2, || {
        let cluster = &mut start_nodes(3, Tolerance::Failover);
        ports::open(cluster, MANY_PERMITS);
        faults().active = Some(ProxyFault::LateSeek);
        cluster.run_until(ms(120_000), || {
            let count = faults().count;
            require(count >= 10, format!("only {count} seeks were late"))
        });
        recover(cluster);
    });
}

/// Connections break at any byte of a response, and each node notices that at its own time. Some
/// responses are so large that they are sent in chunks.
#[test]
fn messages_whose_response_is_lost_between_nodes_go_back_at_once_and_use_no_delivery() {
    simulate(2, || {
        let cluster = &mut start_with_queue();
        for entry in entry_nodes() {
            for _ in 0..fastrand::u32(1..=3) {
                cluster.spawn_local(entry, Worker::new(entry).run());
            }
        }
        faults().active = Some(ProxyFault::LostMessages);
        let deadline = now() + ms(120_000);
        while faults().count < 8 {
            assert!(now() < deadline, "no more messages are sent");
            for _ in 0..fastrand::u32(1..6) {
                let value_bytes = if chance(4) { 30_000 } else { 10 };
                produce(fastrand::u8(..KEYS), value_bytes);
            }
            cluster.run_for(ms(fastrand::u64(10..600)));
        }
        faults().active = None;
        // A node notices a silent connection after 5 s.
        cluster.run_until(ms(10_000), all_messages_arrived);
    });
}

/// The size of a message while clients stall.
const VALUE_BYTES: u64 = 5_000;

/// When clients stall, in relation to a receive.
#[derive(Clone, Copy)]
enum Stall {
    Before,
    /// The owner then sends more than the entry node has memory for.
    WhileWaiting,
}

/// Clients that do not read their responses leave the entry node memory for a few messages, or for
/// none.
#[test]
fn a_receive_gets_fewer_messages_if_its_entry_node_lacks_memory() {
    simulate(2, || {
        let cluster = &mut start_with_queue();
        let entry = fastrand::choice(entry_nodes()).unwrap();
        let working = cluster.spawn_local(entry, async move {
            let mut worker = Worker::new(entry);
            for stall in [Stall::Before, Stall::WhileWaiting] {
                let for_a_few = fastrand::u64(2 * VALUE_BYTES..20 * VALUE_BYTES);
                let for_none = if chance(2) {
                    0
                } else {
                    fastrand::u64(..VALUE_BYTES)
                };
                for free_bytes in [for_a_few, for_none] {
                    receive_during_stall(&mut worker, entry, stall, free_bytes).await;
                }
            }
        });
        cluster.run_until(ms(40_000), || {
            all_messages_arrived()?;
            require(working.is_finished(), "the worker still waits".to_owned())
        });
    });
}

/// Produces twice what can be free, and receives first during the stall and then after it.
async fn receive_during_stall(worker: &mut Worker, entry: usize, stall: Stall, free_bytes: u64) {
    const WAIT: Duration = Duration::from_secs(10);
    let stall_and_produce = || -> HeldBytes {
        let budget = &ports::state(entry).response_budget;
        let unread = budget.hold(RESPONSE_BUDGET_BYTES - free_bytes);
        (0..KEYS).for_each(|key| produce(key, VALUE_BYTES as usize));
        unread
    };
    let began = now();
    let (response, unread) = match stall {
        Stall::Before => {
            let unread = stall_and_produce();
            (worker.receive(WAIT).await, unread)
        }
        Stall::WhileWaiting => {
            let stalling = async {
                sleep(ms(fastrand::u64(..500))).await;
                stall_and_produce()
            };
            tokio::join!(worker.receive(WAIT), stalling)
        }
    };
    let size = response.unwrap();
    // There is always memory for a single message.
    let fits = size.messages == 1 || (size.messages > 1 && size.bytes <= free_bytes);
    assert!(fits, "{size:?} with {free_bytes} free bytes");
    if matches!(stall, Stall::Before) && free_bytes >= 2 * VALUE_BYTES {
        // A response that does not fit would wait for 2 s.
        assert!(now() - began < ms(2_000), "it has asked for too much");
    }
    drop(unread);
    while all_messages_arrived().is_err() {
        worker.receive(WAIT).await.unwrap();
    }
}

/// More receives wait for an empty queue than its owner has permits, while clients poll its sessions
/// through all nodes. No poll may fail.
#[test]
fn idle_receives_that_exceed_the_permits_of_their_owner_lock_out_no_poll() {
    simulate(2, || {
        let cluster = &mut start_steady_clients(Tolerance::Nothing, Pace::Slow);
        let permits = fastrand::u64(32..48);
        ports::open(cluster, permits);
        create_queue(cluster);
        assert!((0..CLIENTS).any(|client| owner_of(client) == queue_owner()));

        let refusals = Rc::new(Cell::new(0));
        for entry in entry_nodes() {
            let worker = Worker::new(entry);
            for _ in 0..permits {
                cluster.spawn_local(entry, wait_idly(worker.clone(), Rc::clone(&refusals)));
            }
        }
        cluster.run_until(ms(10_000), || {
            require(refusals.get() >= permits, "receives get permits".to_owned())
        });
        let since = now();
        cluster.run_for(ms(4_000));
        all_clients_polled(since).unwrap();
    });
}

async fn wait_idly(mut worker: Worker, refusals: Rc<Cell<u64>>) {
    loop {
        sleep(ms(fastrand::u64(..2_000))).await;
        if let Err(Refused) = worker.receive(ms(fastrand::u64(2_000..30_000))).await {
            refusals.set(refusals.get() + 1);
        }
    }
}

/// A session with so many requests through one other node would move there within a minute.
#[test]
fn a_queue_does_not_follow_its_busy_worker() {
    simulate(1, || {
        let cluster = &mut start_with_queue();
        let owner = queue_owner();
        let entry = fastrand::choice(entry_nodes()).unwrap();
        cluster.spawn_local(entry, Worker::new(entry).run());
        let end = now() + ms(60_000);
        while now() < end {
            produce(fastrand::u8(..KEYS), 10);
            cluster.run_for(ms(80));
            assert_eq!(queue_owner(), owner);
        }
        cluster.run_until(ms(5_000), all_messages_arrived);
    });
}
