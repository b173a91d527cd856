//! Lists and counts the dead letters of a queue, and redrives or discards them.

use sluice_cluster::operations::{
    CountDeadLetters, ListDeadLetters, TakeDeadLetter, TakeDeadLetters,
};
use sluice_cluster::queues::QueueAccess;
use sluice_monitor::EventKind;
use sluice_queues::{Action, DeadLetterAction, DeadLetterFilter, PageRequest, TakenDeadLetters};

use super::search::{After, Key, RecordPosition, Searched, page_request};
use super::time::{FromTime, UntilTime, check_range};
use super::{ApiQueueName, INSPECT_ERRORS, MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;

type Reason = Text<{ Action::MAX_REASON_LENGTH }>;

const FILTER_FIELDS: [&str; 4] = ["reason", "key", "from", "until"];

fn filter(
    reason: Option<Reason>,
    key: Option<Key>,
    from: Option<FromTime>,
    until: Option<UntilTime>,
) -> DeadLetterFilter {
    DeadLetterFilter {
        reason: reason.map(|reason| reason.0),
        key: key.map(|key| key.0),
        from: from.and_then(|from| from.0),
        until: until.and_then(|until| until.0),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct DeadLetterQuery {
    /// Only dead letters with exactly this reason
    reason: Option<Reason>,
    /// Only those with this key
    key: Option<Key>,
    /// Only those written at or after this time, such as `2026-01-31T12:00:00Z` or milliseconds since
    /// 1970-01-01 UTC
    from: Option<FromTime>,
    /// Only those written before this time
    until: Option<UntilTime>,
    /// The most entries in the response: {min} to {max}, by default {default}
    #[schema(default = 50)]
    limit: Limit<100>,
    /// The `next` of the previous response
    after: Option<After>,
}

struct Search {
    queue: RequestedQueue,
    filter: DeadLetterFilter,
    page: PageRequest,
}

impl Input for Search {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::for_worker_or_manager(request)?;
        let (query, errors) = request.query();
        let mut fields = Fields::<DeadLetterQuery>::from_query(query, errors);
        check_range(&mut fields);
        let query = fields.parse()?;
        Ok(Self {
            queue,
            filter: filter(query.reason, query.key, query.from, query.until),
            page: page_request(query.limit, query.after),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

operation! {
    /// Lists the dead letters that are not redriven or discarded, in each partition the newest first.
    ///
    /// Each request searches a limited part of the dead-letter topic, so a page can be empty although
    /// `next` is not `null`. Records that others have written there are left out.
    LIST: GET "/api/queues/{queue}/dead-letters" => serve_here(list),
    effect: Read,
    audit: InspectQueue,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS],
    query: DeadLetterQuery,
    openapi: {
        operation_id = "listDeadLetters",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "A page of dead letters", body = DeadLetterPage)),
    }
}

/// A page of dead letters.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"dead_letters": [{"partition": 0, "offset": 5, "dead_at": 1769860900000i64, "reason": "card declined", "cause": "rejected", "key": "4711", "delivery_count": 1, "origin": {"topic": "orders", "partition": 0, "offset": 17}}], "next": null, "searched": {"records": 500, "back_to": 1769000000000i64}}))]
struct DeadLetterPage {
    dead_letters: Vec<ListedDeadLetter>,
    /// Send it as `after` to continue; `null` if the search is complete.
    #[schema(required)]
    next: Option<String>,
    searched: Searched,
}

/// A dead letter, with its position in the dead-letter topic.
#[derive(Serialize, ToSchema)]
struct ListedDeadLetter {
    partition: ApiPartition,
    offset: ApiOffset,
    /// When it was written, in milliseconds since 1970-01-01 UTC.
    dead_at: i64,
    /// The last reason that was given for the message, or else `cause`.
    reason: String,
    /// `rejected` or `max_deliveries`.
    cause: String,
    /// The key as text, shortened to 100 characters; `null` if it has none.
    #[schema(required)]
    key: Option<String>,
    delivery_count: u16,
    origin: RecordPosition,
}

async fn list(request: &RequestContext, search: Search) -> Result<Reply, Problem> {
    let command = ListDeadLetters {
        filter: search.filter,
        page: search.page,
    };
    let page = search.queue.at_owner(request, |_| command).await?;
    let dead_letters = page.items.into_iter().map(|it| ListedDeadLetter {
        partition: ApiPartition(it.position.at.partition),
        offset: ApiOffset(it.position.offset),
        dead_at: it.dead_at,
        reason: it.reason,
        cause: it.cause,
        key: it.key,
        delivery_count: it.delivery_count,
        origin: it.origin.into(),
    });
    Reply::json(&DeadLetterPage {
        dead_letters: dead_letters.collect(),
        next: page.next.map(|cursor| cursor.to_string()),
        searched: page.searched.into(),
    })
}

operation! {
    /// Counts the dead letters that are not redriven or discarded, by reason.
    ///
    /// Each request searches a limited part of the dead-letter topic. While `next` is not `null`,
    /// continue there, and add up the counts.
    REASONS: GET "/api/queues/{queue}/dead-letters/reasons" => serve_here(count),
    effect: Read,
    audit: InspectQueue,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS],
    query: DeadLetterQuery,
    openapi: {
        operation_id = "countDeadLetters",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The counts", body = DeadLetterReasons)),
    }
}

/// The number of dead letters with each reason.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"reasons": [{"reason": "card declined", "count": 300, "first_at": 1769860800000i64, "last_at": 1769860900000i64}], "other": 0, "next": null, "searched": {"records": 300, "back_to": 1769860800000i64}}))]
struct DeadLetterReasons {
    /// The most frequent first.
    reasons: Vec<ReasonCount>,
    /// How many dead letters have reasons beyond `limit`.
    other: u64,
    /// Send it as `after` to continue; `null` if the search is complete.
    #[schema(required)]
    next: Option<String>,
    searched: Searched,
}

/// The dead letters with one reason. Times are milliseconds since 1970-01-01 UTC.
#[derive(Serialize, ToSchema)]
struct ReasonCount {
    reason: String,
    count: u64,
    /// When the oldest was written.
    first_at: i64,
    /// When the newest was written.
    last_at: i64,
}

async fn count(request: &RequestContext, search: Search) -> Result<Reply, Problem> {
    let command = CountDeadLetters {
        filter: search.filter,
        page: search.page,
    };
    let counts = search.queue.at_owner(request, |_| command).await?;
    let reasons = counts.reasons.items.into_iter().map(|it| ReasonCount {
        reason: it.reason,
        count: it.count,
        first_at: it.first_at,
        last_at: it.last_at,
    });
    Reply::json(&DeadLetterReasons {
        reasons: reasons.collect(),
        other: counts.other,
        next: counts.reasons.next.map(|cursor| cursor.to_string()),
        searched: counts.reasons.searched.into(),
    })
}

/// One dead letter by its position, or those that match all of the other fields.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"reason": "card declined"}))]
struct DeadLetterSelection {
    /// The partition of one dead letter in the dead-letter topic. Needs `offset`.
    partition: Option<ApiPartition>,
    /// Its offset in the dead-letter topic. Needs `partition`.
    offset: Option<ApiOffset>,
    /// Only dead letters with exactly this reason.
    reason: Option<Reason>,
    /// Only those with this key.
    key: Option<Key>,
    /// Only those written at or after this time: `earliest`, or a time such as `2026-01-31T12:00:00Z` or
    /// milliseconds since 1970-01-01 UTC.
    from: Option<FromTime>,
    /// Only those written before this time.
    until: Option<UntilTime>,
    /// The `next` of the previous response.
    after: Option<After>,
}

struct Selected {
    queue: RequestedQueue,
    selection: DeadLetterSelection,
    /// Whether the request has a position or a filter.
    is_explicit: bool,
}

impl Input for Selected {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_json().await?;
        let mut fields = Fields::<DeadLetterSelection>::from_body(body, request.query_errors());
        fields.require_together("partition", "offset");
        check_range(&mut fields);
        let has_position = fields.has("offset");
        for name in FILTER_FIELDS.into_iter().chain(["after"]) {
            if has_position && fields.has(name) {
                fields.add_error(name, "cannot be used together with a position");
            }
        }
        Ok(Self {
            queue,
            is_explicit: has_position || FILTER_FIELDS.iter().any(|name| fields.has(name)),
            selection: fields.parse()?,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

async fn take(
    request: &RequestContext,
    Selected {
        queue, selection, ..
    }: Selected,
    action: DeadLetterAction,
) -> Result<TakenDeadLetters, Problem> {
    if let Some((ApiPartition(partition), ApiOffset(offset))) =
        selection.partition.zip(selection.offset)
    {
        request.note_selection(|| json!({"partition": partition, "offset": offset}));
        let taking = queue.at_owner(request, |spec| {
            let topic = spec.dead_letter_topic.clone();
            TakeDeadLetter(TopicPartition { topic, partition }, offset, action)
        });
        let count = taking.await?.into();
        note_taken(request, &queue, action, count);
        return Ok(TakenDeadLetters { count, next: None });
    }
    let filter = filter(
        selection.reason,
        selection.key,
        selection.from,
        selection.until,
    );
    request.note_selection(|| {
        json!({
            "from": filter.from, "until": filter.until,
            "by_key": filter.key.is_some(), "by_reason": filter.reason.is_some(),
        })
    });
    let command = TakeDeadLetters {
        filter,
        action,
        after: selection.after.map(|after| after.0),
    };
    let taken = queue.at_owner(request, |_| command).await?;
    note_taken(request, &queue, action, taken.count);
    Ok(taken)
}

fn note_taken(
    request: &RequestContext,
    queue: &RequestedQueue,
    action: DeadLetterAction,
    count: u64,
) {
    if count == 0 {
        return;
    }
    let (kind, verb) = match action {
        DeadLetterAction::Redrive => (EventKind::DeadLettersRedriven, "redriven"),
        DeadLetterAction::Discard => (EventKind::DeadLettersDiscarded, "discarded"),
    };
    queue.note_event(request, kind, &format!("{verb} {count} of them"));
}

operation! {
    /// Delivers dead letters again: all, one, or those with a reason, a key or a time.
    ///
    /// It takes the dead letters of this queue that exist now and were not redriven or discarded before. Only
    /// this queue delivers them: nothing is written to its topics. Their `delivery_count` begins at 1 again.
    REDRIVE: POST "/api/queues/{queue}/redrive" => serve_here(redrive),
    effect: WriteOnce,
    audit: RedriveQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[DeadLetterNotFound, TooManyUnacknowledged]],
    openapi: {
        operation_id = "redriveQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = Option<DeadLetterSelection>,
        responses((status = 200, description = "What the request has done", body = RedriveResult)),
    }
}

/// What a redrive has done.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"redriven": 12, "complete": true, "next": null}))]
struct RedriveResult {
    /// How many dead letters this request has given back to the queue.
    redriven: u64,
    /// False if dead letters are left. Then send the request again, with `next` as `after`.
    complete: bool,
    /// `null` if it is complete.
    #[schema(required)]
    next: Option<String>,
}

async fn redrive(request: &RequestContext, input: Selected) -> Result<Reply, Problem> {
    let taken = take(request, input, DeadLetterAction::Redrive).await?;
    Reply::json(&RedriveResult {
        redriven: taken.count,
        complete: taken.next.is_none(),
        next: taken.next.map(|cursor| cursor.to_string()),
    })
}

operation! {
    /// Discards dead letters: one, or those with a reason, a key or a time.
    ///
    /// They are no longer counted, and no redrive takes them. Their records stay in the dead-letter
    /// topic. To discard all of them, send `{"from": "earliest"}`.
    DISCARD: POST "/api/queues/{queue}/discard" => serve_here(discard),
    effect: WriteOnce,
    audit: DiscardDeadLetter,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[DeadLetterNotFound, TooManyUnacknowledged]],
    openapi: {
        operation_id = "discardDeadLetter",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = DeadLetterSelection,
        responses((status = 200, description = "What the request has done", body = DiscardResult)),
    }
}

/// What a discard has done.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"discarded": 1, "complete": true, "next": null}))]
struct DiscardResult {
    /// How many dead letters this request has discarded.
    discarded: u64,
    /// False if dead letters are left. Then send the request again, with `next` as `after`.
    complete: bool,
    /// `null` if it is complete.
    #[schema(required)]
    next: Option<String>,
}

async fn discard(request: &RequestContext, input: Selected) -> Result<Reply, Problem> {
    if !input.is_explicit {
        return Err(invalid_field(
            "reason",
            "is required, or else key, from, until, or partition with offset: from can be earliest, to discard all dead letters",
        ));
    }
    let taken = take(request, input, DeadLetterAction::Discard).await?;
    Reply::json(&DiscardResult {
        discarded: taken.count,
        complete: taken.next.is_none(),
        next: taken.next.map(|cursor| cursor.to_string()),
    })
}
