//! Waits for messages of a queue.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use sluice_access::schema_rights;
use sluice_api_types::queues::{ReceiveRequest, ReceiveResponse};
use sluice_calls::problem::kafka_timeout;
use sluice_cluster::queues::{
    KnownQueue, QueueAccess, QueueResponse, QueueTemplate, Receive, configure_rights,
};
use sluice_cluster::sessions;
use sluice_formats::{HeadersFormat, MessageFormat};
use sluice_queues::{Action, Outcome, Queue, Receipt};
use sluice_runtime::{Deadline, StreamedResponse, WaitingShare};
use sluice_types::{Limit, RecordRef};
use tokio::time::timeout_at;
use tracing::Span;

use super::configuration::{INTERNAL_NAME, looks_internal, named_topics, note_creation};
use super::finish::parse_receipts;
use super::workers::Receiving;
use super::{CHANGE_ERRORS, RequestedQueue};
use crate::prelude::*;

/// How much longer a request can take if it creates its queue, and how long it waits at least for the
/// queue to be opened.
const CREATION_TIME: Duration = Duration::from_secs(10);
const OPENING_TIME: Duration = Duration::from_secs(4);

operation! {
    /// Waits for messages and returns them.
    ///
    /// This is a long poll. The response comes as soon as there is a message. If `timeout_ms`
    /// passes without one, `messages` is empty. If the queue does not exist, this request creates
    /// it with the default configuration, which needs the same rights as `PUT`. Only a `PUT` brings
    /// a deleted queue back.
    ///
    /// Each message goes to one client, which has it for `visibility_ms`. If it is not acknowledged by
    /// then, that is a failure, and it is delivered again after the queue's backoff.
    RECEIVE: POST "/api/queues/{queue}/receive" => serve_routed(receive),
    call: ReceiveParameters,
    audit: Receive,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, CHANGE_ERRORS, &[
        QueueNotFound, QueueExists, PartitionUnavailable, SchemaRegistryNotConfigured,
        SchemaRegistryUnavailable, TooManyUnacknowledged,
    ]],
    openapi: {
        operation_id = "receiveMessages",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = Option<ReceiveRequest>,
        responses((status = 200, description = "The messages; none if the time has passed", body = ReceiveResponse)),
    }
}

/// The body of a receive request, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize)]
pub(super) struct ReceiveParameters {
    pub(super) template: QueueTemplate,
    pub(super) receive: Receive,
    /// How long to wait for the first message.
    pub(super) wait: Duration,
    /// The receipts of earlier messages, which are acknowledged first.
    pub(super) ack: Option<Vec<Receipt>>,
    pub(super) format: MessageFormat,
    pub(super) headers_format: HeadersFormat,
}

/// `is_new` says whether the request would create the queue.
pub(super) fn parse(
    body: Option<Value>,
    queue: &QueueName,
    is_new: bool,
    errors: FieldErrors,
) -> Result<ReceiveParameters, Problem> {
    let mut fields = Fields::<ReceiveRequest>::from_body(body, errors);
    if is_new {
        check_dead_letter_topic(&mut fields, &queue.default_dead_letter_topic());
    }
    let receipts = parse_receipts(&mut fields, "ack", queue);
    let body = fields.parse()?;
    Ok(ReceiveParameters {
        template: QueueTemplate {
            topics: body.topics.map(|topics| topics.0.into_iter().collect()),
            order: body.order.map(|order| order.0),
        },
        wait: body.timeout_ms.millis(),
        receive: Receive {
            max_messages: body.max_records.count() as usize,
            worker: body.worker.map(|name| name.0.into()),
            visibility: body.visibility_ms.millis(),
        },
        ack: body.ack.map(|_| receipts),
        format: MessageFormat::new(Some(body.key_format.0), Some(body.value_format.0))
            .with(body.protobuf_names.with_defaults(body.protobuf_defaults)),
        headers_format: body.headers_format.0,
    })
}

