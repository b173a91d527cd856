//! Selects the topics of a session by its [`TopicSelector`], and follows them as they come and go.
//!
//! If one member of a group added a topic before the others, it would get all of its partitions, and
//! lose older ones in return. So all nodes look for topics at the same times of the wall clock, and
//! their sessions subscribe a second later, in one rebalance. With wrong clocks, partitions move as in
//! any rebalance.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use regex::bytes::{Regex, RegexBuilder};
use sluice_access_rules::{Caller, CredentialKind};
use sluice_actors::{LeftOutTopics, SessionError};
use sluice_kafka::admin::Admin;
use sluice_kafka::{Error, Kafka};
use sluice_raft::SessionView;
use sluice_runtime::Deadline;
use sluice_types::{AssignmentMode, GroupId, KafkaIdentity, SessionSpec, TopicName, TopicSelector};
use tokio::time::Instant;

use super::core::Core;
use super::resubscribe::{Cause, STEP_TIMEOUT, spawn_change};
use super::{LocalHost, Ownership};

/// How often the owner looks for topics that a session has named, and that were missing.
const CHECK_INTERVAL_MS: i64 = 3_000;
/// How often it matches patterns, which needs the list of all topics.
const LISTING_INTERVAL_MS: i64 = 5 * CHECK_INTERVAL_MS;
/// The time in which all nodes usually have stored the new topics of their sessions.
const SUBSCRIBE_DELAY: Duration = Duration::from_secs(1);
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
pub(super) fn matching<'t>(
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

/// Kafka's responses to one identity. Sessions that ask the same share them.
struct TopicLookup<'a> {
    kafka: &'a Kafka,
    identity: KafkaIdentity,
    /// The topics that exist among these names, or among all.
    existing: HashMap<Option<Vec<TopicName>>, Result<Arc<PartitionCounts>, Error>>,
    /// The topics that each pattern matches.
    matched: HashMap<String, Vec<TopicName>>,
    /// The topics that cannot be read among these.
    unreadable: HashMap<Vec<TopicName>, Result<Vec<TopicName>, Error>>,
}

impl<'a> TopicLookup<'a> {
    fn new(kafka: &'a Kafka, identity: KafkaIdentity) -> Self {
        Self {
            kafka,
            identity,
            existing: HashMap::new(),
            matched: HashMap::new(),
            unreadable: HashMap::new(),
        }
    }

    /// Returns the topics that the selector selects for the caller, and those that it would select if
    /// Kafka let them be read. A named topic that is among the `current` ones stays selected.
    async fn select(
        &mut self,
        selector: &TopicSelector,
        current: &[TopicName],
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(Vec<TopicName>, LeftOutTopics), Error> {
        let mut left_out = LeftOutTopics::default();
        let mut selected = match selector {
            TopicSelector::Names(names) => {
                let missing = names.iter().filter(|name| !current.contains(name));
                let found = self
                    .existing(Some(missing.cloned().collect()), deadline)
                    .await?;
                let exists =
                    |name: &&TopicName| found.contains_key(*name) || current.contains(name);
                names.iter().filter(exists).cloned().collect()
            }
            TopicSelector::Pattern(pattern) => self.matched(pattern, deadline).await?,
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "the client or Kafka has named these topics"
        )]
        let rules = caller.rules_only();
        selected.retain(|topic| !rules.hide_records(topic));
        // A client that names a topic is told that it may not read it.
        if let TopicSelector::Pattern(_) = selector {
            left_out.unreadable = self.unreadable(&selected, deadline).await?;
            let unreadable: BTreeSet<&TopicName> = left_out.unreadable.iter().collect();
            selected.retain(|topic| !unreadable.contains(topic));
        }
        Ok((selected, left_out))
    }

    async fn matched(
        &mut self,
        pattern: &str,
        deadline: Deadline,
    ) -> Result<Vec<TopicName>, Error> {
        if let Some(known) = self.matched.get(pattern) {
            return Ok(known.clone());
        }
        let all = self.existing(None, deadline).await?;
        let selector = TopicSelector::Pattern(pattern.to_owned());
        let matches = move || matching(&selector, all.keys());
        let topics = self.kafka.blocking.run(matches).await??;
        self.matched.insert(pattern.to_owned(), topics.clone());
        Ok(topics)
    }

