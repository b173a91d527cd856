//! Serves queues: `/api/queues` and `/api/queues/…`.
//!
//! ```text
//! command.rs           takes the commands of the files below to the owner
//! revision.rs          compares the queue with the precondition of a request
//! receive.rs           waits for messages
//! finish.rs            acknowledges, releases, rejects and extends them
//! selector.rs          selects them for the following three, and for dead letters
//! cancel.rs            cancels those that no worker has
//! messages.rs          looks them up, and lets an operator act on one
//! replay.rs            delivers finished ones again
//! start.rs             takes over the offsets of a consumer group
//! handover.rs          hands them back
//! configuration.rs     creates, changes and deletes a queue
//! description.rs       describes it
//! pause.rs             pauses and resumes it
//! owner_change.rs      moves it to another node
//! retry.rs             retries its failed messages now
//! purge.rs             empties it
//! dead_letters.rs      lists, counts, redrives and discards its dead letters
//! workers.rs           notes who works on it, and lists them
//! push.rs              configures and describes its push
//! list.rs              lists all queues
//! lost.rs              lists those that only their delivery logs remember
//! ```

mod cancel;
mod command;
mod configuration;
mod dead_letters;
pub(crate) mod description;
mod finish;
mod handover;
mod list;
mod lost;
mod messages;
mod owner_change;
mod pause;
mod purge;
pub(crate) mod push;
mod receive;
mod replay;
mod retry;
mod revision;
mod selector;
mod start;
#[cfg(test)]
mod tests;
mod workers;

use std::collections::BTreeSet;

use sluice_api_types::admin::EventKind;
use sluice_cluster::ClockQuery;
use sluice_cluster::queues::{
    CapacityQuery, Error as QueueError, FinishQuery, KnownQueue, QueueAccess, StatusQuery,
};
use sluice_monitor::Deed;
use sluice_types::QueueSpec;
use tracing::Span;

use self::command::{ListRemovedTopics, Senders, ToQueue, WorkersOrManagers};
use crate::admin::scope::Scope;
use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "queues",
    dialect: &Dialect::SLUICE,
    routes: &[
        &list::LIST,
        &receive::RECEIVE,
        &finish::ACK,
        &finish::RELEASE,
        &finish::REJECT,
        &finish::EXTEND,
        &cancel::CANCEL,
        &configuration::CONFIGURE,
        &description::DESCRIBE,
        &retry::RETRY,
        &purge::PURGE,
        &messages::LIST,
        &messages::RUN,
        &messages::TAKE_BACK,
        &messages::REJECT,
        &replay::REPLAY,
        &replay::LIST,
        &replay::STOP,
        &handover::HAND_OVER,
        &dead_letters::LIST,
        &dead_letters::REASONS,
        &dead_letters::REDRIVE,
        &dead_letters::DISCARD,
        &pause::PAUSE,
        &pause::RESUME,
        &configuration::DELETE,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<receive::ReceiveParameters>(),
    PeerRoute::call::<finish::FinishMessages>(),
    PeerRoute::call::<cancel::Cancel>(),
    PeerRoute::call::<configuration::Start>(),
    PeerRoute::call::<description::Describe>(),
    PeerRoute::call::<retry::RetryNow>(),
    PeerRoute::call::<purge::Purge>(),
    PeerRoute::call::<purge::PurgeRevision>(),
    PeerRoute::call::<cancel::CancelSelected>(),
    PeerRoute::call::<messages::FindMessages>(),
    PeerRoute::call::<messages::Intervene>(),
    PeerRoute::call::<replay::PreviewReplay>(),
    PeerRoute::call::<replay::StartReplay>(),
    PeerRoute::call::<replay::ListReplays>(),
    PeerRoute::call::<replay::StopReplay>(),
    PeerRoute::call::<handover::FinishGaps>(),
    PeerRoute::call::<handover::CommitHandover>(),
    PeerRoute::call::<dead_letters::CountDeadLetters>(),
    PeerRoute::call::<dead_letters::TakeDeadLetters>(),
    PeerRoute::call::<ListRemovedTopics>(),
    PeerRoute::call::<dead_letters::ListDeadLetters>(),
    query_route!(StatusQuery, |state, query| state.queues.statuses(query)),
    query_route!(CapacityQuery, |state, query| state
        .queues
        .capacity(query, &state.node_health)),
    query_route!(ClockQuery, |_, _| ClockQuery::respond()),
    query_route!(workers::WorkersQuery, workers::node_workers),
    query_route!(sluice_push::PushQuery, push::node_pushers),
    PeerRoute::acknowledgement::<FinishQuery>(|state, call| {
        Box::pin(call.serve_waiting_query(state, push::finish_pushed))
    }),
    PeerRoute::query::<sluice_push::RelayedPushQuery>(|state, call| {
        Box::pin(call.serve_waiting_query(state, push::relay_query))
    }),
];