/// Checks that a new queue with the topics of the request can have this dead-letter topic.
fn check_dead_letter_topic(fields: &mut Fields<ReceiveRequest>, dead_letter_topic: &TopicName) {
    let topics = named_topics(fields);
    let has_topics = !topics.is_empty();
    if topics.iter().any(|it| it == dead_letter_topic.as_str()) {
        let message = format!(
            "must not have {dead_letter_topic}, where the dead letters of this queue are written by default"
        );
        fields.add_error("topics", message);
    }
    if has_topics && looks_internal(dead_letter_topic) {
        let message = format!(
            "cannot create this queue, because its dead letters would go to {dead_letter_topic}, {INTERNAL_NAME}: create it with PUT and another dead_letter_topic"
        );
        fields.add_error("topics", message);
    }
}

/// A response that is being written is counted in steps of this size.
const MAX_UNCOUNTED_BYTES: u64 = 64 * 1024;

async fn receive(request: &mut RequestContext) -> Result<Reply, Problem> {
    let RequestedQueue { name, known, .. } = RequestedQueue::of(request)?;
    let body = request.read_json().await?;
    let parameters = parse(body, &name, known.is_none(), request.query_errors())?;
    let receive = request
        .admit_call(WorkedQueue { name, known }, parameters)
        .await?;
    // Only here, so that a queue which is deleted afterwards is not created again.
    let creating = receive.arguments.find_or_create(&receive.to, request);
    let created = timeout_at(request.times().client_deadline, creating).await;
    created.map_err(|_| kafka_timeout())??;
    Ok(request.send(&mut request.call(), &receive).await?.into())
}

/// The queue of a receive request.
#[derive(Serialize, Deserialize)]
pub(super) struct WorkedQueue {
    name: QueueName,
    /// The queue as this node knows it when the request arrives.
    #[serde(skip)]
    known: Option<KnownQueue>,
}

impl Recipient for WorkedQueue {
    type Node = Services;
    /// `None` if the queue has been deleted meanwhile.
    type Target = Option<Queue>;

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let times = &call.times;
        let opened_by = Deadline::at(times.received_at + OPENING_TIME).min(times.work_deadline);
        let deadline = times.wait_deadline.max(opened_by);
        let located = tokio::select! {
            biased;
            () = node.ownership.wait_until_stopped() => return Err(sessions::Error::ShuttingDown.into()),
            located = node.queues.locate(&self.name, deadline, &call.routed) => located?,
        };
        Ok(match located {
            Some(located) => located.map(|running| Some(running.queue)),
            None => Located::Here(None),
        })
    }
}

impl ReceiveParameters {
    async fn find_or_create(
        &self,
        queue: &WorkedQueue,
        request: &RequestContext,
    ) -> Result<(), Problem> {
        let queues = &request.state().queues;
        let name = &queue.name;
        let template = &self.template;
        // The rules have allowed the request for this queue. Only a Kafka user needs another check.
        if let Some(known) = &queue.known
            && template.matches(&known.spec)
            && request.caller().kafka_user().is_none()
        {
            return Ok(());
        }
        // Checked here as well as at the creation, so that the audit log names the dead-letter topic.
        if let Some(topics) = &template.topics
            && queues.is_missing(name).await?
        {
            request.check_rights(&configure_rights(
                name,
                topics,
                &name.default_dead_letter_topic(),
            ))?;
        }
        let created = queues
            .find_or_create(
                name,
                template,
                request.caller(),
                request.times().work_deadline,
            )
            .await?;
        if let Some(revision) = created
            && let Some(known) = queues.lookup(name)
        {
            note_creation(request, name, revision, &known.spec);
        }
        Ok(())
    }

    /// Returns a response without messages, in which every acknowledgement has this outcome.
    fn empty_reply(&self, outcome: Outcome) -> Payload {
        let results = self
            .ack
            .as_ref()
            .map(|receipts| vec![outcome; receipts.len()]);
        let mut body = b"{\"messages\":[".to_vec();
        end_body(&mut body, results.as_deref());
        Payload::new(body).with_record_count(0)
    }
}

