//! Reads the calls of other nodes, admits them, and runs them. A call has the same limits as a
//! client's request.

use std::num::NonZeroU64;
use std::sync::OnceLock;

use futures::future::LocalBoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_access_rules::Caller;
use sluice_cluster::operations::{
    Addressed, AttachedRecords, Call, CallError, CodedError, NodeOf, OwnerCall, Payload, PeerCall,
    Recipient, ToQueue,
};
use sluice_cluster::sessions::RoutedRequest;
use sluice_runtime::Reservation;
use sluice_transport::IncomingBody;
use sluice_types::{Limit, NodeName};
use tokio::time::Instant;
use tracing::Span;

use super::arguments;
use super::heads::CallHead;
use super::kinds::Kind;
use crate::connection::usage::RequestPermit;
use crate::error::Problem;
use crate::input::body::{body_too_large, truncated_body};
use crate::overload::{Applicant, Gate};
use crate::request::context::MAX_CONTROL_BODY_BYTES;
use crate::request::memory::BodyReservation;
use crate::route::WhenBusy;
use crate::routing::{NodePart, refuse_reserved, route_and_count};
use crate::state::AppState;

/// The largest arguments of a call. With their defaults, they can be longer than the client's body.
const MAX_ARGUMENT_BYTES: usize = 2 * MAX_CONTROL_BODY_BYTES;

type Handler = for<'a> fn(IncomingCall<'a>) -> LocalBoxFuture<'a, Result<Returned, CallError>>;

/// A call that the internal port serves.
#[derive(Clone, Copy)]
pub struct PeerRoute {
    pub name: &'static str,
    /// Whether this node looks the client up in its own access rules.
    pub(super) checks_caller: bool,
    pub(super) when_busy: WhenBusy,
    pub(super) serve: Handler,
}

impl PeerRoute {
    /// Returns the route of a call on behalf of a client.
    pub const fn call<C>(when_busy: WhenBusy) -> Self
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        Self {
            name: C::NAME,
            checks_caller: true,
            when_busy,
            serve: |call| Box::pin(call.serve_call::<C>()),
        }
    }

    /// Returns the route of a command for a queue, whose rights the entry node has checked. Like all
    /// acknowledgements, it needs no permit.
    pub const fn queue_command<C: OwnerCall<To = ToQueue>>() -> Self {
        Self {
            checks_caller: false,
            ..Self::call::<C>(WhenBusy::Acknowledge)
        }
    }

    /// Returns the route of a query. [`query_route!`](crate::query_route) writes its handler.
    pub const fn query<Q: PeerCall>(serve: Handler) -> Self {
        Self {
            name: Q::NAME,
            checks_caller: false,
            when_busy: WhenBusy::Serve,
            serve,
        }
    }
}

