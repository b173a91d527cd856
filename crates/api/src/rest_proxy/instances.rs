//! Creates and deletes consumer instances, and chooses what they read.
//!
//! An instance is a session that begins without topics. Its id consists of its name and its group,
//! and its settings are a [`RestInstance`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use sluice_actors::{Commit, ResumeFrom, Seek};
use sluice_calls::problem::Relocation;
use sluice_cluster::sessions::{DeleteReason, Error, SessionLeft, compile_pattern};
use sluice_formats::needs_schema;
use sluice_kafka::SeekTarget;
use sluice_runtime::Deadline;
use sluice_types::{
    AssignmentMode, InstanceName, IsolationLevel, OffsetReset, PartitionMap, ProtobufJson,
    RestInstance, RestServer, SessionOptions, SessionSpec, TopicSelector,
};
use uuid::Uuid;

use super::errors::{Numbered, illegal_state};
use super::input::{EmbeddedFormat, Flag, Lenient, Position, parameter, read};
use crate::prelude::*;
use crate::sessions::{NewSession, SessionToDelete, ToSession};

pub(super) const MAX_WAIT_MS: u64 = 300_000;
/// The characters that a segment of a path cannot have (RFC 3986, section 2.3).
pub(super) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Returns the settings of the instance. A session of another API is not found.
pub(super) fn settings_of(session: &LocalSession) -> Result<RestInstance, Error> {
    let settings = session.handle().spec().options.rest_instance;
    settings.ok_or(Error::ConsumerNotFound)
}

#[derive(Deserialize)]
struct CreateBody {
    name: Option<String>,
    /// The name, in version 1.
    id: Option<String>,
    format: Option<String>,
    #[serde(rename = "auto.offset.reset")]
    offset_reset: Option<String>,
    #[serde(rename = "auto.commit.enable")]
    auto_commit_enable: Option<Lenient<Flag>>,
    #[serde(rename = "enable.auto.commit")]
    enable_auto_commit: Option<Lenient<Flag>>,
    #[serde(rename = "isolation.level")]
    isolation_level: Option<String>,
    #[serde(rename = "consumer.request.timeout.ms")]
    wait_ms: Option<Lenient<i64>>,
    #[serde(rename = "max.poll.records")]
    max_records: Option<Lenient<u32>>,
    #[serde(rename = "fetch.min.bytes")]
    min_bytes: Option<Lenient<i32>>,
}

/// The instance that a request creates.
struct NewInstance {
    name: InstanceName,
    base_url: String,
    session: NewSession,
}

