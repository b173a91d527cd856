//! Detects a member that has lost log entries which it had acknowledged, because it was started with
//! an older copy of its volume.
//!
//! Such a member may also have forgotten a vote, and what a later leader has committed with its help.
//! If its responses counted, a replaced leader could form a majority with it, and overwrite those
//! entries. So the leader ignores them until it has committed an entry without that member.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::RaftId;
use crate::types::Vote;

/// What the other members have acknowledged to this one, in the last term in which it led.
#[derive(Debug, Default)]
pub(crate) struct Acknowledgements(Mutex<Term>);

#[derive(Debug, Default)]
struct Term {
    vote: Option<Vote>,
    members: BTreeMap<RaftId, Progress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The member has acknowledged the entries up to this index.
    Acknowledged(u64),
    LostEntries,
}

impl Acknowledgements {
    /// Returns the last index that the member has acknowledged under this vote. Read it before a
    /// request is sent: a later acknowledgement does not contradict a conflict.
    pub(super) fn last_index(&self, vote: Vote, member: RaftId) -> Option<u64> {
        let mut term = self.0.lock();
        if term.vote.is_none_or(|known| known < vote) {
            *term = Term {
                vote: Some(vote),
                members: BTreeMap::new(),
            };
        }
        match term.members.get(&member) {
            Some(Progress::Acknowledged(index)) if term.vote == Some(vote) => Some(*index),
            Some(_) | None => None,
        }
    }

    pub(super) fn record(&self, vote: Vote, member: RaftId, index: u64) {
        let mut term = self.0.lock();
        if term.vote == Some(vote) {
            let progress = term.members.entry(member);
            if let Progress::Acknowledged(last) = progress.or_insert(Progress::Acknowledged(index))
            {
                *last = index.max(*last);
            }
        }
    }

    pub(super) fn record_loss(&self, vote: Vote, member: RaftId) {
        let mut term = self.0.lock();
        if term.vote == Some(vote)
            && term.members.insert(member, Progress::LostEntries) != Some(Progress::LostEntries)
        {
            tracing::warn!(
                raft_id = %member,
                hint = "it catches up as soon as a majority runs without it",
                "a member has lost log entries: its volume is an older copy"
            );
        }
    }

    /// Returns the members whose responses are ignored.
    pub(crate) fn members_with_lost_entries(&self) -> Vec<RaftId> {
        let term = self.0.lock();
        let members = term.members.iter();
        let lost = members.filter(|(_, progress)| **progress == Progress::LostEntries);
        lost.map(|(id, _)| *id).collect()
    }

    /// Lets the responses of this member count again, so that it gets the entries that it lacks.
    pub(crate) fn forget(&self, member: RaftId) {
        self.0.lock().members.remove(&member);
    }
}
