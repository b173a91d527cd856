//! Lists the sessions of the cluster, and describes or ends one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
use sluice_api_types::admin::{
    ConsumerList, ConsumerQuery, Event, InspectedConsumer, ListCursor, ListedConsumer, LiveSession,
    SessionOrder,
};
use sluice_cluster::peers::PeerCall;
use sluice_cluster::sessions::{DeleteReason, Error};
use sluice_monitor::{RecentSession, SessionDetail};
use sluice_raft::Session;

use super::scope::{Scope, serve_scoped};
use super::session_name::{SessionName, find_named};
use super::{Query, ask_all, is_selected};
use crate::precondition::Precondition;
use crate::prelude::*;
use crate::sessions::{Delete, DeleteIf, delete, session_etag};

/// The most events in the response about a session.
const MAX_EVENTS: usize = 100;

operation! {
    /// Lists the sessions of the cluster with their current state, in pages.
    ///
    /// Each node is asked once, and Kafka not at all. This does not renew the sessions.
    ///
    /// The client port lists your own sessions, and those whose group and topics you may all use.
    LIST: GET "/api/consumers" => serve_scoped(list),
    access: AdminOrPrincipals(Read),
    errors: &[&[KafkaTimeout]],
    query: ConsumerQuery,
    openapi: {
        operation_id = "list",
        responses((status = 200, description = "A page of sessions", body = ConsumerList)),
    }
}

/// What a node tells another one about its sessions.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeSessions {
    reaches_kafka: bool,
    sessions: Vec<(ConsumerId, LiveSession)>,
    /// The [`SessionDetail::named_topics`] of the sessions that have any.
    #[serde(default)]
    named_topics: Vec<(ConsumerId, BTreeSet<TopicName>)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SessionsQuery;

impl PeerCall for SessionsQuery {
    const NAME: &'static str = "sessions";

    type Response = NodeSessions;
}

