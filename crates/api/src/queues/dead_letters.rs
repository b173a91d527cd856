//! Lists the dead letters of a queue, redrives them, or discards one.

use sluice_cluster::operations::{self as commands, ListDeadLetters, TakeDeadLetter};
use sluice_cluster::queues::{self, QueueAccess};
use sluice_queues::{DeadLetterAction, Redriven};

use super::{AnyQueue, ApiQueueName, MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;

const MAX_LISTED: usize = 20;

operation! {
    /// Lists the last 20 dead letters in each partition, without those that are redriven or discarded.
    ///
    /// It returns their positions. Their records are in the topic for dead letters. Records that others
    /// have written there are left out. At most the last 10,000 offsets of a partition are searched.
    LIST: GET "/api/queues/{queue}/dead-letters" => serve_here(list),
    access: Admin(Read),
    errors: &[KAFKA_ERRORS, &[QueueNotFound, DeliveryLogUnusable, OwnerUnavailable, NoQuorum]],
    openapi: {
        operation_id = "listDeadLetters",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        responses((status = 200, description = "The positions", body = DeadLetterList)),
    }
}

/// The last dead letters of a queue.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"dead_letters": [{"partition": 0, "offset": 17}], "complete": true}))]
struct DeadLetterList {
    dead_letters: Vec<ListedDeadLetter>,
    /// False if the queue may have more dead letters than these, even if the list is empty.
    complete: bool,
}

/// The position of a dead letter in the topic for dead letters.
#[derive(Serialize, ToSchema)]
struct ListedDeadLetter {
    partition: ApiPartition,
    offset: ApiOffset,
}

async fn list(request: &RequestContext, AnyQueue(name): AnyQueue) -> Result<Reply, Problem> {
    let (state, operations) = (request.state(), request.state().operations());
    let known = state
        .queues
        .lookup_latest(&name)
        .await?
        .ok_or(queues::Error::NotFound)?;
    let last = operations
        .at_owner(request.call(), (&name, &known), ListDeadLetters(MAX_LISTED))
        .await?;
    let dead_letters = last
        .positions
        .into_iter()
        .map(|(partition, offset)| ListedDeadLetter {
            partition: ApiPartition(partition),
            offset: ApiOffset(offset),
        });
    Reply::json(&DeadLetterList {
        dead_letters: dead_letters.collect(),
        complete: last.is_complete,
    })
}

operation! {
    /// Delivers the dead letters of the queue again, or one of them.
    ///
    /// It takes the dead letters of this queue that exist now and were not redriven or discarded before. Only
    /// this queue delivers them: nothing is written to its topics. Their `delivery_count` begins at 1 again.
    REDRIVE: POST "/api/queues/{queue}/redrive" => serve_here(redrive),
    effect: WriteOnce,
    audit: RedriveQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[DeadLetterNotFound, TooManyUnacknowledged]],
    openapi: {
        operation_id = "redriveQueue",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        request_body = Option<RedriveRequest>,
        responses((status = 200, description = "What the request has done", body = RedriveResponse)),
    }
}

/// The dead letter to deliver again. Without both fields, all of them.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"partition": 0, "offset": 17}))]
struct RedriveRequest {
    /// Its partition in the topic for dead letters. Needs `offset`.
    partition: Option<ApiPartition>,
    /// Its offset in the topic for dead letters. Needs `partition`.
    offset: Option<ApiOffset>,
}

/// What a redrive has done.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"redriven": 12, "complete": true}))]
#[schema(as = RedriveResult)]
struct RedriveResponse {
    /// How many dead letters this request has given back to the queue.
    redriven: u64,
    /// False if dead letters are left. Then send the request again.
    complete: bool,
}

struct Redrive(RequestedQueue, Option<(Partition, Offset)>);

impl Input for Redrive {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_json().await?;
        let mut fields = Fields::<RedriveRequest>::from_body(body, request.query_errors());
        fields.require_together("partition", "offset");
        let RedriveRequest { partition, offset } = fields.parse()?;
        let dead_letter = partition.map(|it| it.0).zip(offset.map(|it| it.0));
        Ok(Self(queue, dead_letter))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn redrive(request: &RequestContext, input: Redrive) -> Result<Reply, Problem> {
    let Redrive(queue, dead_letter) = input;
    let redriven = match dead_letter {
        None => queue.at_owner(request, |_| commands::Redrive).await?,
        Some(dead_letter) => Redriven {
            messages: take_dead_letter(request, &queue, dead_letter, DeadLetterAction::Redrive)
                .await?,
            is_complete: true,
        },
    };
    Reply::json(&RedriveResponse {
        redriven: redriven.messages,
        complete: redriven.is_complete,
    })
}

operation! {
    /// Discards one dead letter.
    ///
    /// It is no longer counted, and no redrive takes it. Its record stays in the topic for dead letters.
    DISCARD: POST "/api/queues/{queue}/discard" => serve_here(discard),
    effect: WriteOnce,
    audit: DiscardDeadLetter,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[DeadLetterNotFound, TooManyUnacknowledged]],
    openapi: {
        operation_id = "discardDeadLetter",
        params(("queue" = inline(ApiQueueName), Path, description = "The queue")),
        request_body = DiscardRequest,
        responses((status = 200, description = "What the request has done", body = DiscardResponse)),
    }
}

/// The position of a dead letter in the topic for dead letters.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"partition": 0, "offset": 17}))]
struct DiscardRequest {
    /// Its partition in the topic for dead letters.
    partition: ApiPartition,
    /// Its offset in the topic for dead letters.
    offset: ApiOffset,
}

/// What a discard has done.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"discarded": 1}))]
#[schema(as = DiscardResult)]
struct DiscardResponse {
    /// 1, or 0 if the dead letter was redriven or discarded before.
    discarded: u64,
}

struct Discard(RequestedQueue, (Partition, Offset));

impl Input for Discard {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_required_json().await?;
        let dead_letter =
            Fields::<DiscardRequest>::from_body(body, request.query_errors()).parse()?;
        Ok(Self(queue, (dead_letter.partition.0, dead_letter.offset.0)))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn discard(request: &RequestContext, input: Discard) -> Result<Reply, Problem> {
    let discarded = take_dead_letter(request, &input.0, input.1, DeadLetterAction::Discard).await?;
    Reply::json(&DiscardResponse { discarded })
}

/// Returns 1, or 0 if the dead letter was redriven or discarded before.
async fn take_dead_letter(
    request: &RequestContext,
    queue: &RequestedQueue,
    dead_letter: (Partition, Offset),
    action: DeadLetterAction,
) -> Result<u64, Problem> {
    request.note_dead_letter(dead_letter);
    let taking = queue.at_owner(request, |spec| {
        let (topic, (partition, offset)) = (spec.dead_letter_topic.clone(), dead_letter);
        TakeDeadLetter(TopicPartition { topic, partition }, offset, action)
    });
    Ok(taking.await?.into())
}