impl NewInstance {
    async fn read(request: &mut RequestContext) -> Result<Self, Problem> {
        let group: GroupId = parameter(request, "group")?.ok_or(Error::ConsumerNotFound)?;
        let body: CreateBody = read(request).await?;
        let uuid = Uuid::new_v4();
        let configured = request.state().config.rest_proxy.base_url.clone();
        let base_url = configured.unwrap_or_else(|| request.client_base_url());
        let name = body
            .name
            .or(body.id)
            .unwrap_or_else(|| format!("rest-consumer-{uuid}"));
        let name: InstanceName = parse_text(&name).map_err(|it| invalid_field("name", it))?;
        let id = request.own_session(ConsumerId::of_instance(&group, &name));
        let state = request.state();
        let replaces = state.config.rest_proxy.effective_server();
        // Adding 1 by mistake loses a record, so Strimzi's name counts first.
        let is_strimzi = body.enable_auto_commit.is_some()
            || (body.auto_commit_enable.is_none()
                && (body.isolation_level.is_some() || replaces == RestServer::Strimzi));
        let server = match replaces {
            _ if is_strimzi => RestServer::Strimzi,
            RestServer::Karapace => RestServer::Karapace,
            RestServer::Confluent | RestServer::Strimzi => RestServer::Confluent,
        };
        let is_assumed = !is_strimzi
            && body.auto_commit_enable.is_none()
            && state.config.rest_proxy.replaces.is_none();
        let defaults = &state.config.defaults;
        let wait_ms = match body.wait_ms.map(|it| u64::try_from(it.0)) {
            // On Strimzi's bridge, the setting limits requests to Kafka, and not polls.
            Some(Ok(millis)) if replaces != RestServer::Strimzi => millis.min(MAX_WAIT_MS),
            _ => state.config.rest_proxy.effective_poll_timeout().as_millis() as u64,
        };
        let mut settings = RestInstance {
            server,
            wait_ms,
            max_records: body
                .max_records
                .map_or(defaults.max_poll_records, |it| it.0.clamp(1, 10_000)),
            // Confluent's clients send -1 for its default.
            min_bytes: body
                .min_bytes
                .and_then(|it| u32::try_from(it.0).ok())
                .unwrap_or(defaults.fetch_min_bytes),
            request: uuid,
            has_assumed_server: false,
        };
        if is_assumed {
            let version = state.member.registry().active_version();
            settings.mark_server_as_assumed(version.get());
        }
        let offset_reset = body.offset_reset.map(|it| it.to_ascii_lowercase());
        let auto_offset_reset = match offset_reset.as_deref() {
            Some("earliest" | "smallest") => OffsetReset::Earliest,
            Some("latest" | "largest") => OffsetReset::Latest,
            None => defaults
                .offset_reset
                .unwrap_or(state.config.rest_proxy.default_offset_reset()),
            Some("none") => OffsetReset::None,
            Some(_) => {
                return Err(invalid_field(
                    "auto.offset.reset",
                    "must be earliest, latest or none",
                ));
            }
        };
        let isolation_level = match body.isolation_level.as_deref() {
            Some("read_committed") => IsolationLevel::ReadCommitted,
            Some("read_uncommitted") => IsolationLevel::ReadUncommitted,
            None => defaults.isolation_level,
            Some(_) => {
                let message = "must be read_committed or read_uncommitted";
                return Err(invalid_field("isolation.level", message));
            }
        };
        let format = body.format.as_deref().unwrap_or("binary").parse();
        let EmbeddedFormat(format) = format.map_err(|it: &str| invalid_field("format", it))?;
        if needs_schema(format) && !state.kafka.has_schema_registry() {
            return Err(schema_registry_not_configured());
        }
        let spec = SessionSpec {
            principal: None,
            kafka_user: None,
            group_id: group,
            topics: Vec::new(),
            auto_offset_reset,
            session_timeout: state.config.rest_proxy.instance_timeout,
            auto_commit: body
                .enable_auto_commit
                .or(body.auto_commit_enable)
                .map_or(defaults.auto_commit, |it| it.0.0),
            auto_commit_interval: Duration::from_millis(defaults.auto_commit_interval_ms),
            isolation_level,
            key_format: format,
            value_format: format,
            assignment_strategy: state.config.kafka.assignment_strategy,
            client_id: "sluice".to_owned(),
            options: SessionOptions {
                protobuf: ProtobufJson {
                    defaults: true,
                    ..ProtobufJson::default()
                },
                rest_instance: Some(settings),
                ..SessionOptions::default()
            },
        };
        let session = NewSession {
            id,
            spec,
            resume_from: ResumeFrom::Position,
        };
        Ok(Self {
            name,
            base_url,
            session,
        })
    }
}

pub(super) async fn create(request: &mut RequestContext) -> Result<Reply, Problem> {
    let instance = NewInstance::read(request).await;
    let instance = instance.map_err(|problem| match problem.code.info().status {
        422 => problem.numbered(42204),
        _ => problem,
    })?;
    let group = utf8_percent_encode(instance.session.spec.group_id.as_str(), RESERVED);
    let name = utf8_percent_encode(instance.name.as_str(), RESERVED);
    let base_uri = format!("{}/consumers/{group}/instances/{name}", instance.base_url);
    request.call_owner(instance.session, Create).await?;
    Reply::json(&json!({"instance_id": instance.name, "base_uri": base_uri}))
}

#[derive(Serialize, Deserialize)]
pub(super) struct Create;

impl OwnerCall for Create {
    const NAME: &'static str = "instance/create";
    const EFFECT: Effect = Effect::Create;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Subscribe);

    type To = NewSession;
    type Output = ();

    async fn resolve(
        &mut self,
        to: &mut NewSession,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        crate::sessions::set_creator(&mut to.spec, call.caller());
        Ok(())
    }

    fn required_rights<'a>(&'a self, to: &'a NewSession) -> RequiredRights<'a> {
        RequiredRights {
            group: Some(&to.spec.group_id),
            ..RequiredRights::default()
        }
    }

    /// The session is created when it is located.
    async fn run(&self, _: Here<'_, NewSession>) -> Result<Self::Output, Problem> {
        Ok(())
    }
}

/// Returns the id of the session whose instance the path names.
pub(super) fn path_instance(request: &RequestContext) -> Result<ConsumerId, Problem> {
    let group = parameter::<GroupId>(request, "group").ok().flatten();
    let name = parameter::<InstanceName>(request, "instance")
        .ok()
        .flatten();
    let (group, name) = group.zip(name).ok_or(Error::ConsumerNotFound)?;
    Ok(request.own_session(ConsumerId::of_instance(&group, &name)))
}

/// A running instance. Every call renews it.
#[derive(Serialize, Deserialize)]
pub(super) struct ToInstance(ToSession);

impl ToInstance {
    pub(super) fn in_path(request: &RequestContext) -> Result<Self, Problem> {
        Ok(Self(ToSession(path_instance(request)?)))
    }
}

