//! Tests a power loss at each write of the Raft log to the disk. Afterwards everything that was
//! acknowledged is there, and nothing is there only in part.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::unconstrained;

use super::disk::{Disk, SplitMix64};
use super::*;
use crate::RaftId;
use crate::store::codec::records::VolumeIdentity;
use crate::store::log::create_tables;
use crate::store::snapshot::SnapshotCoverage;
use crate::store::volume::{VolumeLock, database_builder};

#[derive(Clone, Debug)]
enum LogOp {
    Identity(u64),
    Vote(u64),
    Append(Vec<LogEntry>),
    Committed(u64),
    Truncate(u64),
    Purge(u64),
}

/// The entries and the metadata that a Raft log is expected to contain.
#[derive(Clone, Debug, Default, PartialEq)]
struct LogContents {
    identity: Option<RaftId>,
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, LogEntry>,
}

impl LogContents {
    fn after(&self, step: &LogOp) -> Self {
        let mut contents = self.clone();
        match step {
            LogOp::Identity(id) => contents.identity = Some(RaftId::from(*id)),
            LogOp::Vote(term) => contents.vote = Some(Vote::new(*term, RaftId::from(7))),
            LogOp::Append(entries) => {
                let entries = entries.iter().cloned();
                contents
                    .entries
                    .extend(entries.map(|entry| (entry.log_id.index, entry)));
            }
            LogOp::Committed(_) => {}
            LogOp::Truncate(from) => contents.entries.retain(|index, _| index < from),
            LogOp::Purge(upto) => {
                contents.purged = Some(log_id(3, *upto));
                contents.entries.retain(|index, _| index > upto);
            }
        }
        contents
    }
}

/// A list in which each kind of operation comes next to each other kind.
fn script() -> Vec<LogOp> {
    use LogOp::{Append, Committed, Identity, Purge, Truncate, Vote};
    vec![
        Identity(9),
        Vote(1),
        Append(entries(1..4)),
        Committed(2),
        Append(entries([4])),
        Truncate(3),
        Vote(2),
        Append(entries(3..60)),
        Purge(2),
        Append(vec![blank(3, 60)]),
        Committed(60),
        Truncate(50),
        Purge(40),
        Append(entries(50..80)),
        Vote(3),
        Purge(79),
        Append(entries([80])),
    ]
}

/// Creates a disk with an empty log.
fn new_disk() -> Disk {
    let disk = Disk::default();
    let database = database_builder()
        .create_with_backend(disk.clone())
        .unwrap();
    create_tables(&database).unwrap();
    drop(database);
    disk.copy()
}

fn open(disk: &Disk) -> Option<(LogStore, FailureWatch, super::super::CloseSignal)> {
    let (volume_lock, closed) = VolumeLock::new(None);
    let failure_reporter = FailureReporter::new();
    let failure = failure_reporter.subscribe();
    let database = database_builder().create_with_backend(disk.clone()).ok()?;
    let (_, coverage) = watch::channel(SnapshotCoverage::default());
    let log = LogStore::open(database, coverage, failure_reporter, volume_lock).ok()?;
    Some((log, failure, closed))
}

async fn perform(log: &mut LogStore, step: LogOp) -> bool {
    match step {
        LogOp::Identity(id) => {
            let raft_id = RaftId::from(id);
            let cluster = None;
            let identity = VolumeIdentity {
                raft_id,
                cluster_id: cluster,
            };
            log.set_identity(identity).await.is_ok()
        }
        LogOp::Vote(term) => log
            .save_vote(&Vote::new(term, RaftId::from(7)))
            .await
            .is_ok(),
        LogOp::Append(entries) => log.blocking_append(entries).await.is_ok(),
        LogOp::Committed(index) => log.save_committed(Some(log_id(3, index))).await.is_ok(),
        LogOp::Truncate(index) => {
            let last_kept = log_id(3, index - 1);
            log.truncate_after(Some(last_kept)).await.is_ok()
        }
        LogOp::Purge(index) => log.purge(log_id(3, index)).await.is_ok(),
    }
}

async fn read_contents(log: &mut LogStore) -> LogContents {
    let entries = log.try_get_log_entries(0..).await.unwrap();
    let state = log.get_log_state().await.unwrap();
    let last = entries.last().map(|entry| entry.log_id);
    assert_eq!(state.last_log_id, last.or(state.last_purged_log_id));
    let committed = log.read_committed().await.unwrap();
    assert!(
        committed <= state.last_log_id,
        "the committed id is beyond the log"
    );
    LogContents {
        identity: log.identity().unwrap().map(|identity| identity.raft_id),
        vote: log.read_vote().await.unwrap(),
        purged: state.last_purged_log_id,
        entries: entries
            .into_iter()
            .map(|entry| (entry.log_id.index, entry))
            .collect(),
    }
}

