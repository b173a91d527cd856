//! Serves the requests that finish messages: acknowledge, release, reject and extend.

use std::marker::PhantomData;
use std::time::Duration;

use sluice_cluster::operations as commands;
use sluice_queues::{Action, MAX_DELAY, MAX_HOLD, Outcome, Receipt};

use super::{ApiQueueName, RequestedQueue};
use crate::prelude::*;

const MAX_RECEIPTS: usize = 1_000;

/// The longest time for which a client has a message.
const MAX_HOLD_MS: i64 = MAX_HOLD.as_millis() as i64;

/// How long a client can have a message, in milliseconds, before it must extend this time.
pub(super) type Visibility = Integer<1_000, MAX_HOLD_MS>;
pub(super) const DEFAULT_VISIBILITY_MS: i64 = 60_000;

/// How long no worker gets a message, in milliseconds.
pub(crate) type Delay = Integer<0, { MAX_DELAY.as_millis() as i64 }>;
type Reason = Text<{ Action::MAX_REASON_LENGTH }>;

operation! {
    /// Finishes messages that you have received.
    ///
    /// They are done, and are not delivered again. You can send this request to any node.
    ACK: POST "/api/queues/{queue}/ack" => serve_here(finish::<ReceiptsRequest>),
    effect: WriteOnce,
    audit: Ack,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "ackMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReceiptsRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

/// The messages that you have finished.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"]}))]
pub(super) struct ReceiptsRequest {
    /// The receipts, at most {max}.
    #[allow(dead_code, reason = "see `Receipts`")]
    receipts: Receipts<1>,
}

impl From<ReceiptsRequest> for Action {
    fn from(_: ReceiptsRequest) -> Self {
        Self::Acknowledge
    }
}

operation! {
    /// Gives messages back, so that they are delivered again.
    ///
    /// Without `delay_ms`, they have failed: this uses one of their `max_deliveries`, and they wait for
    /// the queue's backoff. With `delay_ms`, even 0, they wait for that time, and no delivery is used.
    RELEASE: POST "/api/queues/{queue}/release" => serve_here(finish::<ReleaseRequest>),
    effect: WriteOnce,
    audit: Release,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "releaseMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReleaseRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

/// The messages to give back.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "reason": "the mail server is down"}))]
pub(super) struct ReleaseRequest {
    /// The receipts, at most {max}.
    #[allow(dead_code, reason = "see `Receipts`")]
    receipts: Receipts<1>,
    /// How long nobody gets the messages, in milliseconds: {min} to {max} (a year). Leave it out to
    /// report a failure.
    delay_ms: Option<Delay>,
    /// Why the messages are given back: {min} to {max} characters. If one becomes a dead letter, that has the last
    /// reason in the header `sluice-detail`.
    reason: Option<Reason>,
}

impl From<ReleaseRequest> for Action {
    fn from(body: ReleaseRequest) -> Self {
        let reason = body.reason.map(|reason| reason.0.into());
        match body.delay_ms {
            Some(delay) => Self::Postpone {
                delay: delay.millis(),
                reason,
            },
            None => Self::Fail {
                min_delay: Duration::ZERO,
                reason,
            },
        }
    }
}

operation! {
    /// Rejects messages. They become dead letters, and are not delivered again.
    REJECT: POST "/api/queues/{queue}/reject" => serve_here(finish::<RejectRequest>),
    effect: WriteOnce,
    audit: Reject,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "rejectMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = RejectRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

/// The messages that become dead letters.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "reason": "no such customer"}))]
pub(super) struct RejectRequest {
    /// The receipts, at most {max}.
    #[allow(dead_code, reason = "see `Receipts`")]
    receipts: Receipts<1>,
    /// Why the messages are rejected: {min} to {max} characters. Their dead letters have it in the header
    /// `sluice-detail`.
    reason: Option<Reason>,
}

impl From<RejectRequest> for Action {
    fn from(body: RejectRequest) -> Self {
        Self::Reject(body.reason.map(|reason| reason.0.into()))
    }
}

operation! {
    /// Keeps messages for another `visibility_ms`, counted from now.
    ///
    /// You can have a message for 12 hours in total.
    EXTEND: POST "/api/queues/{queue}/extend" => serve_here(finish::<ExtendRequest>),
    effect: WriteOnce,
    audit: Extend,
    errors: &[BODY_ERRORS],
    openapi: {
        operation_id = "extendMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ExtendRequest,
        responses((status = 200, description = "What has become of each message", body = ReceiptResultsResponse)),
    }
}

/// The messages to keep.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"receipts": ["msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj"], "visibility_ms": 120000}))]
pub(super) struct ExtendRequest {
    /// The receipts, at most {max}.
    #[allow(dead_code, reason = "see `Receipts`")]
    receipts: Receipts<1>,
    /// How long you have the messages from now on, in milliseconds: {min} to {max} (12 hours), by default
    /// {default}.
    #[schema(default = json!(DEFAULT_VISIBILITY_MS))]
    visibility_ms: Visibility,
}

impl From<ExtendRequest> for Action {
    fn from(body: ExtendRequest) -> Self {
        Self::Extend(body.visibility_ms.millis())
    }
}

/// The result for each message of the request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(example = json!({"results": ["confirmed"]}))]
#[schema(as = ReceiptResults)]
struct ReceiptResultsResponse {
    /// One result for each receipt, in the order of the request.
    #[schema(value_type = Vec<ApiReceiptResult>)]
    results: Vec<Outcome>,
}

choice! {
    /// Gives the result of the request for one message. `confirmed`: the request had its effect, and
    /// Kafka has confirmed it; `expired`: you no longer have the message, and another client gets it
    /// unless it is done; `finished`: the message has ended, but it is not known whether by this request.
    /// Do not send it again; `not_confirmed`: it is not known whether the request had its effect. Send
    /// it again, because the message may come again.
    pub(super) ApiReceiptResult(Outcome) as "ReceiptResult" {
        Confirmed = "confirmed", Expired = "expired", Finished = "finished",
        NotConfirmed = "not_confirmed",
    }
}

/// The receipt for one delivery of a message.
#[derive(Serialize, ToSchema)]
#[schema(as = Receipt)]
#[schema(min_length = 1, example = "msg_x9_kP2vQ7w0AAAACAAAAAAAAEmfgxlAj")]
pub(super) struct ApiReceipt(String);

/// A list of receipts, whose length is checked. Parsing its items needs the queue: see
/// [`parse_receipts`].
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct Receipts<const MIN: usize>;

inline_schema!(Receipts<const MIN: usize> = json!({
    "type": "array", "items": {"$ref": "#/components/schemas/Receipt"},
    "minItems": MIN, "maxItems": MAX_RECEIPTS,
}));

impl<const MIN: usize> Receipts<MIN> {
    fn parse(value: &Value) -> Result<Self, String> {
        let items = value.as_array();
        let count = items
            .ok_or_else(|| must_be("an array of receipts", value))?
            .len();
        if (MIN..=MAX_RECEIPTS).contains(&count) {
            Ok(Self)
        } else {
            Err(format!(
                "must have {MIN} to {MAX_RECEIPTS} receipts, not {count}"
            ))
        }
    }
}

/// Parses the items of a field with [`Receipts`].
pub(super) fn parse_receipts<T: RequestType>(
    fields: &mut Fields<T>,
    name: &str,
    queue: &GroupId,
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

pub(super) fn parse<Body: RequestType + Into<Action>>(
    body: Option<Value>,
    queue: &GroupId,
    errors: FieldErrors,
) -> Result<(Vec<Receipt>, Action), Problem> {
    let mut fields = Fields::<Body>::from_body(body, errors);
    let receipts = parse_receipts(&mut fields, "receipts", queue);
    Ok((receipts, fields.parse()?.into()))
}

struct Finish<Body> {
    queue: RequestedQueue,
    receipts: Vec<Receipt>,
    action: Action,
    body: PhantomData<Body>,
}

impl<Body: RequestType + Into<Action>> Input for Finish<Body> {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.set_acknowledgement();
        let queue = RequestedQueue::of(request)?;
        let body = request.read_required_json().await?;
        let (receipts, action) = parse::<Body>(body, &queue.name, request.query_errors())?;
        Ok(Self {
            queue,
            receipts,
            action,
            body: PhantomData,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

/// What happens to a single message is in the response, and is not an error of the request.
async fn finish<Body>(request: &RequestContext, input: Finish<Body>) -> Result<Reply, Problem> {
    let operations = request.state().operations();
    let queue = &input.queue.name;
    let finish = commands::Finish(input.receipts.clone(), input.action.clone());
    let results = operations.finish(request.call(), queue, finish).await;
    Ok(Reply::json(&ReceiptResultsResponse { results })?.with_record_count(input.receipts.len()))
}
