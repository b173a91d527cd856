//! Looks up messages, and lets an operator act on one of them.

use serde_json::value::RawValue;
use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::{
    ActionResult, FoundMessage, MessagePage, MessagePosition, MessagesQuery, RecordPosition,
    RejectAtRequest,
};
use sluice_formats::{HeadersFormat, MessageFormat, RecordEncoder};
use sluice_monitor::Deed;
use sluice_queues::{InspectedMessage, Intervention, MessageState, Selector, ShownRecord};
use tokio::time::timeout_at;

use super::command::{Managers, ToQueue, WorkersOrManagers, run_authorized};
use super::selector::{
    caller_schemas, check_selector, job_position, key_base64, page_request, take_selector,
};
use super::{INSPECT_ERRORS, MANAGE_ERRORS, ManagerBody, ManagerRequest, RequestedQueue};
use crate::prelude::*;
use sluice_queues::{JobPosition, PageRequest, ResultPage};

operation! {
    /// Looks up messages by position, key, tenant, time, reason or state.
    ///
    /// Unfinished messages come first. It then searches the dead letters and the topics from
    /// their ends, a limited part in each request. A page can be empty although `next` is not `null`.
    /// A look-up by position also returns the record.
    LIST: GET "/api/queues/{queue}/messages" => serve_here(list),
    call: FindMessages,
    audit: InspectQueue,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS, &[SchemaRegistryUnavailable]],
    query: MessagesQuery,
    openapi: {
        operation_id = "findQueueMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "A page of messages", body = MessagePage)),
    }
}

fn found_message(message: InspectedMessage, record: Option<Box<RawValue>>) -> FoundMessage {
    let actions: &[&str] = match message.state {
        MessageState::Waiting | MessageState::Blocked => &["cancel", "reject"],
        MessageState::Delayed | MessageState::Retrying => &["run", "cancel", "reject"],
        MessageState::InFlight => &["take_back", "reject"],
        MessageState::Dead if message.dead_letter.is_some() => &["redrive", "discard"],
        _ => &[],
    };
    FoundMessage {
        topic: ApiTopicName(message.position.at.topic),
        partition: ApiPartition(message.position.at.partition),
        offset: ApiOffset(message.position.offset),
        state: message.state,
        key_base64: key_base64(message.key.as_ref()),
        key: message.key.map(|key| key.text),
        tenant: message.tenant,
        timestamp: message.timestamp,
        delivery_count: message.delivery_count,
        worker: message.worker,
        reason: message.reason,
        due_at: message.due_at,
        in_flight_ms: message.in_flight_ms,
        delivery: message.delivery,
        replay: message.replay,
        dead_letter: message.dead_letter.map(RecordPosition::from),
        dead_at: message.dead_at,
        actions: actions.iter().copied().map(str::to_owned).collect(),
        record,
    }
}

struct Lookup {
    queue: RequestedQueue,
    command: FindMessages,
    format: RecordFormat,
}

#[derive(Clone, Copy)]
struct RecordFormat {
    as_text: bool,
    headers: HeadersFormat,
}