/// The part that operators have on the admin port.
pub(crate) static ADMIN_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Admin],
    routes: &[
        &list::LIST,
        &lost::LIST,
        &description::DESCRIBE,
        &configuration::CONFIGURE,
        &retry::RETRY,
        &purge::PURGE,
        &workers::LIST,
        &owner_change::MOVE,
        &configuration::DELETE,
        &cancel::CANCEL,
        &messages::LIST,
        &messages::RUN,
        &messages::TAKE_BACK,
        &messages::REJECT,
        &replay::REPLAY,
        &replay::LIST,
        &replay::STOP,
        &handover::HAND_OVER,
        &dead_letters::LIST,
        &dead_letters::REASONS,
        &dead_letters::REDRIVE,
        &dead_letters::DISCARD,
        &pause::PAUSE,
        &pause::RESUME,
    ],
    ..API
};

/// The part that the client port has only with access rules.
pub(crate) static TEAM_API: ApiDefinition = ApiDefinition {
    routes: &[&workers::LIST],
    ..API
};

/// The errors of requests that can create or change a queue.
const CHANGE_ERRORS: &[Code] = &[
    Code::TopicNotFound,
    Code::ConsumerGroupExists,
    Code::TooManyQueues,
    Code::DeliveryLogUnusable,
    Code::OwnerUnavailable,
    Code::NoQuorum,
    Code::UpgradeInProgress,
    Code::OutcomeUnknown,
    Code::ShuttingDown,
];

/// The errors of requests that the owner of a queue carries out.
const MANAGE_ERRORS: &[Code] = &[
    Code::QueueNotFound,
    Code::DeliveryLogUnusable,
    Code::OwnerUnavailable,
    Code::NoQuorum,
    Code::OutcomeUnknown,
];

/// The errors of requests that only ask the owner of a queue.
const INSPECT_ERRORS: &[Code] = &[
    Code::QueueNotFound,
    Code::DeliveryLogUnusable,
    Code::OwnerUnavailable,
    Code::NoQuorum,
];

/// The name in the path, for a request that needs no right for the queue.
struct AnyQueue(QueueName);

