//! Serves the requests that finish messages: acknowledge, release, reject and extend.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use sluice_api_types::queues::{
    Delay, Delays, ExtendRequest, MAX_RECEIPTS, Reason, Reasons, ReceiptResultsResponse,
    ReceiptsRequest, RejectRequest, ReleaseRequest,
};
use sluice_cluster::queues::{self, Actions, QueueAddress};
use sluice_queues::{Action, Outcome, Receipt};

use super::RequestedQueue;
use super::command::{ToQueue, Workers, run_inline};
use crate::prelude::*;

/// The body of a request that finishes messages.
pub(super) trait FinishBody: RequestType {
    fn actions(self) -> Actions;
}

operation! {
    /// Finishes messages that you have received.
    ///
    /// They are done, and are not delivered again. You can send this request to any node.
    ACK: POST "/api/queues/{queue}/ack" => serve_here(finish::<ReceiptsRequest>),
    call: FinishMessages,
    audit: Ack,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "ackMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReceiptsRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

impl FinishBody for ReceiptsRequest {
    fn actions(self) -> Actions {
        Action::Acknowledge.into()
    }
}

operation! {
    /// Gives messages back, so that they are delivered again.
    ///
    /// Without `delay_ms`, they have failed: this uses one of their `max_deliveries`, and they wait for
    /// the queue's backoff. With `delay_ms`, even 0, they wait for that time, and no delivery is used.
    RELEASE: POST "/api/queues/{queue}/release" => serve_here(finish::<ReleaseRequest>),
    call: FinishMessages,
    audit: Release,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "releaseMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReleaseRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

impl FinishBody for ReleaseRequest {
    fn actions(self) -> Actions {
        if self.delays_ms.is_none() && self.reasons.is_none() {
            return release(self.delay_ms, self.reason.as_ref()).into();
        }
        let Delays(delays) = self.delays_ms.unwrap_or_default();
        let Reasons(reasons) = self.reasons.unwrap_or_default();
        let count = delays.len().max(reasons.len());
        let actions = (0..count).map(|index| {
            let delay = delays.get(index).copied().flatten();
            let reason = reasons.get(index).and_then(Option::as_ref);
            release(delay.or(self.delay_ms), reason.or(self.reason.as_ref()))
        });
        Actions::PerReceipt(actions.collect())
    }
}

fn release(delay: Option<Delay>, reason: Option<&Reason>) -> Action {
    let reason = reason.map(text_of);
    match delay {
        Some(delay) => Action::Postpone {
            delay: delay.millis(),
            reason,
        },
        None => Action::Fail {
            min_delay: Duration::ZERO,
            reason,
        },
    }
}

fn text_of(reason: &Reason) -> Arc<str> {
    reason.0.as_str().into()
}

operation! {
    /// Rejects messages. They become dead letters, and are not delivered again.
    REJECT: POST "/api/queues/{queue}/reject" => serve_here(finish::<RejectRequest>),
    call: FinishMessages,
    audit: Reject,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "rejectMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = RejectRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

impl FinishBody for RejectRequest {
    fn actions(self) -> Actions {
        let shared = self.reason.as_ref();
        let Some(Reasons(reasons)) = &self.reasons else {
            return Action::Reject(shared.map(text_of)).into();
        };
        let actions = reasons
            .iter()
            .map(|own| Action::Reject(own.as_ref().or(shared).map(text_of)));
        Actions::PerReceipt(actions.collect())
    }
}

operation! {
    /// Keeps messages for another `visibility_ms`, counted from now.
    ///
    /// You can have a message for 12 hours in total.
    EXTEND: POST "/api/queues/{queue}/extend" => serve_here(finish::<ExtendRequest>),
    call: FinishMessages,
    audit: Extend,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "extendMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ExtendRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

impl FinishBody for ExtendRequest {
    fn actions(self) -> Actions {
        Action::Extend(self.visibility_ms.millis()).into()
    }
}

/// Checks that a list, if the request has it, is as long as `receipts`.
fn check_one_for_each_receipt<T: RequestType>(fields: &mut Fields<T>, name: &str) {
    let length_of = |name: &str| fields.value(name).and_then(Value::as_array).map(Vec::len);
    if let Some(count) = length_of(name)
        && let Some(expected) = length_of("receipts")
        && count != expected
    {
        let message = format!("must have as many items as receipts ({expected}), not {count}");
        fields.add_error(name, message);
    }
}

/// Parses the items of a field with [`Receipts`].
pub(super) fn parse_receipts<T: RequestType>(
    fields: &mut Fields<T>,
    name: &str,
    queue: &QueueName,
) -> Vec<Receipt> {
    let items = fields.value(name).and_then(Value::as_array);
    let items = items
        .filter(|items| items.len() <= MAX_RECEIPTS)
        .into_iter()
        .flatten();
    let receipts: Vec<_> = items
        .map(|item| Receipt::parse(item.as_str()?, queue))
        .collect();
    for (index, receipt) in receipts.iter().enumerate() {
        if receipt.is_none() {
            let message =
                "must be a receipt from a response of this queue, exactly as it was received";
            fields.add_error(&format!("{name}[{index}]"), message);
        }
    }
    receipts.into_iter().flatten().collect()
}

pub(super) fn parse<Body: FinishBody>(
    body: Option<Value>,
    queue: &QueueName,
    errors: FieldErrors,
) -> Result<(Vec<Receipt>, Actions), Problem> {
    let mut fields = Fields::<Body>::from_body(body, errors);
    let receipts = parse_receipts(&mut fields, "receipts", queue);
    check_one_for_each_receipt(&mut fields, "delays_ms");
    check_one_for_each_receipt(&mut fields, "reasons");
    Ok((receipts, fields.parse()?.actions()))
}

struct Finish<Body> {
    queue: RequestedQueue,
    receipts: Vec<Receipt>,
    actions: Actions,
    body: PhantomData<Body>,
}

impl<Body: FinishBody> Input for Finish<Body> {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::of(request)?;
        let body = request.read_required_json().await?;
        let (receipts, actions) = parse::<Body>(body, &queue.name, request.query_errors())?;
        Ok(Self {
            queue,
            receipts,
            actions,
            body: PhantomData,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

/// What happens to a single message is in the response, and is not an error of the request.
async fn finish<Body>(request: &RequestContext, input: Finish<Body>) -> Result<Reply, Problem> {
    let count = input.receipts.len();
    let to = ToQueue::from(QueueAddress::of_any_revision(&input.queue.name));
    let command = FinishMessages(queues::Finish(input.receipts, input.actions.clone()));
    let results = match check_acls(request, &input.queue).await {
        Ok(()) => request.call_further(request.call(), to, command).await,
        Err(problem) => Err(problem),
    };
    let results = match results {
        Ok(results) => results,
        Err(denied) if matches!(denied.code, Code::AccessDenied | Code::KafkaAccessDenied) => {
            return Err(denied);
        }
        Err(problem) => vec![outcome_after(&problem); count],
    };
    input
        .actions
        .count_outcomes(&request.state().queues, &results);
    Ok(Reply::json(&ReceiptResultsResponse { results })?.with_record_count(count))
}

/// Checks that the caller's Kafka user may work on the queue. A receipt is no proof of that.
async fn check_acls(request: &RequestContext, queue: &RequestedQueue) -> Result<(), Problem> {
    let caller = request.caller();
    if caller.kafka_user().is_none() {
        return Ok(());
    }
    let Some(known) = &queue.known else {
        return queue.find(request).await.map(drop);
    };
    let queues = &request.state().queues;
    let deadline = request.times().work_deadline;
    Ok(queues
        .authorize_worker(&queue.name, known, caller, deadline)
        .await?)
}

/// Returns what has become of the messages of a command that has failed, on whichever node.
pub(super) fn outcome_after(problem: &Problem) -> Outcome {
    if problem.code == Code::QueueNotFound {
        Outcome::Expired
    } else {
        Outcome::NotConfirmed
    }
}

/// The command to apply a worker's action to messages.
#[derive(Serialize, Deserialize)]
pub(super) struct FinishMessages(queues::Finish);

impl OwnerCall for FinishMessages {
    const NAME: &'static str = "queue/finish";
    const EFFECT: Effect = Effect::WriteOnce;
    const WHEN_BUSY: WhenBusy = WhenBusy::Acknowledge;

    type To = ToQueue<Workers>;
    type Output = Vec<Outcome>;

    /// An acknowledgement can be repeated: if it had its effect, the outcome is final.
    fn effect(&self) -> Effect {
        match self.0 {
            queues::Finish(_, Actions::Shared(Action::Acknowledge)) => Effect::Write,
            _ => Self::EFFECT,
        }
    }

    /// It locks the queue on the thread of its request, which saves two changes of thread.
    async fn run(&self, here: Here<'_, Self::To>) -> Result<Vec<Outcome>, Problem> {
        run_inline(&here, self.0.apply(&here.target.queue)).await
    }
}
