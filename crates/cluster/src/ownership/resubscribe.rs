//! Changes the topics of a session: for its client, or because its [`TopicSelector`] selects others
//! now.
//!
//! ```text
//!   the session stops and ---> its member leaves ---> Resubscribe: new topics, ---> it is opened,
//!   returns its positions      the group              positions and epoch           and joins again
//! ```
//! Kafka gives a static member that joins again its old partitions, whatever its topics are. So the
//! member leaves before the registry changes. If the owner is lost in between, the session
//! continues with its old topics, at the committed offsets.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use regex::bytes::{Regex, RegexBuilder};
use sluice_access_rules::{Caller, CredentialKind};
use sluice_actors::SessionError;
use sluice_kafka::Error;
use sluice_raft::{Command, CommandOutcome, Move, NewSubscription, SessionView};
use sluice_runtime::Deadline;
use sluice_types::{AssignmentMode, KafkaIdentity, SessionSpec, TopicName, TopicSelector};

use super::core::Core;
use super::{LocalHost, LocalSession, Ownership};

/// How often the owner looks for topics that a session has named, and that were missing.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The number of checks for each matching of patterns, which needs the list of all topics.
const CHECKS_PER_LISTING: u64 = 5;
/// How long each of the steps may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_CHANGES: usize = 64;
const MAX_PATTERN_LENGTH: usize = 1_000;
/// The limit on the memory of a compiled pattern, and with it the time for one name.
const MAX_PATTERN_BYTES: usize = 64 << 10;
/// The registry stores the filters of a role for each topic, and a claim can list many groups.
const MAX_REQUIRED_FILTER_BYTES: usize = 256 << 10;

type PartitionCounts = BTreeMap<TopicName, i32>;

/// Compiles the pattern of a [`TopicSelector`].
///
/// # Errors
/// If the pattern is not valid. The text completes the sentence "The pattern …".
pub fn compile_pattern(pattern: &str) -> Result<Regex, String> {
    if !(1..=MAX_PATTERN_LENGTH).contains(&pattern.chars().count()) {
        return Err(format!("must have 1 to {MAX_PATTERN_LENGTH} characters"));
    }
    let compile = |text: &str| {
        RegexBuilder::new(text)
            .unicode(false)
            .size_limit(MAX_PATTERN_BYTES)
            .build()
    };
    // Alone first, because `a)|(b` would be valid within the parentheses.
    let whole = compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")));
    whole.map_err(|error| {
        let reason = error.to_string();
        let reason = reason.lines().last().unwrap_or_default();
        format!("must be a regular expression without look-around and backreferences ({reason})")
    })
}

/// Returns those of `topics` that the selector selects.
fn matching<'t>(
    selector: &TopicSelector,
    topics: impl Iterator<Item = &'t TopicName>,
) -> Result<Vec<TopicName>, Error> {
    Ok(match selector {
        TopicSelector::Names(names) => topics.filter(|it| names.contains(it)).cloned().collect(),
        TopicSelector::Pattern(pattern) => {
            let pattern = compile_pattern(pattern).map_err(Error::Internal)?;
            let is_match = |name: &TopicName| {
                !name.is_internal() && pattern.is_match(name.as_str().as_bytes())
            };
            topics.filter(|it| is_match(it)).cloned().collect()
        }
    })
}

/// Returns the specification with the topics that its selector selects among the `existing` ones,
/// and with the filter that the rules require for them.
fn select(
    mut spec: SessionSpec,
    existing: &PartitionCounts,
    caller: &Caller,
) -> Result<SessionSpec, SessionError> {
    if let Some(selector) = &spec.options.selector {
        let readable = existing.keys().filter(|topic| caller.can_read_some(topic));
        spec.topics = matching(selector, readable)?;
    }
    if spec.topics.len() > TopicSelector::MAX_TOPICS {
        return Err(SessionError::TooManyTopics(spec.topics.len()));
    }
    spec.options.filter = caller.read_filter(spec.options.filter.requested, &spec.topics);
    let required = spec.options.filter.required.values().flatten();
    let texts = required.flat_map(|filter| filter.fields().flat_map(|(_, texts)| texts));
    let bytes = texts.map(String::len).sum();
    let limit = MAX_REQUIRED_FILTER_BYTES;
    if bytes > limit {
        return Err(SessionError::FiltersTooLarge { bytes, limit });
    }
    if let Some(identity) = caller
        .identity()
        .filter(|_| spec.options.selector.is_some())
    {
        // The filters of later topics are filled in without the client's token.
        spec.options.filter.claims = identity.claims().clone();
    }
    Ok(spec)
}