/// Runs the script until the power is lost. Returns what was acknowledged, and what would be there
/// if the last operation also took effect.
async fn run(disk: &Disk) -> (LogContents, LogContents) {
    let mut acknowledged = LogContents::default();
    let Some((mut log, mut failure, closed)) = open(disk) else {
        return (acknowledged.clone(), acknowledged);
    };
    let mut under_way = None;
    for step in script() {
        let next = acknowledged.after(&step);
        if !perform(&mut log, step).await {
            under_way = Some(next);
            break;
        }
        acknowledged = next;
    }
    if under_way.is_some() {
        failure.wait_for_failure().await;
        assert!(
            !perform(&mut log, LogOp::Vote(99)).await,
            "a failed log takes a vote"
        );
    }
    drop(log);
    closed.wait().await;
    let under_way = under_way.unwrap_or_else(|| acknowledged.clone());
    (acknowledged, under_way)
}

#[tokio::test]
async fn a_power_loss_at_any_change_loses_nothing_acknowledged_and_leaves_nothing_half() {
    let new = new_disk();
    let disk = new.copy();
    let (all, _) = run(&disk).await;
    let changes = disk.changes();
    assert!(changes > 50, "the script hardly writes: {changes}");
    assert_eq!(all.entries.len(), 1);
    for power in 0..changes {
        for seed in 0..3 {
            let disk = new.copy();
            disk.lose_power_after(power);
            let (acknowledged, under_way) = run(&disk).await;
            let after = disk.after_power_loss(SplitMix64(seed));
            let opened = open(&after);
            let (mut log, _, _) = opened.unwrap_or_else(|| panic!("not mended: {power} {seed}"));
            let found = read_contents(&mut log).await;
            assert!(
                found == acknowledged || found == under_way,
                "power lost at change {power}, seed {seed}: {found:#?}\nneither {acknowledged:#?}\nnor {under_way:#?}"
            );
            // The log can still be written.
            assert!(perform(&mut log, LogOp::Vote(100)).await);
        }
    }
}

#[tokio::test]
async fn writes_that_share_a_sync_keep_the_order_of_their_requests() {
    const VOTES: u64 = 50;
    let disk = new_disk();
    let (mut log, _failure, closed) = open(&disk).unwrap();
    let syncs_before = disk.syncs();
    assert!(perform(&mut log, LogOp::Vote(1)).await);
    let syncs_of_one_write = disk.syncs() - syncs_before;

    let request_vote = |term| {
        let mut log = log.clone();
        // Without `unconstrained`, Tokio could make the first poll return before the request is made.
        let mut write = Box::pin(unconstrained(async move {
            perform(&mut log, LogOp::Vote(term)).await
        }));
        assert_eq!(write.as_mut().now_or_never(), None);
        write
    };
    let syncs_before = disk.syncs();
    let writes: Vec<_> = disk.while_blocked(|| (2..=VOTES).map(request_vote).collect());
    assert!(join_all(writes).await.into_iter().all(|is_ok| is_ok));

    // The writer takes the first requests and blocks. Then it takes all the others.
    assert!(disk.syncs() - syncs_before <= 2 * syncs_of_one_write);
    let vote = read_contents(&mut log).await.vote;
    assert_eq!(vote.map(|vote| vote.leader_id.term), Some(VOTES));
    drop(log);
    closed.wait().await;
}

#[tokio::test]
async fn a_log_with_a_flipped_bit_is_refused_or_has_what_was_written() {
    use LogOp::{Append, Committed, Identity, Purge, Vote};
    /// This byte says which of redb's last two transactions counts. It has no checksum.
    const LAST_TRANSACTION_FLAG: usize = 9;
    let disk = new_disk();
    let (mut log, _failure, closed) = open(&disk).unwrap();
    for step in [
        Identity(9),
        Append(entries(1..9)),
        Committed(5),
        Purge(2),
        Vote(2),
    ] {
        assert!(perform(&mut log, step).await);
    }
    let written = read_contents(&mut log).await;
    let killed = disk.copy();
    drop(log);
    closed.wait().await;
    let mut rng = SplitMix64(1);
    for (end, disk) in [("stop", disk), ("kill", killed)] {
        let mut positions = disk.written_positions();
        positions.retain(|at| end == "stop" || *at != LAST_TRANSACTION_FLAG);
        let mut refused = 0;
        for _ in 0..300 {
            let at = positions[rng.below(positions.len())];
            let bit = rng.below(8);
            let Some((mut log, _, _)) = open(&disk.with_flipped_bit(at, bit)) else {
                refused += 1;
                continue;
            };
            let found = read_contents(&mut log).await;
            assert_eq!(found, written, "bit {bit} of byte {at} after a {end}");
        }
        assert!(
            refused > 0,
            "no bit that is in use was flipped after a {end}"
        );
    }
}
