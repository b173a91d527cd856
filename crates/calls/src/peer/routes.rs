//! Reads the calls of other nodes, admits them, and runs them. A call has the same limits as a
//! client's request.

use std::num::NonZeroU64;
use std::sync::OnceLock;

use futures::future::LocalBoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_access_rules::Caller;
use sluice_cluster::peers::PeerCall;
use sluice_cluster::sessions::RoutedRequest;
use sluice_runtime::Reservation;
use sluice_transport::{IncomingBody, Lane};
use sluice_types::{ConsumerId, Limit, NodeName, PrincipalName};
use tokio::time::Instant;
use tracing::Span;

use super::heads::CallHead;
use super::kinds::Kind;
use super::{CallPermit, arguments};
use crate::memory::{BodyReservation, MAX_ARGUMENT_BYTES};
use crate::overload::Gate;
use crate::problem::{Problem, body_too_large, truncated_body};
use crate::{
    Addressed, AttachedRecords, Call, LocalNode, Payload, Recipient, Requester, ServedCall,
    WhenBusy, admit_call,
};

type Serving<'a> = LocalBoxFuture<'a, Result<Returned, Problem>>;
type QueryHandler<S> = for<'a> fn(&'a S, IncomingCall<'a>) -> Serving<'a>;

/// How a route is served. Only a client's call has a caller, and it always has one.
pub(super) enum Handler<S> {
    Call(for<'a> fn(IncomingCall<'a>, Caller) -> Serving<'a>),
    Query(QueryHandler<S>),
}

impl<S> Clone for Handler<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for Handler<S> {}

/// A call that the internal port serves. `S` is the state from which queries get their responses.
pub struct PeerRoute<S> {
    pub name: &'static str,
    pub(super) when_busy: WhenBusy,
    /// Whether it is a command to a queue.
    pub(super) is_command: bool,
    pub(super) handler: Handler<S>,
}

impl<S> Clone for PeerRoute<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Copy for PeerRoute<S> {}

impl<S> PeerRoute<S> {
    /// Returns the route of a call on behalf of a client.
    pub const fn call<C: ServedCall>() -> Self {
        Self {
            name: C::NAME,
            when_busy: if <C::To>::IS_ADMITTED_ONCE {
                WhenBusy::Acknowledge
            } else {
                C::WHEN_BUSY
            },
            is_command: <C::To>::IS_ADMITTED_ONCE,
            handler: Handler::Call(|call, caller| Box::pin(call.serve_call::<C>(caller))),
        }
    }

    /// Returns the route of a query. [`query_route!`](crate::query_route) writes its handler.
    pub const fn query<Q: PeerCall>(serve: QueryHandler<S>) -> Self {
        Self {
            name: Q::NAME,
            when_busy: WhenBusy::Serve,
            is_command: false,
            handler: Handler::Query(serve),
        }
    }

    /// Returns the route of a query that only finishes work, so that other calls cannot use up its memory.
    pub const fn acknowledgement<Q: PeerCall>(serve: QueryHandler<S>) -> Self {
        Self {
            when_busy: WhenBusy::Acknowledge,
            ..Self::query::<Q>(serve)
        }
    }

    /// Returns the only lane on which the route is found, so that a client's call never reaches the
    /// handler of a query, which checks no rights.
    pub const fn lane(&self) -> Lane {
        match self.handler {
            Handler::Call(_) => Lane::Clients,
            Handler::Query(_) => Lane::Node,
        }
    }
}

/// Returns the route that serves a query of other nodes with a function.
#[macro_export]
macro_rules! query_route {
    ($query:ty, $respond:expr) => {
        $crate::peer::PeerRoute::query::<$query>(|state, call| {
            Box::pin(call.serve_query::<_, $query>(state, $respond))
        })
    };
}

/// The result of a call, as its caller gets it.
pub struct Returned {
    /// The JSON of a `Result`.
    pub(super) result: Vec<u8>,
    pub(super) payload: Payload,
}

impl Returned {
    pub(super) fn new<T: Serialize>(result: Result<T, Problem>) -> Result<Self, Problem> {
        let result = serde_json::to_vec(&result)
            .map_err(|error| Problem::internal(format!("cannot encode a response: {error}")))?;
        Ok(Self {
            result,
            payload: Payload::default(),
        })
    }
}

/// A call of another node, whose arguments have not been read yet.
pub struct IncomingCall<'a> {
    pub(super) node: &'a LocalNode,
    pub(super) head: &'a CallHead,
    pub(super) body: IncomingBody,
    pub(super) entry_node: NodeName,
    pub(super) received_at: Instant,
    pub(super) when_busy: WhenBusy,
    pub(super) permit: &'a dyn CallPermit,
}

/// The body of a call.
pub(super) struct CallBody<T> {
    pub arguments: T,
    pub attached: Option<AttachedRecords>,
    /// The memory of the JSON, which stands for that of the arguments.
    memory: BodyReservation,
}

