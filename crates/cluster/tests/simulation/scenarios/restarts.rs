//! Nodes that are drained, stopped and started again.

use super::{
    Fault, begin, choose_node, end, owns_nothing, recover, shut_down, start, start_nodes, stop,
};
use crate::client::Tolerance;
use crate::{chance, choose_by_seed, ms, simulate};

/// Nodes are drained or restarted, one after another.
#[test]
fn planned_restarts_and_drains_fail_no_request_and_repeat_no_record() {
    simulate(4, || {
        let mut cluster = start(Tolerance::Nothing);
        for _ in 0..3 {
            let number = choose_node(&cluster);
            tracing::info!(number, "draining");
            if chance(3) {
                begin(&mut cluster, Fault::Drain, number);
                cluster.run_until(ms(5_000), || owns_nothing(number));
            } else {
                stop(&mut cluster, number..number + 1);
                end(&mut cluster, Fault::Stop, number);
            }
            recover(&mut cluster);
        }
    });
}

/// All nodes end at once, and start again on their volumes. There may be only one.
#[test]
fn sessions_seeks_and_deletions_outlive_a_restart_of_all_nodes() {
    simulate(2, || {
        let size = choose_by_seed(&[1, 3]);
        let mut cluster = start_nodes(size, Tolerance::Errors);
        for fault in [Fault::Crash, Fault::Stop] {
            (0..size).for_each(|number| begin(&mut cluster, fault, number));
            for number in 0..size {
                cluster.run_for(ms(fastrand::u64(..12_000) / size as u64));
                end(&mut cluster, fault, number);
            }
            recover(&mut cluster);
        }
    });
}

/// A node without peers leaves its handovers to its next run.
#[test]
fn a_single_node_that_is_stopped_continues_at_the_exact_positions() {
    simulate(2, || {
        let mut cluster = start_nodes(1, Tolerance::Downtime);
        recover(&mut cluster);
        shut_down(&mut cluster, 0);
        end(&mut cluster, Fault::Stop, 0);
        recover(&mut cluster);
    });
}
