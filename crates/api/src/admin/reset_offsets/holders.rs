//! Decides who can commit for a group whose offsets are reset.

use std::collections::BTreeMap;

use sluice_kafka::admin::{GroupDescription, MemberDescription};
use sluice_raft::{RegistryHandle, SessionView};
use sluice_types::{AssignmentMode, ConsumerId, GroupId, Partitions, TopicName, TopicPartition};

/// The most members that an error names.
const MAX_NAMED: usize = 5;

/// Lists the first few names.
fn name_some(mut names: Vec<String>) -> String {
    let more = names.split_off(names.len().min(MAX_NAMED));
    names.extend((!more.is_empty()).then(|| format!("{} more", more.len())));
    names.join(", ")
}

/// Who can commit in which partitions now. The others must wait for a rebalance.
#[derive(Default)]
pub(super) struct Holders {
    pub(super) sessions: BTreeMap<ConsumerId, Partitions>,
    /// The partitions that this node can commit, because the group has no members.
    pub(super) free: Partitions,
}

impl Holders {
    /// Finds the holders of `partitions`. `described` is the group in Kafka, if it exists and the broker
    /// `knows_members`. The registry must have caught up since then, or a new session would be taken
    /// for a native member.
    ///
    /// # Errors
    /// Why a partition cannot be reset as long as the group has these members, as a text for operators.
    pub(super) fn find(
        registry: &RegistryHandle,
        group: &GroupId,
        (described, knows_members): (Option<GroupDescription>, bool),
        partitions: &Partitions,
    ) -> Result<Self, String> {
        let mut holders = Self::default();
        let mut left = partitions.clone();
        let members = described.as_ref().map_or(&[][..], |it| &it.members);
        holders.add_members(members, registry, group, &mut left)?;
        let sessions = registry.list(Some(group), None, usize::MAX);
        let manual = holders.add_others(&sessions, knows_members, partitions, &mut left);
        holders.refuse_shared(&manual)?;
        holders.free = free_partitions(described.as_ref(), &sessions, left)?;
        Ok(holders)
    }

    /// Gives the members their partitions of `left`. Fails if a native one holds any.
    fn add_members(
        &mut self,
        members: &[MemberDescription],
        registry: &RegistryHandle,
        group: &GroupId,
        left: &mut Partitions,
    ) -> Result<(), String> {
        let sessions = registry.sessions_by_instance_id(group);
        let mut natives = Vec::new();
        for member in members {
            let held = left.take(&member.partitions);
            match member.instance_id.as_ref().and_then(|it| sessions.get(it)) {
                _ if held.is_empty() => {}
                Some(session) => {
                    self.sessions.insert(session.clone(), held);
                }
                None => {
                    let host = member.host.trim_start_matches('/');
                    natives.push(format!("{} at {host}", member.client_id));
                }
            }
        }
        if !natives.is_empty() {
            return Err(format!(
                "Native Kafka clients hold partitions that would be reset: {}. They would keep reading at their own positions, and overwrite the change. Stop them, reset the offsets, and start them again.",
                name_some(natives)
            ));
        }
        Ok(())
    }

    /// Adds the sessions that Kafka does not list as members. Returns those of `partitions` that are
    /// assigned manually, and removes them from `left`.
    fn add_others(
        &mut self,
        sessions: &[SessionView],
        knows_members: bool,
        partitions: &Partitions,
        left: &mut Partitions,
    ) -> Partitions {
        let mut manual = Partitions::new();
        for session in sessions {
            let held = match &session.mode {
                AssignmentMode::Assigned {
                    partitions: assigned,
                    ..
                } => {
                    let held: Partitions = assigned
                        .iter()
                        .filter(|at| partitions.contains(at))
                        .collect();
                    left.take(&held);
                    manual.extend(held.iter());
                    held
                }
                AssignmentMode::Subscribed => {
                    // The embedded broker lists no members, so each session is asked.
                    let may_hold = |at: &TopicPartition| session.spec.topics.contains(&at.topic);
                    let candidates = left.iter().filter(|at| !knows_members && may_hold(at));
                    candidates.collect()
                }
            };
            if !held.is_empty() {
                self.sessions.insert(session.id.clone(), held);
            }
        }
        manual
    }

    /// Fails if several sessions hold one of these partitions.
    fn refuse_shared(&self, manual: &Partitions) -> Result<(), String> {
        for at in manual.iter() {
            let sharing = self.sessions.iter().filter(|(_, held)| held.contains(&at));
            let ids: Vec<String> = sharing.map(|(id, _)| id.to_string()).collect();
            if ids.len() > 1 {
                return Err(format!(
                    "Several sessions hold {at} because of a manual assignment: {}. They overwrite each other's commits. End all but one of them first.",
                    name_some(ids)
                ));
            }
        }
        Ok(())
    }
}

/// Returns which of the partitions that nobody holds this node can commit: all if the group is empty,
/// else none. Fails if no rebalance will give one of them a holder.
fn free_partitions(
    described: Option<&GroupDescription>,
    sessions: &[SessionView],
    left: Partitions,
) -> Result<Partitions, String> {
    let members = described.map_or(&[][..], |it| &it.members);
    let of_members = members.iter().flat_map(|it| it.partitions.topics().keys());
    let mut topics: Vec<TopicName> = of_members.cloned().collect();
    for session in sessions {
        if matches!(session.mode, AssignmentMode::Subscribed) {
            topics.extend(session.spec.topics.iter().cloned());
        }
    }
    if members.is_empty() && topics.is_empty() {
        return Ok(left);
    }
    let is_stable = described.is_none_or(|it| it.state == "Stable");
    let unread = left.topics().keys().find(|it| !topics.contains(*it));
    if let Some(topic) = unread.filter(|_| is_stable) {
        return Err(format!(
            "No member of the group reads {topic}, and Kafka accepts commits from outside only while a group has no members. Stop all of them first."
        ));
    }
    Ok(Partitions::new())
}