impl Recipient for ToInstance {
    const COUNTS_REQUESTS: bool = true;

    type Node = Services;
    type Target = LocalSession;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        self.0.consumer_id()
    }

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let located = self.0.locate(node, call).await?;
        if let Located::Here(session) = &located {
            session.handle().renew();
        }
        Ok(located)
    }
}

pub(super) async fn delete(request: &mut RequestContext) -> Result<Reply, Problem> {
    let session = SessionToDelete::Own(path_instance(request)?);
    request.read_json().await?;
    let deletion = crate::sessions::Delete(DeleteReason::Requested);
    crate::sessions::delete(request, session, deletion).await
}

pub(super) fn is_assigned(session: &LocalSession) -> bool {
    session.entry().mode != AssignmentMode::Subscribed
}

pub(super) fn is_subscribed(session: &LocalSession) -> bool {
    let spec = session.handle().spec();
    !is_assigned(session) && (spec.options.selector.is_some() || !spec.topics.is_empty())
}

fn exclusive() -> Problem {
    let detail = "Topics, a pattern and assigned partitions exclude each other: send one of them, and DELETE the subscription before you change to partitions or from them.";
    illegal_state(detail).for_strimzi(409)
}

#[derive(Deserialize)]
struct SubscribeBody {
    topics: Option<BTreeSet<TopicName>>,
    topic_pattern: Option<String>,
}

/// The new subscription of an instance. Without a selector, it has none.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Subscribe {
    selector: Option<TopicSelector>,
    names: Vec<TopicName>,
    #[serde(skip)]
    filter: ReadFilter,
}

pub(super) async fn subscribe(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let body: SubscribeBody = read(request).await?;
    let names: Vec<TopicName> = body.topics.iter().flatten().cloned().collect();
    let selector = match body.topic_pattern {
        Some(_) if !names.is_empty() => return Err(exclusive()),
        Some(pattern) => {
            compile_pattern(&pattern).map_err(|it| invalid_field("topic_pattern", it))?;
            Some(TopicSelector::Pattern(pattern))
        }
        None if body.topics.is_none() => {
            let problem = invalid_field("topics", "or topic_pattern is required");
            return Err(problem.for_karapace(40903));
        }
        None if names.len() > MAX_SESSION_TOPICS => {
            let message = format!("must have at most {MAX_SESSION_TOPICS} topics");
            return Err(invalid_field("topics", message));
        }
        None => (!names.is_empty()).then(|| TopicSelector::Names(names.clone())),
    };
    let subscribe = Subscribe {
        selector,
        names,
        filter: ReadFilter::default(),
    };
    request.call_owner(to, subscribe).await?;
    Ok(Reply::no_content())
}

pub(super) async fn unsubscribe(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    request.read_json().await?;
    request.call_owner(to, Subscribe::default()).await?;
    Ok(Reply::no_content())
}

impl OwnerCall for Subscribe {
    const NAME: &'static str = "instance/subscribe";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Subscribe);

    type To = ToInstance;
    type Output = ();

    async fn resolve(
        &mut self,
        _: &mut ToInstance,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        self.filter = call.caller().read_filter(Filter::default(), &self.names);
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToInstance) -> RequiredRights<'a> {
        RequiredRights::reading(&self.names, &self.filter)
    }

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        let session = here.target;
        match &self.selector {
            Some(_) if is_assigned(session) => Err(exclusive()),
            Some(_) if session.handle().spec().options.selector == self.selector => Ok(()),
            selector => select(here, selector.clone()).await,
        }
    }
}

async fn select(
    here: Here<'_, ToInstance>,
    selector: Option<TopicSelector>,
) -> Result<(), Problem> {
    let ownership = &here.node.ownership;
    let session = here.target;
    let deadline = here.call.deadline();
    let mut spec = Arc::unwrap_or_clone(session.handle().spec());
    spec.topics = Vec::new();
    spec.options.selector = selector;
    let spec = ownership
        .select_topics(spec, here.call.caller(), deadline)
        .await?;
    commit_before_change(session, deadline).await?;
    ownership.resubscribe(session, spec, deadline).await?;
    Ok(())
}

/// Commits as Java's consumer does. If that fails, the last response is repeated.
async fn commit_before_change(session: &LocalSession, deadline: Deadline) -> Result<(), Problem> {
    let handle = session.handle();
    if handle.spec().auto_commit && !handle.assignment().await?.assignment.is_empty() {
        let _ = handle.commit(Commit::Delivered, deadline).await;
    }
    Ok(())
}