/// Returns the route that serves a query of other nodes with a function.
#[macro_export]
macro_rules! query_route {
    ($query:ty, $respond:expr) => {
        $crate::peer::PeerRoute::query::<$query>(|call| {
            Box::pin(call.serve_query::<$query>($respond))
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
    pub(super) fn new<T: Serialize>(result: Result<T, CodedError>) -> Result<Self, Problem> {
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
    pub(super) state: &'a AppState,
    pub(super) head: &'a CallHead,
    pub(super) body: IncomingBody,
    pub(super) entry_node: NodeName,
    pub(super) received_at: Instant,
    pub(super) caller: Caller,
    pub(super) when_busy: WhenBusy,
    pub(super) permit: &'a RequestPermit,
}

/// The body of a call.
pub(super) struct CallBody<T> {
    pub arguments: T,
    pub attached: Option<AttachedRecords>,
    /// The memory of the JSON, which stands for that of the arguments.
    _memory: BodyReservation,
}

impl IncomingCall<'_> {
    /// # Errors
    /// If the arguments cannot be read, or the response cannot be serialized.
    pub async fn serve_query<Q: PeerCall>(
        self,
        respond: fn(&AppState, &Q) -> Q::Response,
    ) -> Result<Returned, CallError> {
        let state = self.state;
        let body = self.read::<Q>().await?;
        Ok(Returned::new(Ok(respond(state, &body.arguments)))?)
    }

    /// Serves a query whose response needs other nodes. `respond` also gets the caller's deadline.
    ///
    /// # Errors
    /// Those of [`serve_query`](Self::serve_query).
    pub async fn serve_waiting_query<Q: PeerCall>(
        self,
        respond: impl AsyncFnOnce(&AppState, Q, Instant) -> Q::Response,
    ) -> Result<Returned, CallError> {
        let state = self.state;
        let deadline = self.head.times(self.received_at).remote_deadline;
        let body = self.read::<Q>().await?;
        Ok(Returned::new(Ok(
            respond(state, body.arguments, deadline).await
        ))?)
    }

    async fn serve_call<C>(self) -> Result<Returned, CallError>
    where
        C: OwnerCall,
        NodeOf<C>: NodePart,
    {
        let state = self.state;
        let head = self.head;
        let times = head.times(self.received_at);
        let mut routed =
            RoutedRequest::from_other_node(self.caller.clone(), self.entry_node.clone());
        routed.refusal = head.refusal();
        let mut gate = Gate::new(self.when_busy);
        let principal = self.caller.sharing_principal();
        let open = match self.when_busy {
            WhenBusy::Refuse(activity) => {
                let kind = Kind {
                    principal: principal.cloned(),
                    activity,
                };
                let free_permits = self.permit.free_permits(principal);
                state.open_calls.open(kind, free_permits).map(Some)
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
        let mut body = self.read::<Addressed<C>>().await?;
        let mut call = Call {
            routed,
            times,
            request_id: head.request_id.as_deref(),
            traceparent: head.traceparent.as_deref(),
            client_address: head.client_address,
            max_response_bytes: head.max_response_bytes.unwrap_or(NonZeroU64::MAX),
            attached: body.attached.as_ref(),
            queueing_delay: OnceLock::new(),
            deleted: None,
        };
        admit(state, &mut gate, &mut call, &mut body.arguments).await?;
        let result = route_and_count(state, &mut call, &body.arguments).await;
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

    /// Reads the arguments and the attached records. They count in the same budgets as a client's
    /// body, and stay with the other node unless they fit.
    ///
    /// # Errors
    /// If they are incomplete, too large, or not of this type. 429 if there is no memory for them.
    pub(super) async fn read<T: DeserializeOwned>(self) -> Result<CallBody<T>, Problem> {
        let record_bytes = self.head.record_bytes;
        let argument_bytes = self.body.length().saturating_sub(record_bytes.unwrap_or(0));
        let memory = self.reserve_for_arguments(argument_bytes)?;
        let buffered_bytes = match record_bytes {
            Some(bytes) => Some(self.reserve_for_records(bytes)?),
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
            _memory: memory,
        })
    }

    fn reserve_for_arguments(&self, bytes: usize) -> Result<BodyReservation, Problem> {
        if bytes > MAX_ARGUMENT_BYTES {
            return Err(body_too_large(MAX_ARGUMENT_BYTES));
        }
        let memory = &self.state.request_memory;
        let principal = self.caller.sharing_principal();
        let is_acknowledgement = self.when_busy == WhenBusy::Acknowledge;
        let mut reservation = BodyReservation::default();
        reservation.grow(memory, principal, is_acknowledgement, bytes)?;
        Ok(reservation)
    }

    fn reserve_for_records(&self, bytes: usize) -> Result<Reservation, Problem> {
        let limit = self.state.max_records_bytes(&self.caller);
        if bytes > limit {
            return Err(body_too_large(limit));
        }
        let budget = self.state.guarded.produce_budget();
        let mut reservation = budget.of(self.caller.sharing_principal()).begin();
        reservation
            .try_grow(bytes as u64)
            .map_err(|_| Limit::ProduceBufferBytes)?;
        Ok(reservation)
    }
}

/// Repeats the checks of the entry node with this node's rules, and waits for a turn.
async fn admit<C>(
    state: &AppState,
    gate: &mut Gate,
    call: &mut Call<'_>,
    addressed: &mut Addressed<C>,
) -> Result<(), CallError>
where
    C: OwnerCall,
    NodeOf<C>: NodePart,
{
    let Addressed { to, arguments } = addressed;
    if let Some(id) = to.consumer_id() {
        Span::current().record("consumer_id", id.as_str());
    }
    arguments.resolve(to, NodePart::of(state), call).await?;
    call.times.set_limit(arguments.time_limit());
    let required = arguments.required_rights(to);
    call.caller().check(&required)?;
    refuse_reserved(state, &required)?;
    let applicant = Applicant {
        state,
        caller: call.caller(),
        times: &call.times,
        work: arguments.work(),
        required: &required,
        session: to.consumer_id(),
        named_topic: "",
    };
    if let Some(limit) = gate.take_turn(&applicant).await? {
        call.routed.refusal = Some(limit);
    }
    Ok(())
}
