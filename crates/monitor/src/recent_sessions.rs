//! Finds the sessions that exist or have ended recently, from which the monitor knows its groups.

use std::collections::BTreeSet;

use sluice_api_types::admin::{Event, EventKind, GroupReading};
use sluice_raft::Session;
use sluice_types::{GroupId, PrincipalName};

use crate::Monitor;
use crate::groups::reading_of_session;

/// For how many milliseconds after its last session a group is measured.
const RETENTION_MS: i64 = 6 * 3_600_000;

/// A session that exists, or has ended recently.
#[derive(Clone, Debug)]
pub struct RecentSession {
    pub group: GroupId,
    pub principal: Option<PrincipalName>,
    pub reading: GroupReading,
}

impl RecentSession {
    pub fn of(session: &Session) -> Self {
        let spec = &session.spec;
        Self {
            group: spec.group_id.clone(),
            principal: spec.principal.as_ref().map(|it| it.name.clone()),
            reading: reading_of_session(session),
        }
    }

    /// Returns the session that has ended with this event; `None` for other events.
    pub fn of_end(event: &Event) -> Option<Self> {
        Some(Self {
            group: event.group_id.clone()?,
            principal: event.principal.clone(),
            reading: event.reading.clone()?,
        })
    }
}

impl Monitor {
    /// Returns the recent sessions of the wanted groups: first those that have ended, in that order.
    /// Those from before the deletion of their group are left out.
    pub fn recent_sessions(&self, is_wanted: impl Fn(&GroupId) -> bool) -> Vec<RecentSession> {
        let since = self.now().as_millis() - RETENTION_MS;
        let (events, _) = self.events().select(0, |event| {
            (event.is_end() || event.kind == EventKind::GroupDeleted)
                && event.at > since
                && event.group_id.as_ref().is_some_and(&is_wanted)
        });
        let mut deleted = BTreeSet::new();
        let mut sessions = Vec::new();
        for event in events.iter().rev() {
            if event.kind == EventKind::GroupDeleted {
                deleted.insert(&event.group_id);
            } else if !deleted.contains(&event.group_id) {
                sessions.extend(RecentSession::of_end(event));
            }
        }
        sessions.reverse();
        for session in self.registry().list(None, None, usize::MAX) {
            if is_wanted(&session.spec.group_id) {
                sessions.push(RecentSession::of(&session));
            }
        }
        sessions
    }

    /// Records that a request has deleted a group, which is then no longer measured.
    pub fn note_group_deleted(&self, group: &GroupId, principal: Option<&PrincipalName>) {
        let who = principal.map_or("An operator", PrincipalName::as_str);
        self.add_own_event(|id, node| Event {
            id,
            at: self.now().as_millis(),
            kind: EventKind::GroupDeleted,
            reason: "requested".to_owned(),
            detail: format!("{who} has deleted the group {group} with its offsets."),
            node,
            consumer_id: None,
            group_id: Some(group.clone()),
            queue: None,
            principal: principal.cloned(),
            topics: BTreeSet::new(),
            reading: None,
            uncommitted: None,
            failed_record: None,
        });
    }
}