pub(super) async fn subscription(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    request.read_json().await?;
    Reply::json(&request.call_owner(to, GetSubscription).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct GetSubscription;

impl OwnerCall for GetSubscription {
    const NAME: &'static str = "instance/subscription";
    const EFFECT: Effect = Effect::Read;

    type To = ToInstance;
    type Output = Value;

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        let session = here.target;
        let spec = session.handle().spec();
        let mut response = match &spec.options.selector {
            Some(TopicSelector::Names(names)) => json!({"topics": names}),
            Some(TopicSelector::Pattern(_)) | None => json!({"topics": spec.topics}),
        };
        if settings_of(session)?.server == RestServer::Strimzi {
            let assigned = session.handle().assignment().await?.assignment;
            let topics = assigned.topics().iter();
            response["partitions"] = topics
                .map(|(topic, numbers)| json!({topic.as_str(): numbers}))
                .collect();
        }
        Ok(response)
    }
}

#[derive(Deserialize)]
pub(super) struct PartitionsBody {
    partitions: Vec<Position>,
}

/// Returns the partitions in the body.
pub(super) async fn read_partitions(request: &mut RequestContext) -> Result<Partitions, Problem> {
    let body: PartitionsBody = read(request).await?;
    let partitions: Partitions = body.partitions.iter().map(Position::at).collect();
    if partitions.topics().len() <= MAX_SESSION_TOPICS && partitions.len() <= 10_000 {
        Ok(partitions)
    } else {
        Err(invalid_field(
            "partitions",
            format!("must have at most 10,000 partitions of {MAX_SESSION_TOPICS} topics"),
        ))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Assign {
    partitions: Partitions,
    #[serde(skip)]
    filter: ReadFilter,
}

pub(super) async fn assign(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    let assign = Assign {
        partitions: read_partitions(request).await?,
        filter: ReadFilter::default(),
    };
    request.call_owner(to, assign).await?;
    Ok(Reply::no_content())
}

impl OwnerCall for Assign {
    const NAME: &'static str = "instance/assign";
    const EFFECT: Effect = Effect::Write;

    type To = ToInstance;
    type Output = ();

    async fn resolve(
        &mut self,
        _: &mut ToInstance,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        let topics: Vec<_> = self.partitions.topics().keys().cloned().collect();
        self.filter = call.caller().read_filter(Filter::default(), &topics);
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToInstance) -> RequiredRights<'a> {
        RequiredRights::reading(self.partitions.topics().keys(), &self.filter)
    }

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        let session = here.target;
        let handle = session.handle();
        let deadline = here.call.deadline();
        if is_subscribed(session) {
            return Err(exclusive());
        }
        if self.partitions.is_empty() {
            return select(here, None).await;
        }
        let current = handle.spec();
        let applied = RequiredRights {
            filter: Some(&current.options.filter),
            ..self.required_rights(here.to)
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "it only decides whether the filter must change"
        )]
        let rules = here.call.caller().rules_only();
        if rules.refuse(&applied) {
            // The session is opened again with the filter for these topics, and is found again.
            let mut spec = Arc::unwrap_or_clone(handle.spec());
            spec.options.filter = self.filter.clone();
            commit_before_change(session, deadline).await?;
            here.node
                .ownership
                .resubscribe(session, spec, deadline)
                .await?;
            return Err(Relocation::SessionLeft(SessionLeft::Ended).into());
        }
        let before = if is_assigned(session) {
            handle.positions(deadline).await.ok()
        } else {
            None
        };
        let before = before.map(|it| it.offsets).unwrap_or_default();
        if before.partitions() == self.partitions {
            return Ok(());
        }
        commit_before_change(session, deadline).await?;
        handle.assign(self.partitions.clone(), deadline).await?;
        // An assignment starts at the committed offsets, but Java's consumer keeps its positions.
        let kept = before.iter().filter(|(at, _)| self.partitions.contains(at));
        let kept: PartitionMap<_> = kept.map(|(at, it)| (at, SeekTarget::Offset(*it))).collect();
        if !kept.is_empty() {
            handle.seek(Seek::Partitions(kept), deadline).await?;
        }
        Ok(())
    }
}

pub(super) async fn assignment(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToInstance::in_path(request)?;
    request.read_json().await?;
    let assigned = request.call_owner(to, GetAssignment).await?;
    let partitions = assigned
        .iter()
        .map(|at| json!({"topic": at.topic, "partition": at.partition}));
    Reply::json(&json!({"partitions": partitions.collect::<Value>()}))
}

#[derive(Serialize, Deserialize)]
pub(super) struct GetAssignment;

impl OwnerCall for GetAssignment {
    const NAME: &'static str = "instance/assignment";
    const EFFECT: Effect = Effect::Read;

    type To = ToInstance;
    type Output = Partitions;

    async fn run(&self, here: Here<'_, ToInstance>) -> Result<Self::Output, Problem> {
        Ok(here.target.handle().assignment().await?.assignment)
    }
}