impl Input for AnyQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        queue_in_path(request).map(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

fn queue_in_path(request: &RequestContext) -> Result<QueueName, Problem> {
    let name = request.path_param("queue").parse::<QueueName>();
    name.map_err(|error| invalid_field("queue", error.to_string()))
}

/// The queue in the path of a request.
struct RequestedQueue {
    name: QueueName,
    access: QueueAccess,
    /// The queue as this node knows it when the request arrives.
    known: Option<KnownQueue>,
}

impl RequestedQueue {
    /// Returns the queue of a request that works on its messages.
    fn of(request: &RequestContext) -> Result<Self, Problem> {
        Self::with_access(request, QueueAccess::Work)
    }

    /// Returns the queue of a request that its workers and its managers may both send.
    fn for_worker_or_manager(request: &RequestContext) -> Result<Self, Problem> {
        let name = queue_in_path(request)?;
        Self::with_access(request, WorkersOrManagers::access(&name, request.caller()))
    }

    /// Reads the name of the queue from the path, and looks it up.
    ///
    /// The right for the name is checked before that. Otherwise the error for a missing right
    /// would show principals without it whether there is such a queue, and which topics it has.
    fn with_access(request: &RequestContext, access: QueueAccess) -> Result<Self, Problem> {
        let name = queue_in_path(request)?;
        Span::current().record("group", name.as_str());
        request.check_rights(&access.rights(&name, []))?;
        let known = request.state().queues.lookup(&name);
        Ok(Self {
            name,
            access,
            known,
        })
    }

    /// Returns the queue as it is now, if the access rules and Kafka allow the request.
    async fn find(&self, request: &RequestContext) -> Result<KnownQueue, Problem> {
        let queues = &request.state().queues;
        let deadline = request.times().work_deadline;
        Ok(queues
            .find(&self.name, self.access, request.caller(), deadline)
            .await?)
    }

    /// Checks the request like [`find`](Self::find), and has the owner carry out a command.
    async fn at_owner<S: Senders, C: OwnerCall<To = ToQueue<S>>>(
        &self,
        request: &RequestContext,
        command: C,
    ) -> Result<C::Output, Problem> {
        let known = self.find(request).await?;
        self.send_command(request, &known, command).await
    }

    /// Does the same for a command that also acts on the messages of topics that were taken out.
    async fn on_whole_queue<S: Senders, C: OwnerCall<To = ToQueue<S>>>(
        &self,
        request: &RequestContext,
        command: C,
    ) -> Result<C::Output, Problem> {
        let known = self.find(request).await?;
        self.check_removed_topics(request, &known).await?;
        self.send_command(request, &known, command).await
    }

    async fn send_command<S: Senders, C: OwnerCall<To = ToQueue<S>>>(
        &self,
        request: &RequestContext,
        known: &KnownQueue,
        command: C,
    ) -> Result<C::Output, Problem> {
        let to = ToQueue::new(&self.name, known);
        request.call_further(request.call(), to, command).await
    }

    /// Checks the rights for the topics that were taken out of the queue, and may still have messages. The
    /// result holds only for actions on the same revision.
    async fn check_removed_topics(
        &self,
        request: &RequestContext,
        known: &KnownQueue,
    ) -> Result<(), Problem> {
        if request.caller().principal().is_none() {
            return Ok(());
        }
        let topics = self.send_command(request, known, ListRemovedTopics).await?;
        if topics.is_empty() {
            return Ok(());
        }
        let spec = QueueSpec {
            topics,
            ..QueueSpec::clone(&known.spec)
        };
        let queues = &request.state().queues;
        let deadline = request.times().work_deadline;
        let authorizing =
            queues.authorize(&self.name, &spec, self.access, request.caller(), deadline);
        authorizing.await.map_err(|error| match error {
            // Its own text would name the topic.
            QueueError::AccessDenied(_) => {
                let detail = "The queue may still have messages of a former topic that you may not read. Only a principal that may read that topic can do this.";
                Problem::new(Code::AccessDenied, detail)
            }
            error => error.into(),
        })
    }

    /// Removes the items of former topics that the caller may not know. Dead letters outlast their topic's
    /// time in the queue.
    async fn retain_visible<T>(
        &self,
        request: &RequestContext,
        items: &mut Vec<T>,
        topic_of: fn(&T) -> &TopicName,
    ) -> Result<(), Problem> {
        let scope = Scope::under_any_rules(request);
        let mut hidden = BTreeSet::new();
        for topic in BTreeSet::from_iter(items.iter().map(topic_of)) {
            if !scope.sees_topics_in_queue(&self.name, [topic]).await? {
                hidden.insert(topic.clone());
            }
        }
        items.retain(|item| !hidden.contains(topic_of(item)));
        Ok(())
    }

    /// Adds an event for the console.
    fn note_event(&self, request: &RequestContext, kind: EventKind, deed: impl Into<Deed>) {
        let principal = request.caller().principal().map(|it| &it.name);
        let monitor = &request.state().monitor;
        monitor.note_queue_action(&self.name, kind, principal, deed.into());
    }

    /// Returns the rights for the name, for the topics of the queue, and for those that the
    /// request names.
    fn rights_with<'a>(
        &'a self,
        named: impl IntoIterator<Item = &'a TopicName>,
    ) -> RequiredRights<'a> {
        let known = self.known.iter().flat_map(|known| &known.spec.topics);
        let topics: BTreeSet<&TopicName> = known.chain(named).collect();
        self.access.rights(&self.name, topics)
    }
}

/// Adds the event for a change in the registry.
fn note_change(
    request: &RequestContext,
    name: &QueueName,
    revision: sluice_raft::QueueRevision,
    kind: EventKind,
    deed: impl Into<Deed>,
) {
    let principal = request.caller().principal().map(|it| &it.name);
    let monitor = &request.state().monitor;
    monitor.note_queue_change(name, revision, kind, principal, deed.into());
}

/// The JSON body of a request that manages a queue.
trait ManagerBody: RequestType {
    /// Adds the errors that concern several fields.
    fn check(_: &mut Fields<Self>) {}
}

/// A request that manages a queue and needs a body.
struct ManagerRequest<T> {
    queue: RequestedQueue,
    body: T,
}

impl<T: ManagerBody> Input for ManagerRequest<T> {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_required_json().await?;
        let mut fields = Fields::<T>::from_body(body, request.query_errors());
        T::check(&mut fields);
        let body = fields.parse()?;
        Ok(Self { queue, body })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

/// A request that manages a queue and has no fields.
struct ManagedQueue(RequestedQueue);

impl Input for ManagedQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_json().await?;
        Fields::<NoFields>::from_body(body, request.query_errors()).parse()?;
        Ok(Self(queue))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}