    async fn existing(
        &mut self,
        names: Option<Vec<TopicName>>,
        deadline: Deadline,
    ) -> Result<Arc<PartitionCounts>, Error> {
        if let Some(known) = self.existing.get(&names) {
            return known.clone();
        }
        let response = match &names {
            Some(names) => {
                self.kafka
                    .describe_topics(names, &self.identity, deadline)
                    .await
            }
            None => self.kafka.list_topics(&self.identity, deadline).await,
        };
        let response = response.map(Arc::new);
        self.existing.insert(names, response.clone());
        response
    }

    async fn unreadable(
        &mut self,
        topics: &[TopicName],
        deadline: Deadline,
    ) -> Result<Vec<TopicName>, Error> {
        if let Some(known) = self.unreadable.get(topics) {
            return known.clone();
        }
        let admin = Admin {
            kafka: self.kafka,
            identity: self.identity.clone(),
            deadline,
        };
        let response = match admin.unreadable_topics(topics.to_vec()).await {
            response @ (Ok(_) | Err(Error::KafkaUnavailable(_) | Error::KafkaTimeout)) => response,
            // This Kafka does not tell. If a topic cannot be read, the polls report that.
            Err(_) => Ok(Vec::new()),
        };
        self.unreadable.insert(topics.to_vec(), response.clone());
        response
    }
}

/// Keeps as many of the `selected` topics as a session can have, first of all its `current` ones.
/// Returns how many are left out.
fn limit_topics(selected: &mut Vec<TopicName>, current: &[TopicName]) -> usize {
    let over_limit = selected.len().saturating_sub(SessionSpec::MAX_TOPICS);
    if over_limit > 0 {
        let current: BTreeSet<&TopicName> = current.iter().collect();
        selected.sort_by_key(|topic| !current.contains(topic));
        selected.truncate(SessionSpec::MAX_TOPICS);
        selected.sort();
    }
    over_limit
}