impl Input for Lookup {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::for_worker_or_manager(request)?;
        let (query, errors) = request.query();
        let mut fields = Fields::<MessagesQuery>::from_query(query, errors);
        check_selector(&mut fields);
        if fields.value("state") == Some(&json!("lost")) {
            fields.add_error("state", "cannot be lost, because a search cannot find deleted records: look up a position instead");
        }
        let given = fields.parse()?;
        let selector = Selector {
            state: given.state,
            ..take_selector!(given)
        };
        let page = page_request(given.limit, given.after);
        let command = FindMessages { selector, page };
        let format = RecordFormat {
            as_text: given.as_text.is_some_and(|flag| flag.0),
            headers: given
                .headers_format
                .map_or(HeadersFormat::Object, |it| it.0),
        };
        Ok(Self {
            queue,
            command,
            format,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

/// Converts a record to JSON, with its schemas if the node has a schema registry.
async fn record_as_json(
    request: &RequestContext,
    encoder: &RecordEncoder,
    record: &ShownRecord,
    input: RecordFormat,
) -> Result<Box<RawValue>, Problem> {
    let RecordFormat { as_text, headers } = input;
    let state = request.state();
    let record = record.decode()?;
    let has_registry = state.kafka.has_schema_registry();
    let format = if as_text {
        MessageFormat::text(None, None, has_registry)
    } else if has_registry {
        MessageFormat::new(Some(Format::Auto), Some(Format::Auto))
    } else {
        MessageFormat::new(None, None)
    };
    let share = state
        .response_budget
        .waiting_share(request.caller().sharing_principal());
    let deadline = request.times().work_deadline;
    let mut json = b"{".to_vec();
    let writing = encoder.write_members(
        &mut json,
        record.borrowed(),
        (format, headers),
        &share,
        true,
        deadline,
    );
    let written = timeout_at(deadline.instant(), writing).await;
    let written = written.map_err(|_| Problem::from(sluice_types::Limit::Conversions))?;
    written.map_err(sluice_kafka::Error::from)?;
    json.push(b'}');
    serde_json::from_slice(&json).map_err(|error| Problem::internal(error.to_string()))
}

async fn list(request: &RequestContext, input: Lookup) -> Result<Reply, Problem> {
    let queue = &input.queue;
    let mut page = queue.at_owner(request, input.command).await?;
    queue
        .retain_visible(request, &mut page.items, |it| &it.position.at.topic)
        .await?;
    let rights = request.schema_rights();
    let encoder = request.state().record_encoder.for_reader(rights);
    let mut messages = Vec::new();
    for message in page.items {
        let record = match &message.record {
            Some(record) => Some(record_as_json(request, &encoder, record, input.format).await?),
            None => None,
        };
        messages.push(found_message(message, record));
    }
    Reply::json(&MessagePage {
        messages,
        complete: page.is_complete,
        undecodable_keys: page.omissions.undecodable_keys,
        next: page.next.map(|cursor| cursor.to_string()),
        searched: page.searched,
    })
}

impl ManagerBody for MessagePosition {}

async fn intervene(
    request: &RequestContext,
    ManagerRequest { queue, body }: ManagerRequest<MessagePosition>,
    intervention: Intervention,
) -> Result<Reply, Problem> {
    let position = job_position(body.topic, body.partition.0, body.offset.0, body.timestamp);
    let shown = RecordPosition::from(position.position.clone());
    request.note_selection(|| json!(shown));
    let (kind, verb) = match intervention {
        Intervention::RunNow => (EventKind::MessageRun, "ended the wait of"),
        Intervention::TakeBack => (EventKind::MessageTakenBack, "taken back"),
        Intervention::Reject(_) => (EventKind::MessageRejected, "rejected"),
    };
    let command = Intervene {
        position,
        intervention,
        delivery: body.delivery.map(|text| text.0),
    };
    let result = queue.at_owner(request, command).await?;
    if result.applied {
        let deed = Deed {
            phrase: format!("{verb} {shown}"),
            topics: [shown.topic.0].into(),
        };
        queue.note_event(request, kind, deed);
    }
    Reply::json(&result)
}

operation! {
    /// Makes a delayed or retrying message due now.
    RUN: POST "/api/queues/{queue}/messages/run" => serve_here(run),
    call: Intervene,
    audit: RunMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "runMessage",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = MessagePosition,
        responses((status = 200, description = "What the request has done", body = ActionResult)),
    }
}

async fn run(
    request: &RequestContext,
    message: ManagerRequest<MessagePosition>,
) -> Result<Reply, Problem> {
    intervene(request, message, Intervention::RunNow).await
}

operation! {
    /// Takes a message back from its worker, and delivers it again.
    ///
    /// The worker's receipt expires, and the delivery does not count as a failure. The worker is not
    /// interrupted, so the job may run twice at the same time.
    TAKE_BACK: POST "/api/queues/{queue}/messages/take-back" => serve_here(take_back),
    call: Intervene,
    audit: TakeBackMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "takeBackMessage",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = MessagePosition,
        responses((status = 200, description = "What the request has done", body = ActionResult)),
    }
}

async fn take_back(
    request: &RequestContext,
    message: ManagerRequest<MessagePosition>,
) -> Result<Reply, Problem> {
    intervene(request, message, Intervention::TakeBack).await
}

operation! {
    /// Makes an unfinished message a dead letter, without a receipt.
    ///
    /// If a worker has the message, its receipt expires.
    REJECT: POST "/api/queues/{queue}/messages/reject" => serve_here(reject),
    call: Intervene,
    audit: RejectMessage,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "rejectMessageAt",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = RejectAtRequest,
        responses((status = 200, description = "What the request has done", body = ActionResult)),
    }
}

impl ManagerBody for RejectAtRequest {}

async fn reject(
    request: &RequestContext,
    ManagerRequest { queue, body }: ManagerRequest<RejectAtRequest>,
) -> Result<Reply, Problem> {
    let reason = body.reason.map(|reason| reason.0.into());
    let body = MessagePosition {
        topic: body.topic,
        partition: body.partition,
        offset: body.offset,
        timestamp: body.timestamp,
        delivery: body.delivery,
    };
    let message = ManagerRequest { queue, body };
    intervene(request, message, Intervention::Reject(reason)).await
}

/// The command to look up a page of messages.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FindMessages {
    selector: Selector,
    page: PageRequest,
}

impl OwnerCall for FindMessages {
    const NAME: &'static str = "queue/messages";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<WorkersOrManagers>;
    type Output = ResultPage<InspectedMessage>;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self { mut selector, page } = self.clone();
        selector.schemas = caller_schemas(&here);
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            queue.find_messages(&selector, &page, end).await
        })
        .await
    }
}

/// The command to act on the message at a position.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Intervene {
    position: JobPosition,
    intervention: Intervention,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delivery: Option<String>,
}

impl OwnerCall for Intervene {
    const NAME: &'static str = "queue/intervene";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<Managers>;
    type Output = sluice_queues::ActionResult;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let it = self.clone();
        let queue = here.target.queue.clone();
        run_authorized(&here, async move {
            let delivery = it.delivery.as_deref();
            queue
                .intervene(&it.position, &it.intervention, delivery)
                .await
        })
        .await
    }
}
