//! Runs a whole cluster on one thread, on a paused clock and from a seed.
//!
//! ```text
//!   scenarios.rs  what goes wrong, and what must work afterwards
//!   cluster.rs    a tokio runtime for each node: a crash drops it, a freeze does not run it
//!   client.rs ──▶ network.rs ──▶ requests.rs ──▶ node.rs ──▶ session.rs
//!   transport.rs  the real transport, for a scenario that needs faults of its connections
//!   queues.rs     the owners of queues; their engines have a simulation of their own
//!   model.rs      the promises
//! ```
//! Raft, its log, the registry, heartbeats, leases, failover, ownership and routing are the real
//! code. The network, HTTP, the session actor and Kafka are simulated.
//!
//! `SLUICE_SEED=7` repeats a run and prints its log. `SLUICE_SIMULATIONS=1000` tries more seeds.
//!
//! Each run has a process of its own, because tokio derives the order of `select!` from a global
//! counter and from the keys of hash maps.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "test helpers may panic, as tests do")]

mod client;
mod cluster;
mod model;
mod network;
mod node;
mod queues;
mod requests;
mod scenarios;
mod session;
mod transport;

use std::process::{self, Command};
use std::time::Duration;
use std::{env, panic, slice, thread};

/// Set in the process that runs one seed.
const CHILD_SEED: &str = "SLUICE_SIMULATION_CHILD";

#[test]
fn planned_restarts_and_drains_fail_no_request_and_repeat_no_record() {
    simulate(scenarios::planned_moves, 4);
}

#[test]
fn requests_wait_until_the_sessions_of_a_lost_node_have_new_owners() {
    simulate(scenarios::lost_node, 7);
}

#[test]
fn full_nodes_take_over_the_sessions_of_a_lost_one_and_hand_some_back() {
    simulate(scenarios::full_nodes, 2);
}

#[test]
fn scaling_between_one_and_five_nodes_fails_no_request_and_repeats_no_record() {
    simulate(scenarios::scaling, 2);
}

#[test]
fn sessions_go_on_if_the_leader_is_lost_while_it_changes_the_voters() {
    simulate(scenarios::lost_leader_while_growing, 4);
}

#[test]
fn sessions_seeks_and_deletions_outlive_a_restart_of_all_nodes() {
    simulate(scenarios::restart_of_all_nodes, 2);
}

#[test]
fn without_a_majority_the_lease_ends_and_no_session_changes_its_owner() {
    simulate(scenarios::lost_majority, 3);
}

#[test]
fn a_single_node_that_is_stopped_continues_at_the_exact_positions() {
    simulate(scenarios::stop_of_the_only_node, 2);
}

#[test]
fn any_node_drains_and_removes_another_and_all_report_the_same_cluster() {
    simulate(scenarios::administration, 2);
}

#[test]
fn a_write_whose_responses_are_lost_is_not_reported_as_refused() {
    simulate(scenarios::lost_responses, 2);
}

#[test]
fn the_promises_hold_through_crashes_freezes_partitions_and_lost_messages() {
    simulate(scenarios::random_faults, 12);
}

#[test]
fn a_restart_moves_no_queue_twice_and_leaves_them_evenly_spread() {
    simulate(scenarios::restart_with_queues, 4);
}

#[test]
fn a_new_node_takes_its_queues_slowly_and_none_that_an_operator_has_placed() {
    simulate(scenarios::new_node_with_queues, 1);
}

#[test]
fn a_node_with_a_blocked_thread_is_replaced_as_quickly_as_a_frozen_one() {
    simulate(scenarios::blocked_node, 2);
}

#[test]
fn a_seek_that_arrives_after_its_repetition_does_not_undo_the_next_one() {
    simulate(scenarios::late_seeks, 2);
}

#[test]
fn a_cut_link_between_two_followers_is_reported_and_moves_no_session() {
    simulate(scenarios::cut_link, 2);
}

#[test]
fn busy_sessions_follow_their_clients_within_a_minute_and_then_stay() {
    simulate(scenarios::clients_at_other_nodes, 1);
}

#[test]
fn a_node_that_all_clients_reach_keeps_at_most_one_session_above_its_share() {
    simulate(scenarios::clients_at_one_node, 1);
}

#[test]
fn round_robin_frequent_reconnections_and_idle_clients_move_no_session() {
    simulate(scenarios::clients_that_are_not_followed, 3);
}

#[test]
fn a_seed_repeats_its_run() {
    run_if_child(scenarios::random_faults);
    let first = run_child(0);
    let second = run_child(0);
    assert!(first.contains("session opened"), "{first}");
    for (first, second) in first.lines().zip(second.lines()) {
        assert_eq!(first, second);
    }
}

fn simulate(scenario: fn(), default_runs: u64) {
    run_if_child(scenario);
    if let Some(seed) = number_in("SLUICE_SEED") {
        return println!("{}", run_child(seed));
    }
    for seed in 0..number_in("SLUICE_SIMULATIONS").unwrap_or(default_runs) {
        run_child(seed);
    }
}

fn number_in(variable: &str) -> Option<u64> {
    Some(env::var(variable).ok()?.parse().unwrap())
}

/// Runs the current test with this seed in another process, and returns its log.
fn run_child(seed: u64) -> String {
    let test = thread::current().name().unwrap().to_owned();
    // Syncing the Raft log to a disk would take most of the time.
    let volumes = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let volumes = volumes.unwrap();
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &test, "--nocapture"])
        .env(CHILD_SEED, seed.to_string())
        .current_dir(&volumes)
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.success(),
        "{log}\nto repeat: SLUICE_SEED={seed} cargo test --workspace --test simulation {test}"
    );
    log
}

fn run_if_child(scenario: fn()) {
    let Some(seed) = number_in(CHILD_SEED) else {
        return;
    };
    // Otherwise tokio would catch the panics of tasks.
    panic::set_hook(Box::new(|panic| {
        tracing::error!(%panic, "the simulation failed");
        process::exit(1);
    }));
    // A new thread has not drawn the keys for its hash maps yet.
    let run = thread::spawn(move || {
        fastrand::seed(seed);
        cluster::start_log();
        scenario();
    });
    run.join().unwrap();
    process::exit(0);
}

/// Replaces the C library's function, so that the seed also decides UUIDs and the keys of hash maps.
///
/// # Safety
/// Unless `length` is 0, `buffer` must be valid for writing that many bytes.
#[allow(unsafe_code, reason = "the standard library has no other hook")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if length > 0 {
        // SAFETY: The caller provides the buffer, and it is initialised before the slice exists.
        fastrand::fill(unsafe {
            buffer.write_bytes(0, length);
            slice::from_raw_parts_mut(buffer, length)
        });
    }
    length.cast_signed()
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns the next case for each seed, so that the few seeds of a default run leave none out.
fn choose_by_seed<T: Copy>(cases: &[T]) -> T {
    cases[number_in(CHILD_SEED).unwrap() as usize % cases.len()]
}

fn chance(one_in: u32) -> bool {
    fastrand::u32(..one_in) == 0
}
