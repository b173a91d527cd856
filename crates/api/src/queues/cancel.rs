//! Cancels messages that no worker has.

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::{CancelRequest, CancelResult};
use sluice_cluster::queues::QueueAccess;
use sluice_queues::{BulkRequest, Cancelled, MessageState, Selector};

use super::command::{ToQueue, WorkersOrManagers, bulk_effect, run_authorized};
use super::selector::{
    caller_schemas, check_scope, check_selector, cursor, deed_with, for_audit, preview_bound,
    take_selector,
};
use super::{MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;
use sluice_queues::{CancelledMessages, JobPosition};

operation! {
    /// Cancels the selected unfinished messages, such as the reminders of a key or the import of a tenant.
    ///
    /// The queue does not deliver them any more, unless they are in flight. Their records stay in their topics.
    /// Unless it selects one position or a key, it needs the right to manage the queue.
    CANCEL: POST "/api/queues/{queue}/cancel" => serve_here(cancel),
    call: CancelSelected,
    audit: CancelMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "cancelMessage",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = CancelRequest,
        responses((status = 200, description = "What has become of the messages", body = CancelResult)),
    }
}

struct CancelInput {
    queue: RequestedQueue,
    bulk: BulkRequest,
}

impl Input for CancelInput {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let mut queue = RequestedQueue::for_worker_or_manager(request)?;
        let body = request.read_required_json().await?;
        let mut fields = Fields::<CancelRequest>::from_body(body, request.query_errors());
        check_selector(&mut fields);
        let body = fields.parse()?;
        let selector = Selector {
            state: body.state,
            ..take_selector!(body)
        };
        check_scope(&selector, body.all)?;
        // Whether a record that was not scanned is blocked is not known.
        if !matches!(
            selector.state,
            None | Some(MessageState::Waiting | MessageState::Delayed | MessageState::Retrying)
        ) {
            return Err(invalid_field(
                "state",
                "must be waiting, delayed or retrying",
            ));
        }
        if is_for_managers(&selector) {
            queue.access = QueueAccess::Manage;
        }
        let bulk = BulkRequest {
            selector,
            bound: preview_bound(body.bound, body.dry_run, body.after.as_ref())?,
            after: cursor(body.after),
            is_preview: body.dry_run,
        };
        Ok(Self { queue, bulk })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

/// Returns whether a selection goes beyond what workers may cancel: one position, or one key.
fn is_for_managers(selector: &Selector) -> bool {
    selector.job.is_none() && selector.key.is_none()
}

async fn cancel(
    request: &RequestContext,
    CancelInput { queue, bulk }: CancelInput,
) -> Result<Reply, Problem> {
    let is_preview = bulk.is_preview;
    let selector = bulk.selector.clone();
    // Applications cancel many single jobs. The audit log only sums these requests, and few become events.
    let is_repair = request.port() == PortKind::Admin
        || bulk.bound.is_some()
        || is_for_managers(&bulk.selector);
    if is_repair {
        request.note_selection(|| for_audit(&bulk.selector, is_preview));
    }
    let result = match bulk.selector.job {
        Some(job) if !is_preview && bulk.bound.is_none() => {
            let result = queue.at_owner(request, Cancel(job)).await?;
            CancelResult {
                result: Some(result),
                cancelled: (result == Cancelled::Cancelled).into(),
                already_cancelled: None,
                in_flight: (result == Cancelled::InFlight).into(),
                complete: true,
                undecodable_keys: 0,
                next: None,
                bound: None,
            }
        }
        _ => {
            let is_confirmation = !is_preview && bulk.bound.is_some();
            let cancelled = queue.at_owner(request, CancelSelected(bulk)).await?;
            CancelResult {
                result: None,
                cancelled: cancelled.count,
                already_cancelled: is_confirmation.then_some(cancelled.already_cancelled),
                in_flight: cancelled.in_flight,
                complete: cancelled.is_complete,
                undecodable_keys: cancelled.undecodable_keys,
                next: cancelled.next.map(|cursor| cursor.to_string()),
                bound: cancelled.bound.map(String::from),
            }
        }
    };
    if !is_preview && result.cancelled > 0 && (is_repair || !cancels_often(request, &queue)) {
        let action = format!("cancelled {} of its messages", result.cancelled);
        queue.note_event(
            request,
            EventKind::MessagesCancelled,
            deed_with(&action, &selector),
        );
    }
    Reply::json(&result)
}

fn cancels_often(request: &RequestContext, queue: &RequestedQueue) -> bool {
    let principal = request.caller().principal().map(|it| &it.name);
    let monitor = &request.state().monitor;
    monitor.is_frequent(&queue.name, EventKind::MessagesCancelled, principal)
}

/// The command to end the message at a position.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Cancel(JobPosition);

impl OwnerCall for Cancel {
    const NAME: &'static str = "queue/cancel";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<WorkersOrManagers>;
    type Output = Cancelled;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self(position) = self.clone();
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.cancel(&position).await }).await
    }
}

/// The command to end the selected messages.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CancelSelected(BulkRequest);

impl OwnerCall for CancelSelected {
    const NAME: &'static str = "queue/cancel-selected";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<WorkersOrManagers>;
    type Output = CancelledMessages;

    fn effect(&self) -> Effect {
        bulk_effect(&self.0)
    }

    async fn resolve(
        &mut self,
        to: &mut Self::To,
        _: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        if is_for_managers(&self.0.selector) {
            let required = QueueAccess::Manage.rights(&to.address.name, []);
            call.caller().check(&required)?;
        }
        Ok(())
    }

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self(mut request) = self.clone();
        request.selector.schemas = caller_schemas(&here);
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(
            &here,
            async move { queue.cancel_selected(&request, end).await },
        )
        .await
    }
}