impl OwnerCall for ReceiveParameters {
    const NAME: &'static str = "queue/receive";
    const EFFECT: Effect = Effect::Poll;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Receive);

    type To = WorkedQueue;
    type Output = Payload;

    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Poll {
            wait: self.wait,
            join: CREATION_TIME,
        }
    }

    fn work(&self) -> Work {
        match self.ack.as_deref() {
            None | Some([]) => Work::New,
            Some(_) => Work::Continued,
        }
    }

    async fn resolve(
        &mut self,
        to: &mut WorkedQueue,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        if call.routed.is_forwarded() {
            Span::current().record("group", to.name.as_str());
            // First, so that the error for a missing right does not show the topics of the queue.
            call.caller()
                .check(&QueueAccess::Work.rights(&to.name, []))?;
            to.known = node.queues.lookup(&to.name);
        }
        if self.format.needs_schemas() && !node.kafka.has_schema_registry() {
            return Err(schema_registry_not_configured());
        }
        Ok(())
    }

    fn required_rights<'a>(&'a self, to: &'a WorkedQueue) -> RequiredRights<'a> {
        let known = to.known.iter().flat_map(|known| &known.spec.topics);
        let named = self.template.topics.iter().flatten();
        let topics: BTreeSet<&TopicName> = known.chain(named).collect();
        QueueAccess::Work.rights(&to.name, topics)
    }

    async fn run(&self, here: Here<'_, WorkedQueue>) -> Result<Self::Output, Problem> {
        let Some(queue) = here.target else {
            return Ok(self.empty_reply(Outcome::Expired));
        };
        let state = here.node;
        let call = here.call;
        let name = &here.to.name;
        let receiving = Receiving::begin(state, call, name, self.receive.worker.as_deref());
        let action = &Action::Acknowledge;
        let receipts = self.ack.as_deref();
        let finishing = receipts.map(|receipts| queue.begin_finish(receipts, action));
        let acknowledging = async {
            let receipts = receipts?;
            let deadline = call.times.step_deadline(RequestStep::AckBeforeReceive);
            let finished = timeout_at(deadline.instant(), finishing?).await;
            let outcomes = finished.ok().and_then(Result::ok);
            let outcomes = outcomes.unwrap_or_else(|| vec![Outcome::NotConfirmed; receipts.len()]);
            state.queues.metrics().count_finished(action, &outcomes);
            Some(outcomes)
        };
        let waiting = async {
            if let Some(limit) = call.routed.refusal {
                return Err(sluice_kafka::Error::LimitReached(limit).into());
            }
            let mut receive = self.receive.clone();
            let address = || call.client_address.map(|it| it.to_string().into());
            receive.worker = receive.worker.or_else(address);
            let wait_until = call.times.wait_deadline.instant();
            tokio::select! {
                received = state.queues.receive((name, queue), call.caller(), receive, wait_until) => received,
                () = state.ownership.wait_until_stopped() => Err(sluice_queues::Error::Closed.into()),
            }
        };
        // In this order, the acknowledgements and the next messages share one write to the delivery log.
        let (received, ack_results) = futures::join!(waiting, acknowledging);
        let replied = match received {
            Ok(response) => {
                write_reply(&here, self, receiving, response, ack_results.as_deref()).await
            }
            Err(error) => Err(error.into()),
        };
        replied.map_err(|problem| match ack_results {
            Some(results) => problem.with("ack_results", json!(results)),
            None => problem,
        })
    }

    fn without_recipient(&self, problem: Problem, call: &Call<'_>) -> Result<Payload, Problem> {
        match problem.code {
            Code::ShuttingDown if call.routed.is_forwarded() => Err(problem),
            Code::OwnerUnavailable | Code::ShuttingDown => {
                Ok(self.empty_reply(Outcome::NotConfirmed))
            }
            _ => Err(problem),
        }
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

fn end_body(body: &mut Vec<u8>, ack_results: Option<&[Outcome]>) {
    body.push(b']');
    if let Some(results) = ack_results {
        body.extend_from_slice(b",\"ack_results\":");
        let _ = serde_json::to_writer(&mut *body, results);
    }
    body.push(b'}');
}

/// Waits until the share has room for so many bytes.
async fn wait_for_memory(share: &WaitingShare, bytes: u64) {
    // The callers of `hold` pass one by one, and each must first be woken on its thread. On a busy
    // node, receives would pile up there although memory is free.
    if share.try_hold(bytes).is_none() {
        drop(share.hold(bytes).await);
    }
}

async fn write_reply(
    here: &Here<'_, WorkedQueue>,
    parameters: &ReceiveParameters,
    receiving: Receiving<'_>,
    mut response: QueueResponse,
    ack_results: Option<&[Outcome]>,
) -> Result<Payload, Problem> {
    let state = here.node;
    let deadline = here.call.deadline();
    let mut body = b"{\"messages\":[".to_vec();
    let principal = here.call.caller().sharing_principal();
    let share = state.response_budget.of(principal);
    let waiting_share = state.response_budget.waiting_share(principal);
    // Responses that nobody reads count in this share, so that the next ones wait for them.
    let first_bytes = response.received.messages().first().map(|it| it.size());
    if let Some(bytes) = first_bytes {
        let waited = timeout_at(deadline.instant(), wait_for_memory(&waiting_share, bytes)).await;
        waited.map_err(|_| Problem::from(Limit::InflightResponseBytes))?;
    }
    let mut held = StreamedResponse::from(waiting_share.hold_now(0));
    let mut count = 0;
    let trace = TraceSpan::current();
    let rights = schema_rights(here.call.caller(), &state.kafka);
    let encoder = state.record_encoder.for_reader(rights);
    for (index, message) in response.received.messages().iter().enumerate() {
        // The messages were chosen by their bytes, and their JSON can have many times as many.
        let start = body.len();
        let max_bytes = share.max_response_bytes().min(here.call.max_response_bytes);
        if index > 0 && start as u64 > max_bytes.get() {
            break;
        }
        let separator = if index == 0 { "" } else { "," };
        let receipt = message.receipt.to_text(&here.to.name);
        // Writing to a vector cannot fail.
        let _ = write!(body, "{separator}{{\"receipt\":\"{receipt}\",");
        let record = RecordRef {
            topic: message.topic.as_str(),
            partition: message.partition.get(),
            offset: message.offset,
            timestamp: message.timestamp,
            key: message.key.as_deref(),
            value: message.value.as_deref(),
            headers: &message.headers,
        };
        let headers = message.headers.iter();
        trace.link_record(headers.map(|it| (it.name, it.value)));
        let format = (parameters.format, parameters.headers_format);
        // Only the first message waits for memory, because the response holds none yet.
        let writing = encoder.write_members(
            &mut body,
            record,
            format,
            &waiting_share,
            index == 0,
            deadline,
        );
        let written = timeout_at(deadline.instant(), writing).await;
        let written = written.map_err(|_| Problem::from(Limit::Conversions));
        match written.and_then(|it| Ok(it.map_err(sluice_kafka::Error::from)?)) {
            Ok(true) => {}
            Err(problem) if index == 0 => {
                response.received.defer_first();
                return Err(problem);
            }
            Ok(false) | Err(_) => {
                body.truncate(start);
                break;
            }
        }
        if let Some(replay) = &message.replay {
            let _ = write!(body, ",\"replay\":\"{replay}\"");
        }
        let _ = write!(body, ",\"delivery_count\":{}}}", message.delivery_count);
        if body.len() as u64 > held.bytes() + MAX_UNCOUNTED_BYTES {
            held.hold(body.len() as u64);
        }
        count += 1;
    }
    if response.received.check_owner().await.is_err() {
        return Ok(parameters.empty_reply(Outcome::NotConfirmed));
    }
    receiving.end(count);
    end_body(&mut body, ack_results);
    held.hold(body.len() as u64);
    response.complete(count, held.finish());
    Ok(Payload {
        ack: Some(Box::new(response)),
        ..Payload::new(body).with_record_count(count)
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use sluice_runtime::ResponseBudget;

    use super::wait_for_memory;

    #[test]
    fn a_response_waits_for_memory_but_not_for_the_thread_of_another() {
        let budget = ResponseBudget::new(1 << 20);
        let share = budget.waiting_share(None);
        let all = share.hold_now(1 << 20);
        let mut earlier = Box::pin(wait_for_memory(&share, 100));
        assert!(earlier.as_mut().now_or_never().is_none());
        drop(all);
        assert!(wait_for_memory(&share, 100).now_or_never().is_some());
        assert!(earlier.now_or_never().is_some());
    }
}
