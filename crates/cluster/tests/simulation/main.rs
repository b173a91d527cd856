//! Runs a whole cluster on one thread, on a paused clock and from a seed.
//!
//! ```text
//!   scenarios/    what goes wrong, and what must work afterwards
//!   cluster.rs    a tokio runtime for each node: a crash drops it, a freeze does not run it
//!   client.rs ──▶ network.rs ──▶ requests.rs ──▶ node.rs ──▶ session.rs
//!   workers.rs ──▶ ports.rs ──▶ proxy.rs ──▶ ports.rs, in the scenarios that open the ports
//!   queues.rs     the owners of queues; their engines have a simulation of their own
//!   script.rs     holds the steps of sessions, so that a scenario can force a race
//!   model.rs      the promises
//! ```
//! Raft, its log, the registry, heartbeats, leases, failover, ownership and routing are the real
//! code. The network, HTTP, the session actor and Kafka are simulated. With `ports.rs`, the transport,
//! permits, memory budgets, the handler of receives and the engine of one queue are real too.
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
mod ports;
mod proxy;
mod queues;
mod requests;
mod scenarios;
mod script;
mod session;
mod workers;

use std::process::{self, Command};
use std::time::Duration;
use std::{env, panic, slice, thread};

/// Set in the process that runs one seed.
const CHILD_SEED: &str = "SLUICE_SIMULATION_CHILD";

/// Runs the scenario of the current test with so many seeds, unless the environment says otherwise.
fn simulate(default_runs: u64, scenario: fn()) {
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