/// Returns the specification with the filter that the rules require for its topics.
fn with_filter(mut spec: SessionSpec, caller: &Caller) -> Result<SessionSpec, SessionError> {
    spec.options.filter = caller.read_filter(spec.options.filter.requested, &spec.topics);
    let required = spec.options.filter.required.values().flatten();
    let texts = required.flat_map(|filter| filter.fields().flat_map(|(_, texts)| texts));
    let bytes = texts.map(String::len).sum();
    let limit = MAX_REQUIRED_FILTER_BYTES;
    if bytes > limit {
        return Err(SessionError::FiltersTooLarge { bytes, limit });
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
        mut spec: SessionSpec,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<SessionSpec, SessionError> {
        spec.update_roles(caller.principal());
        if let Some(selector) = &spec.options.selector {
            let mut lookup = TopicLookup::new(&self.core.host.kafka, caller.kafka_identity());
            let (topics, _) = lookup.select(selector, &[], caller, deadline).await?;
            spec.topics = topics;
        }
        if spec.topics.len() > SessionSpec::MAX_TOPICS {
            return Err(SessionError::TooManyTopics(spec.topics.len()));
        }
        with_filter(spec, caller)
    }

    /// Returns the topics that the patterns of a group's sessions match now, among those that the caller
    /// may read. Without a session, the last one counts.
    ///
    /// # Errors
    /// Those of [`Kafka::list_topics`](sluice_kafka::Kafka::list_topics).
    pub async fn topics_matched_by_group(
        &self,
        group: &GroupId,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<BTreeSet<TopicName>, Error> {
        let core = &self.core;
        let sessions = core.registry.list(Some(group), None, usize::MAX);
        let last_pattern = core.registry.last_pattern(group);
        let last = last_pattern.map(TopicSelector::Pattern).or_else(|| {
            // Before protocol version 4, the registry has kept only the patterns of `latest`.
            let former = core.registry.former_subscriptions(group, core.clock.now());
            former.last().map(|it| it.selector.clone())
        });
        let of_sessions = sessions
            .iter()
            .filter_map(|it| it.spec.options.selector.as_ref());
        let mut selectors = Vec::from_iter(last.as_ref().filter(|_| sessions.is_empty()));
        selectors.extend(of_sessions);
        selectors.dedup();
        let mut lookup = TopicLookup::new(&core.host.kafka, caller.kafka_identity());
        let mut topics = BTreeSet::new();
        for selector in selectors {
            if let TopicSelector::Pattern(_) = selector {
                topics.extend(lookup.select(selector, &[], caller, deadline).await?.0);
            }
        }
        Ok(topics)
    }

    /// Keeps the topics of this node's sessions in line with their selectors, until the node stops.
    pub async fn follow_selectors(self) {
        let core = &self.core;
        let checking = async {
            let mut last_listing = core.clock.now().as_millis() / LISTING_INTERVAL_MS;
            loop {
                let now = core.clock.now().as_millis();
                let wait = CHECK_INTERVAL_MS - now.rem_euclid(CHECK_INTERVAL_MS);
                tokio::time::sleep(Duration::from_millis(wait.unsigned_abs())).await;
                let listing = (now + wait) / LISTING_INTERVAL_MS;
                check_selectors(core, listing != last_listing).await;
                last_listing = listing;
            }
        };
        tokio::select! {
            () = checking => {}
            () = core.wait_until_stopped() => {}
        }
    }
}

async fn check_selectors(core: &Arc<Core<LocalHost>>, with_patterns: bool) {
    let subscribe_at = Instant::now() + SUBSCRIBE_DELAY;
    let mut lookups = HashMap::new();
    let mut changes = Vec::new();
    for session in core.registry.owned_by(&core.identity.node()) {
        let Some(selector) = &session.spec.options.selector else {
            continue;
        };
        let is_due = match selector {
            TopicSelector::Names(names) => names.len() > session.spec.topics.len(),
            TopicSelector::Pattern(_) => with_patterns,
        };
        if !is_due || session.is_deleting() || session.mode != AssignmentMode::Subscribed {
            continue;
        }
        let user = &session.spec.kafka_user;
        let lookup = lookups.entry(user.clone()).or_insert_with(|| {
            TopicLookup::new(&core.host.kafka, KafkaIdentity::shared(user.clone()))
        });
        match select_again(core, &session, selector, lookup).await {
            Ok(Some(spec)) => changes.push((session, spec)),
            Ok(None) => {}
            Err(SessionError::Kafka(error)) => {
                tracing::debug!(%error, "cannot look for new topics")
            }
            Err(error) => {
                tracing::warn!(consumer_id = %session.id, %error, "the session keeps its topics")
            }
        }
    }
    futures::stream::iter(changes)
        .for_each_concurrent(MAX_CONCURRENT_CHANGES, |(session, spec)| {
            change_topics(core, session, spec, subscribe_at)
        })
        .await;
}

/// If this fails, the next check tries again.
async fn change_topics(
    core: &Arc<Core<LocalHost>>,
    session: SessionView,
    spec: SessionSpec,
    subscribe_at: Instant,
) {
    let id = session.id.clone();
    let deadline = Deadline::after(STEP_TIMEOUT);
    let cause = Cause::Selector { subscribe_at };
    if let Err(error) = spawn_change(core, session, spec, cause, deadline).await {
        tracing::info!(consumer_id = %id, %error, "the topics of the session cannot be changed now");
    }
}

/// Returns the session's new specification, if its selector selects other topics now.
async fn select_again(
    core: &Core<LocalHost>,
    session: &SessionView,
    selector: &TopicSelector,
    lookup: &mut TopicLookup<'_>,
) -> Result<Option<SessionSpec>, SessionError> {
    let current = &session.spec;
    let caller = caller_of(core, current);
    let deadline = Deadline::after(STEP_TIMEOUT);
    let (mut topics, mut left_out) = lookup
        .select(selector, &current.topics, &caller, deadline)
        .await?;
    left_out.over_limit = limit_topics(&mut topics, &current.topics);
    if let Some(running) = core.running_session(session) {
        running.note_left_out(left_out);
    }
    if BTreeSet::from_iter(&topics) == current.topic_set() {
        return Ok(None);
    }
    let spec = SessionSpec {
        topics,
        ..current.clone()
    };
    with_filter(spec, &caller).map(Some)
}

/// Returns the session's principal, with the rights that it has now.
fn caller_of(core: &Core<LocalHost>, spec: &SessionSpec) -> Caller {
    let rules = core.rules.borrow().clone();
    let Some((rules, principal)) = rules.zip(spec.principal.clone()) else {
        return Caller::UNRESTRICTED;
    };
    let identity = rules.identify(principal);
    // Rights do not depend on the kind of credential.
    Caller::restricted(identity, CredentialKind::ApiKey, rules.mode())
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

    #[test]
    fn a_pattern_that_outgrows_the_limit_keeps_the_topics_that_it_has() {
        let name = |number: usize| format!("t{number:04}").parse::<TopicName>().unwrap();
        let current: Vec<_> = (5..SessionSpec::MAX_TOPICS + 4).map(name).collect();
        let mut selected: Vec<_> = (0..SessionSpec::MAX_TOPICS + 4).map(name).collect();
        assert_eq!(limit_topics(&mut selected, &current), 4);
        assert_eq!(selected, [vec![name(0)], current].concat());
    }
}