pub(super) fn live_sessions(state: &AppState, _: &SessionsQuery) -> NodeSessions {
    let mut sessions = Vec::new();
    let mut named_topics = Vec::new();
    for (id, detail) in state.monitor.session_details() {
        if !detail.named_topics.is_empty() {
            named_topics.push((id.clone(), detail.named_topics));
        }
        sessions.push((id, detail.live));
    }
    NodeSessions {
        reaches_kafka: state.monitor.reaches_kafka(),
        sessions,
        named_topics,
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SessionQuery(ConsumerId);

impl PeerCall for SessionQuery {
    const NAME: &'static str = "session";

    type Response = Option<SessionDetail>;
}

pub(super) fn session_detail(state: &AppState, query: &SessionQuery) -> Option<SessionDetail> {
    state.monitor.session_detail(&query.0)
}

fn selects(query: &ConsumerQuery, session: &Session, live: Option<&LiveSession>) -> bool {
    let spec = &session.spec;
    let node = session.owner.name.as_str();
    let principal = spec.principal.as_ref().map(|by| by.name.as_str());
    let has_text = |Text(text): &Text<255>| {
        let address = live.and_then(|live| Some(live.client_address?.to_string()));
        let name = session.id.name();
        let names = [session.id.as_str(), &name, spec.group_id.as_str(), node].into_iter();
        let names = names.chain(spec.topics.iter().map(|topic| topic.as_str()));
        let mut names = names.chain(principal).chain(address.as_deref());
        names.any(|name| name.contains(text))
    };
    let topic = query.topic.as_ref();
    topic.is_none_or(|topic| spec.topics.contains(&topic.0))
        && is_selected(query.principal.as_ref(), principal)
        && is_selected(query.node.as_ref(), Some(node))
        && query.search.as_ref().is_none_or(has_text)
}

fn listed(session: &Session, live: Option<LiveSession>) -> ListedConsumer {
    let spec = &session.spec;
    ListedConsumer {
        consumer_id: session.id.clone(),
        created_at: session.created_at.as_millis(),
        epoch: session.epoch.get(),
        etag: session_etag(session),
        group_id: spec.group_id.clone(),
        mode: (&session.mode).into(),
        owner: session.owner.name.clone(),
        principal: spec.principal.as_ref().map(|by| by.name.clone()),
        session_timeout_ms: spec.session_timeout.as_millis().try_into().unwrap_or(0),
        topics: spec.topics.clone(),
        live,
    }
}

/// What all nodes have reported about their sessions.
#[derive(Default)]
struct ClusterSessions {
    by_node: HashMap<NodeName, HashMap<ConsumerId, LiveSession>>,
    named_topics: HashMap<ConsumerId, BTreeSet<TopicName>>,
    silent_nodes: Vec<NodeName>,
    nodes_without_kafka: Vec<NodeName>,
}

/// Returns whether a session has all topics that its diagnosis names. The caller was checked only for
/// those that it has, and the diagnosis can be older or newer.
fn has_topics(session: &Session, named: &BTreeSet<TopicName>) -> bool {
    named.is_subset(&RecentSession::of(session).reading.topics)
}

async fn cluster_sessions(request: &RequestContext) -> ClusterSessions {
    let (responses, silent_nodes) = ask_all(request, &SessionsQuery, live_sessions).await;
    let mut reported = ClusterSessions {
        silent_nodes,
        ..ClusterSessions::default()
    };
    for (node, response) in responses {
        if !response.reaches_kafka {
            reported.nodes_without_kafka.push(node.clone());
        }
        for (id, topics) in response.named_topics {
            reported.named_topics.entry(id).or_default().extend(topics);
        }
        let sessions = HashMap::from_iter(response.sessions);
        reported.by_node.insert(node, sessions);
    }
    reported
}

async fn list(
    request: &RequestContext,
    scope: &Scope,
    Query(query): Query<ConsumerQuery>,
) -> Result<ConsumerList, Problem> {
    let reported = scope.gather(cluster_sessions(request)).await;
    let sessions = scope.sessions(query.group_id.as_ref().map(|id| &id.0));
    let cause_of = |live: Option<&LiveSession>| Some(live?.diagnosis.as_ref()?.cause);
    let mut rows = Vec::new();
    let mut causes = BTreeMap::new();
    for session in &sessions {
        let live = reported.by_node.get(&session.owner.name);
        let live = live.and_then(|of_node| of_node.get(&session.id));
        let named = reported.named_topics.get(&session.id);
        let live = live.filter(|_| named.is_none_or(|named| has_topics(session, named)));
        if selects(&query, session, live) {
            if let Some(cause) = cause_of(live) {
                *causes.entry(cause).or_default() += 1;
            }
            if query.cause.is_none_or(|it| Some(it.0) == cause_of(live)) {
                rows.push((session, live));
            }
        }
    }
    let total = rows.len();
    let order = query.sort.map_or(SessionOrder::Id, |order| order.0);
    if let Some(ListCursor(after)) = &query.cursor {
        rows.retain(|(session, _)| session.id > *after);
    }
    match order {
        SessionOrder::Id => {}
        SessionOrder::Lag => rows.sort_by_key(|row| Reverse(row.1.map(|it| it.lag_records))),
        SessionOrder::LagTime => rows.sort_by_key(|row| Reverse(row.1.map(|it| it.lag_ms))),
        SessionOrder::Idle => rows.sort_by_key(|row| Reverse(row.1.map(|it| it.idle_ms))),
        SessionOrder::Cause => rows.sort_by_key(|row| Reverse(cause_of(row.1).map(Reverse))),
    }
    let mut rows = rows
        .into_iter()
        .skip(query.limit.start_of(query.page.as_ref()));
    let page = rows.by_ref().take(query.limit.get());
    let consumers: Vec<_> = page
        .map(|(session, live)| listed(session, live.cloned()))
        .collect();
    let last = consumers.last().filter(|_| order == SessionOrder::Id);
    Ok(ConsumerList {
        next_cursor: rows.next().and(last).map(|it| it.consumer_id.clone()),
        consumers,
        total,
        causes,
        silent_nodes: reported.silent_nodes.clone(),
        nodes_without_kafka: reported.nodes_without_kafka.clone(),
    })
}

operation! {
    /// Returns all that is known about a session of any principal, even after it has ended.
    ///
    /// This does not renew the session. On the client port, it must be one that `GET /api/consumers`
    /// lists or has listed for you.
    INSPECT: GET "/api/consumers/{id}/details" => serve_scoped(inspect),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS, &[ConsumerNotFound]],
    openapi: {
        operation_id = "inspect",
        params(("id" = inline(SessionName), Path, description = "The session")),
        responses((status = 200, description = "The session", body = InspectedConsumer)),
    }
}

/// The session in the path. Unlike clients, operators can name the shared ones of `POST /consume`.
struct AnySession(ConsumerId);

impl Input for AnySession {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        find_named(request).await.map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

async fn inspect(
    request: &RequestContext,
    scope: &Scope,
    AnySession(id): AnySession,
) -> Result<InspectedConsumer, Problem> {
    let monitor = &request.state().monitor;
    let session = monitor.registry().lookup(&id);
    let session = session.filter(|it| it.is_active() && scope.sees_session(it));
    let is_of_session = |event: &Event| event.consumer_id.as_ref() == Some(&id);
    let (events, _) = scope.events(0, MAX_EVENTS, is_of_session).await?;
    if session.is_none() && events.is_empty() {
        return Err(Error::ConsumerNotFound.into());
    }
    let owner = session.as_ref();
    let owner = owner.and_then(|it| monitor.registry().node(&it.owner.name));
    let query = SessionQuery(id);
    let step = RequestStep::AskNodesBriefly;
    let asking = request.ask_nodes(owner.as_slice(), &query, session_detail, step);
    let detail = asking.await.pop().and_then(|(_, response)| response?);
    let detail = detail.filter(|detail| {
        let session = session.as_ref();
        session.is_some_and(|session| has_topics(session, &detail.named_topics))
    });
    let (live, mut partitions, requests) = match detail {
        Some(detail) => (Some(detail.live), detail.partitions, detail.requests),
        None => Default::default(),
    };
    if let Some(session) = &session {
        // It may have changed its topics since the caller was checked.
        let topics = RecentSession::of(session).reading.topics;
        partitions.retain(|it| topics.contains(&it.topic));
    }
    let events = events.iter().rev();
    Ok(InspectedConsumer {
        consumer: session.map(|session| listed(&session, live)),
        partitions,
        requests,
        events: events.map(|event| Event::clone(event)).collect(),
    })
}

operation! {
    /// Ends a session of any principal, which leaves its group at once.
    ///
    /// Its client then gets 404 `consumer_not_found` with the reason `operator`, and can subscribe
    /// again. On the client port, it must be a session that `GET /api/consumers` lists for you.
    END: POST "/api/consumers/{id}/end" => serve_routed(end),
    access: AdminOrPrincipals(Write),
    call: crate::sessions::Delete,
    audit: Delete,
    response_type: Other,
    errors: &[OWNER_ERRORS, &[ConsumerNotFound, KafkaUnavailable, KafkaTimeout, OutcomeUnknown, PreconditionFailed]],
    openapi: {
        operation_id = "endSession",
        params(("id" = inline(SessionName), Path, description = "The session")),
        responses((status = 204, description = "The session has ended")),
    }
}

async fn end(request: &mut RequestContext) -> Result<Reply, Problem> {
    let AnySession(id) = AnySession::parse(request).await?;
    let scope = Scope::with_acls(request).await?;
    let session = scope.session_to_end(id).await?;
    let operator = request.caller().principal().map(|it| it.name.clone());
    let deletion = Delete(DeleteReason::Operator(operator));
    let precondition = Precondition::of(request)?;
    if !precondition.is_given() {
        return delete(request, session, deletion).await;
    }
    let conditional = DeleteIf {
        delete: deletion,
        precondition,
    };
    delete(request, session, conditional).await
}

#[cfg(test)]
mod tests {
    use sluice_http::input::test_inputs::error_fields;

    use super::*;

    #[test]
    fn a_list_refuses_parameters_that_it_does_not_know() {
        let parse_query =
            |query| Fields::<ConsumerQuery>::from_query(query, FieldErrors::default()).parse();
        let all = parse_query("").unwrap();
        assert!(all.group_id.is_none() && all.cursor.is_none());
        assert_eq!(all.limit.get(), 100);
        let some = parse_query("group_id=a%20b&limit=5&cursor=c-1").unwrap();
        assert_eq!(some.group_id.unwrap().0.as_str(), "a b");
        assert_eq!(some.limit.get(), 5);
        assert_eq!(
            error_fields(parse_query("limit=0&cursor=%0A&colour=red").map(drop)),
            ["limit", "cursor", "colour"]
        );
    }
}