impl IncomingCall<'_> {
    /// # Errors
    /// If the arguments cannot be read, or the response cannot be serialized.
    pub async fn serve_query<S, Q: PeerCall>(
        self,
        state: &S,
        respond: fn(&S, &Q) -> Q::Response,
    ) -> Result<Returned, Problem> {
        let body = self.read::<Q>(None).await?;
        Returned::new(Ok(respond(state, &body.arguments)))
    }

    /// Serves a query whose response needs other nodes. `respond` also gets the caller's deadline.
    ///
    /// # Errors
    /// Those of [`serve_query`](Self::serve_query).
    pub async fn serve_waiting_query<S, Q: PeerCall>(
        self,
        state: &S,
        respond: impl AsyncFnOnce(&S, Q, Instant) -> Q::Response,
    ) -> Result<Returned, Problem> {
        let deadline = self.head.times(self.received_at).remote_deadline;
        let body = self.read::<Q>(None).await?;
        Returned::new(Ok(respond(state, body.arguments, deadline).await))
    }

    async fn serve_call<C: ServedCall>(self, caller: Caller) -> Result<Returned, Problem> {
        let node = self.node;
        let head = self.head;
        let times = head.times(self.received_at);
        let mut routed = RoutedRequest::from_other_node(caller, self.entry_node.clone());
        routed.refusal = head.refusal();
        let mut gate = Gate::new(self.when_busy);
        let principal = routed.caller().sharing_principal();
        let open = match self.when_busy {
            WhenBusy::Refuse(activity) => {
                let kind = Kind {
                    principal: principal.cloned(),
                    activity,
                };
                let free_permits = self.permit.free_permits(principal);
                node.open_calls.open(kind, free_permits).map(Some)
            }
            WhenBusy::Serve | WhenBusy::Acknowledge => Ok(None),
        };
        gate.permit = match &open {
            Ok(_) => self.permit.take(principal),
            Err(limit) => Err(*limit),
        };
        if routed.refusal.is_some() {
            gate.never_wait();
        }
        let CallBody {
            arguments,
            attached,
            memory: _memory,
        } = self.read::<Addressed<C>>(Some(routed.caller())).await?;
        let mut call = Call {
            routed,
            times,
            request_id: head.request_id.as_deref(),
            traceparent: head.traceparent.as_deref(),
            client_address: head.client_address,
            max_response_bytes: head.max_response_bytes.unwrap_or(NonZeroU64::MAX),
            attached: attached.as_ref(),
            queueing_delay: OnceLock::new(),
            deleted: None,
        };
        let admitted = admit_call(node, &EntryNode, &mut gate, &mut call, arguments).await?;
        let result = node.send(&mut call, &admitted).await;
        gate.report_delay_of(&call);
        match result {
            Ok(_) => gate.leave_window(None),
            Err(_) => gate.leave_inconclusive(),
        }
        let mut output = result?;
        let mut returned = Returned::new(Ok(&output))?;
        if let Some(payload) = C::payload(&mut output) {
            returned.payload = std::mem::take(payload);
        }
        Ok(returned)
    }

    /// Reads the arguments and the attached records. They count in this node's budgets, like a client's
    /// body, and stay with the other node unless they fit. A query has no `caller`, and no records.
    ///
    /// # Errors
    /// If they are incomplete, too large, or not of this type. 429 if there is no memory for them,
    /// except that an acknowledgement waits.
    pub(super) async fn read<T: DeserializeOwned>(
        self,
        caller: Option<&Caller>,
    ) -> Result<CallBody<T>, Problem> {
        let record_bytes = self.head.record_bytes;
        let argument_bytes = self.body.length().saturating_sub(record_bytes.unwrap_or(0));
        let principal = caller.and_then(Caller::sharing_principal);
        let memory = self
            .reserve_for_arguments(principal, argument_bytes)
            .await?;
        let buffered_bytes = match caller.zip(record_bytes) {
            Some((caller, bytes)) => Some(self.reserve_for_records(caller, bytes)?),
            None => None,
        };
        // The entry node cancels the call at its deadline.
        let body = self.body.read().await.map_err(|_| truncated_body())?;
        Ok(CallBody {
            arguments: arguments::decode(&body[..argument_bytes])?,
            attached: buffered_bytes.map(|buffered_bytes| AttachedRecords {
                json: body.slice(argument_bytes..),
                buffered_bytes,
            }),
            memory,
        })
    }

    async fn reserve_for_arguments(
        &self,
        principal: Option<&PrincipalName>,
        bytes: usize,
    ) -> Result<BodyReservation, Problem> {
        if bytes > MAX_ARGUMENT_BYTES {
            return Err(body_too_large(MAX_ARGUMENT_BYTES));
        }
        let memory = &self.node.request_memory;
        if self.when_busy == WhenBusy::Acknowledge {
            let waiting = BodyReservation::for_forwarded_acknowledgement(memory, principal, bytes);
            return Ok(waiting.await);
        }
        let mut reservation = BodyReservation::default();
        reservation.grow(memory, principal, bytes)?;
        Ok(reservation)
    }

    fn reserve_for_records(&self, caller: &Caller, bytes: usize) -> Result<Reservation, Problem> {
        let limit = self.node.max_records_bytes(caller);
        if bytes > limit {
            return Err(body_too_large(limit));
        }
        let budget = self.node.guarded.produce_budget();
        let mut reservation = budget.of(caller.sharing_principal()).begin();
        reservation
            .try_grow(bytes as u64)
            .map_err(|_| Limit::ProduceBufferBytes)?;
        Ok(reservation)
    }
}

/// The entry node of a call. It has written the audit log, and cancels the call if its client leaves.
struct EntryNode;

impl Requester for EntryNode {
    fn note_session(&self, id: &ConsumerId) {
        Span::current().record("consumer_id", id.as_str());
    }
}