impl Ownership {
    /// Fills in the topics of a specification that has a selector, and the filter of any.
    ///
    /// # Errors
    /// [`SessionError::TooManyTopics`], [`SessionError::FiltersTooLarge`], and those of
    /// [`Kafka::list_topics`](sluice_kafka::Kafka::list_topics).
    pub async fn select_topics(
        &self,
        spec: SessionSpec,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<SessionSpec, SessionError> {
        let kafka = &self.core.host.kafka;
        let identity = caller.kafka_identity();
        let existing = match &spec.options.selector {
            None => return select(spec, &PartitionCounts::new(), caller),
            Some(TopicSelector::Names(names)) => {
                kafka.describe_topics(names, &identity, deadline).await?
            }
            Some(TopicSelector::Pattern(_)) => kafka.list_topics(&identity, deadline).await?,
        };
        let caller = caller.clone();
        kafka
            .blocking
            .run(move || select(spec, &existing, &caller))
            .await?
    }

    /// Gives a session the topics and options of `spec`. If that is a change, it
    /// is opened again, with its positions in the topics that stay.
    ///
    /// The change continues if the future is dropped.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`SessionError::NoQuorum`], [`Error::OutcomeUnknown`], and those
    /// of a handover.
    pub async fn resubscribe(
        &self,
        session: &LocalSession,
        spec: SessionSpec,
        deadline: Deadline,
    ) -> Result<(), SessionError> {
        // The view of the request can be from before a manual assignment.
        let session = self
            .core
            .current_view(&session.session)
            .ok_or(SessionError::NotOnThisNode)?;
        if session.mode == AssignmentMode::Subscribed && session.spec == spec {
            return Ok(());
        }
        spawn_change(&self.core, session, spec, Cause::Client, deadline).await
    }

    /// Keeps the topics of this node's sessions in line with their selectors, until the node stops.
    pub async fn follow_selectors(self) {
        let checking = async {
            for number in 1_u64.. {
                tokio::time::sleep(CHECK_INTERVAL).await;
                check_selectors(&self.core, number.is_multiple_of(CHECKS_PER_LISTING)).await;
            }
        };
        tokio::select! {
            () = checking => {}
            () = self.core.wait_until_stopped() => {}
        }
    }
}

impl LocalSession {
    /// Returns the registry's entry of the session, from when it was found.
    pub fn entry(&self) -> &SessionView {
        &self.session
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Client,
    NewTopics,
}

async fn check_selectors(core: &Arc<Core<LocalHost>>, with_patterns: bool) {
    let kafka = &core.host.kafka;
    let mut listed = HashMap::new();
    let mut changes = Vec::new();
    for session in core.registry.owned_by(&core.identity.node()) {
        let spec = &session.spec;
        let deadline = Deadline::after(STEP_TIMEOUT);
        let missing: Vec<TopicName> = match &spec.options.selector {
            _ if session.is_deleting() || session.mode != AssignmentMode::Subscribed => continue,
            Some(TopicSelector::Names(names)) if names.len() > spec.topics.len() => names
                .iter()
                .filter(|name| !spec.topics.contains(name))
                .cloned()
                .collect(),
            Some(TopicSelector::Pattern(_)) if with_patterns => Vec::new(),
            _ => continue,
        };
        // Sessions that ask the same share the response. Patterns ask for all topics.
        let question = (spec.kafka_user.clone(), missing);
        if !listed.contains_key(&question) {
            let identity = KafkaIdentity::shared(spec.kafka_user.clone());
            let response = match question.1.as_slice() {
                [] => kafka.list_topics(&identity, deadline).await,
                missing => kafka.describe_topics(missing, &identity, deadline).await,
            };
            listed.insert(question.clone(), response.map(Arc::new));
        }
        let mut existing = match &listed[&question] {
            Ok(existing) => Arc::clone(existing),
            Err(error) => {
                tracing::debug!(%error, "cannot look for new topics");
                continue;
            }
        };
        if !question.1.is_empty() {
            Arc::make_mut(&mut existing).extend(spec.topics.iter().map(|topic| (topic.clone(), 0)));
        }
        let wanted = spec.clone();
        let caller = caller_of(core, spec);
        let selected = kafka
            .blocking
            .run(move || select(wanted, &existing, &caller))
            .await;
        match selected.unwrap_or_else(|error| Err(error.into())) {
            Ok(selected) if selected.topic_set() == spec.topic_set() => {}
            Ok(selected) => changes.push((session, selected)),
            Err(error) => {
                tracing::warn!(consumer_id = %session.id, %error, "the session keeps its topics")
            }
        }
    }
    let changing = futures::stream::iter(changes).for_each_concurrent(MAX_CONCURRENT_CHANGES, |(session, spec)| async move {
        let id = session.id.clone();
        let deadline = Deadline::after(STEP_TIMEOUT);
        if let Err(error) = spawn_change(core, session, spec, Cause::NewTopics, deadline).await {
            tracing::info!(consumer_id = %id, %error, "the topics of the session cannot be changed now");
        }
    });
    changing.await;
}

/// Returns the session's principal, with the rights that it has now.
fn caller_of(core: &Core<LocalHost>, spec: &SessionSpec) -> Caller {
    let rules = core.rules.borrow().clone();
    let Some((rules, principal)) = rules.zip(spec.principal.clone()) else {
        return Caller::UNRESTRICTED;
    };
    let identity = rules.identify_with_claims(principal, spec.options.filter.claims.clone());
    // Rights do not depend on the kind of credential.
    Caller::restricted(identity, CredentialKind::ApiKey, rules.mode())
}

async fn spawn_change(
    core: &Arc<Core<LocalHost>>,
    session: SessionView,
    spec: SessionSpec,
    cause: Cause,
    deadline: Deadline,
) -> Result<(), SessionError> {
    let span = tracing::info_span!("resubscribe", consumer_id = %session.id);
    let changed = core
        .spawn(span, change(core.clone(), session, spec, cause, deadline))
        .await;
    changed.map_err(|error| Error::Internal(error.to_string()))?
}

async fn change(
    core: Arc<Core<LocalHost>>,
    session: SessionView,
    spec: SessionSpec,
    cause: Cause,
    deadline: Deadline,
) -> Result<(), SessionError> {
    let added = spec
        .topics
        .iter()
        .filter(|topic| !session.spec.topics.contains(topic));
    let added: Vec<TopicName> = added.cloned().collect();
    let identity = KafkaIdentity::shared(spec.kafka_user.clone());
    let described = core
        .host
        .kafka
        .describe_topics_with_ids(&added, &identity, deadline)
        .await?;
    let missing = added
        .iter()
        .filter(|topic| described.partition_count(topic).is_none());
    let missing: Vec<TopicName> = missing.cloned().collect();
    if !missing.is_empty() {
        return Err(Error::TopicNotFound(missing).into());
    }
    // What the old selector selects is newer than the subscription, whoever has noticed it first.
    let new_topics = match &session.spec.options.selector {
        Some(selector) => matching(selector, added.iter())?,
        None => Vec::new(),
    };
    if core.identity.remaining_lease().is_zero() {
        return Err(SessionError::NoQuorum);
    }
    let _reconcile_pause = core.pause_reconcile(session.creation_stamp);
    let running = core
        .running_session(&session)
        .ok_or(SessionError::NotOnThisNode)?;
    let mut handover = running
        .hand_over(deadline.min(Deadline::after(STEP_TIMEOUT)))
        .await?;
    let session = match core.current_view(&session) {
        Some(now) if cause == Cause::Client || now.mode == AssignmentMode::Subscribed => now,
        _ => {
            running.resume();
            return Err(SessionError::NotOnThisNode);
        }
    };
    if let Some(handover) = handover.as_mut().filter(|_| cause == Cause::Client) {
        handover.idle_time = Duration::ZERO;
    }
    if !running.leave(Deadline::after(STEP_TIMEOUT)).await {
        let to_this_node = Move {
            epoch: session.epoch,
            assignment_revision: session.assignment_revision(),
            to: session.owner.clone(),
            handover,
        };
        let moves = [(session.id.clone(), to_this_node)].into();
        // Otherwise, it is opened again at the committed offsets.
        let _ = core.registry.propose(Command::Move { moves }).await;
        return Err(Error::Rebalancing.into());
    }
    let mut initial = PartitionCounts::from(&session.initial_partition_counts);
    initial.retain(|topic, _| spec.topics.contains(topic));
    initial.extend(described.partition_counts());
    // So they are read from their beginning.
    initial.extend(new_topics.into_iter().map(|topic| (topic, 0)));
    let mut known_topics = session.known_topics.clone();
    known_topics.retain(&spec.topics);
    known_topics.merge(described);
    let topics = spec.topics.len();
    let subscription = NewSubscription {
        topics: spec.topics,
        options: spec.options,
        initial_partition_counts: initial,
        known_topics,
        handover,
    };
    let claim = session.claim();
    match core
        .registry
        .propose(Command::Resubscribe {
            claim,
            subscription,
        })
        .await
    {
        Ok(CommandOutcome::SessionChanged(_)) => {
            tracing::info!(consumer_id = %session.id, topics, "the session has other topics");
            Ok(())
        }
        Ok(_) => Err(SessionError::NotOnThisNode),
        Err(sluice_raft::Error::NoQuorum) => Err(SessionError::NoQuorum),
        Err(sluice_raft::Error::UpgradeInProgress) => Err(SessionError::UpgradeInProgress),
        Err(sluice_raft::Error::OutcomeUnknown) => Err(Error::OutcomeUnknown(
            "the registry did not confirm the subscription in time".to_owned(),
        )
        .into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let pattern = compile_pattern(r"orders|eu\.\w+").unwrap();
        for (name, is_match) in [
            ("orders", true),
            ("eu.a_1", true),
            ("orders2", false),
            ("x-eu.a", false),
        ] {
            assert_eq!(pattern.is_match(name.as_bytes()), is_match, "{name}");
        }
        for invalid in ["", "a)|(b", "(?=a)", "(a{100}){100}"] {
            assert!(compile_pattern(invalid).is_err(), "{invalid}");
        }
    }
}
