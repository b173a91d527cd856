//! Serves the requests that finish messages: acknowledge, release, reject and extend.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use sluice_cluster::operations::{self as commands, Actions};
use sluice_http::error::FieldError;
use sluice_queues::{Action, MAX_DELAY, MAX_HOLD, Outcome, Receipt};
use sluice_wire::queues::Reason;

use super::RequestedQueue;
use crate::prelude::*;

const MAX_RECEIPTS: usize = 1_000;
/// The most receipts with values of their own. A reason can take 3 KB as JSON, and the call that
/// takes them to the queue's owner can have 1 MiB.
const MAX_OWN_VALUES: usize = 250;

/// The longest time for which a client has a message.
const MAX_HOLD_MS: i64 = MAX_HOLD.as_millis() as i64;

/// How long a client can have a message, in milliseconds, before it must extend this time.
pub(super) type Visibility = Integer<1_000, MAX_HOLD_MS>;
pub(super) const DEFAULT_VISIBILITY_MS: i64 = 60_000;

/// How long no worker gets a message, in milliseconds.
pub(crate) type Delay = Integer<0, { MAX_DELAY.as_millis() as i64 }>;

operation! {
    /// Finishes messages that you have received.
    ///
    /// They are done, and are not delivered again. You can send this request to any node.
    ACK: POST "/api/queues/{queue}/ack" => serve_here(finish::<ReceiptsRequest>),
    effect: WriteOnce,
    audit: Ack,
    when_busy: Acknowledge,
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

impl From<ReceiptsRequest> for Actions {
    fn from(_: ReceiptsRequest) -> Self {
        Action::Acknowledge.into()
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
    when_busy: Acknowledge,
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
    /// A `delay_ms` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `delay_ms`
    /// applies.
    delays_ms: Option<Delays>,
    /// A `reason` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `reason` applies.
    reasons: Option<Reasons>,
}

impl From<ReleaseRequest> for Actions {
    fn from(body: ReleaseRequest) -> Self {
        if body.delays_ms.is_none() && body.reasons.is_none() {
            return release(body.delay_ms, body.reason.as_ref()).into();
        }
        let Delays(delays) = body.delays_ms.unwrap_or_default();
        let Reasons(reasons) = body.reasons.unwrap_or_default();
        let count = delays.len().max(reasons.len());
        let actions = (0..count).map(|index| {
            let delay = delays.get(index).copied().flatten();
            let reason = reasons.get(index).and_then(Option::as_ref);
            release(delay.or(body.delay_ms), reason.or(body.reason.as_ref()))
        });
        Self::PerReceipt(actions.collect())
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
    effect: WriteOnce,
    audit: Reject,
    when_busy: Acknowledge,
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
    /// A `reason` for each receipt, in their order, for at most {max} receipts. Where it has `null`, `reason` applies.
    reasons: Option<Reasons>,
}

impl From<RejectRequest> for Actions {
    fn from(body: RejectRequest) -> Self {
        let shared = body.reason.as_ref();
        let Some(Reasons(reasons)) = &body.reasons else {
            return Action::Reject(shared.map(text_of)).into();
        };
        let actions = reasons
            .iter()
            .map(|own| Action::Reject(own.as_ref().or(shared).map(text_of)));
        Self::PerReceipt(actions.collect())
    }
}

operation! {
    /// Keeps messages for another `visibility_ms`, counted from now.
    ///
    /// You can have a message for 12 hours in total.
    EXTEND: POST "/api/queues/{queue}/extend" => serve_here(finish::<ExtendRequest>),
    effect: WriteOnce,
    audit: Extend,
    when_busy: Acknowledge,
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

impl From<ExtendRequest> for Actions {
    fn from(body: ExtendRequest) -> Self {
        Action::Extend(body.visibility_ms.millis()).into()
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

/// The reason of each receipt.
#[derive(Default, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
struct Reasons(Vec<Option<Reason>>);

inline_schema!(
    Reasons = json!({
        "type": "array", "minItems": 1, "maxItems": MAX_OWN_VALUES,
        "items": {"type": ["string", "null"], "minLength": 1, "maxLength": Action::MAX_REASON_LENGTH},
    })
);

impl Reasons {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_own_values(value).map(Self)
    }
}

/// The delay of each receipt.
#[derive(Default, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> Vec<FieldError>)]
struct Delays(Vec<Option<Delay>>);

inline_schema!(
    Delays = json!({
        "type": "array", "minItems": 1, "maxItems": MAX_OWN_VALUES,
        "items": {"type": ["integer", "null"], "format": "int64", "minimum": 0, "maximum": Delay::RANGE.end()},
    })
);

impl Delays {
    fn parse(value: &Value) -> Result<Self, Vec<FieldError>> {
        parse_own_values(value).map(Self)
    }
}

/// Parses a list that has a value or `null` for each receipt.
fn parse_own_values<T: Deserr<FieldErrors>>(
    value: &Value,
) -> Result<Vec<Option<T>>, Vec<FieldError>> {
    let Some(items) = value.as_array() else {
        return Err(FieldError::of_value(must_be("an array", value)));
    };
    let count = items.len();
    if count > MAX_OWN_VALUES {
        let message = format!("must have at most {MAX_OWN_VALUES} items, not {count}");
        return Err(FieldError::of_value(message));
    }
    let mut errors = FieldErrors::default();
    let mut values = Vec::new();
    for (index, item) in items.iter().enumerate() {
        values.extend(errors.parse::<Option<T>>(&format!("[{index}]"), item.clone()));
    }
    errors.into_field(values)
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

pub(super) fn parse<Body: RequestType + Into<Actions>>(
    body: Option<Value>,
    queue: &QueueName,
    errors: FieldErrors,
) -> Result<(Vec<Receipt>, Actions), Problem> {
    let mut fields = Fields::<Body>::from_body(body, errors);
    let receipts = parse_receipts(&mut fields, "receipts", queue);
    check_one_for_each_receipt(&mut fields, "delays_ms");
    check_one_for_each_receipt(&mut fields, "reasons");
    Ok((receipts, fields.parse()?.into()))
}

struct Finish<Body> {
    queue: RequestedQueue,
    receipts: Vec<Receipt>,
    actions: Actions,
    body: PhantomData<Body>,
}

impl<Body: RequestType + Into<Actions>> Input for Finish<Body> {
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
    let operations = request.state().operations();
    let queue = &input.queue.name;
    let finish = commands::Finish(input.receipts.clone(), input.actions.clone());
    let results = operations.finish(request.call(), queue, finish).await;
    Ok(Reply::json(&ReceiptResultsResponse { results })?.with_record_count(input.receipts.len()))
}
