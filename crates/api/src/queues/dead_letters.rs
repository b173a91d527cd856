//! Lists and counts the dead letters of a queue, and redrives or discards them.

use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::{
    DeadLetterPage, DeadLetterQuery, DeadLetterReasons, DeadLetterSelection, DiscardResult,
    ListedDeadLetter, RedriveResult,
};
use sluice_cluster::queues::QueueAccess;
use sluice_queues::{BulkRequest, DeadLetterAction, PageRequest, Selector, TakenDeadLetters};

use super::command::{Managers, ToQueue, WorkersOrManagers, bulk_effect, run_authorized};
use super::selector::{
    caller_schemas, check_scope, check_selector, cursor, deed_with, for_audit, key_base64,
    page_request, take_selector,
};
use super::{INSPECT_ERRORS, MANAGE_ERRORS, RequestedQueue};
use crate::prelude::*;
use sluice_queues::{ReasonCounts, ResultPage};

struct Search {
    queue: RequestedQueue,
    selector: Selector,
    page: PageRequest,
}

impl Input for Search {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::for_worker_or_manager(request)?;
        let (query, errors) = request.query();
        let mut fields = Fields::<DeadLetterQuery>::from_query(query, errors);
        check_selector(&mut fields);
        let query = fields.parse()?;
        Ok(Self {
            queue,
            selector: take_selector!(query),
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
    /// `next` is not `null`. Records that others have written there are left out, and so are the dead
    /// letters of former topics that you may not describe.
    LIST: GET "/api/queues/{queue}/dead-letters" => serve_here(list),
    call: ListDeadLetters,
    audit: InspectQueue,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS, &[SchemaRegistryUnavailable]],
    query: DeadLetterQuery,
    openapi: {
        operation_id = "listDeadLetters",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "A page of dead letters", body = DeadLetterPage)),
    }
}

async fn list(request: &RequestContext, search: Search) -> Result<Reply, Problem> {
    let command = ListDeadLetters {
        selector: search.selector,
        page: search.page,
    };
    let queue = &search.queue;
    let mut page = queue.at_owner(request, command).await?;
    queue
        .retain_visible(request, &mut page.items, |it| &it.origin.at.topic)
        .await?;
    let dead_letters = page.items.into_iter().map(|found| ListedDeadLetter {
        partition: ApiPartition(found.position.at.partition),
        offset: ApiOffset(found.position.offset),
        dead_at: found.dead_at,
        reason: found.reason,
        cause: found.cause,
        key_base64: key_base64(found.key.as_ref()),
        key: found.key.map(|key| key.text),
        timestamp: found.timestamp,
        delivery_count: found.delivery_count,
        origin: found.origin.into(),
    });
    Reply::json(&DeadLetterPage {
        dead_letters: dead_letters.collect(),
        complete: page.is_complete,
        lost: page.omissions.lost,
        unwritten: page.omissions.unwritten,
        undecodable_keys: page.omissions.undecodable_keys,
        next: page.next.map(|cursor| cursor.to_string()),
        searched: page.searched,
    })
}

operation! {
    /// Counts the dead letters that are not redriven or discarded, by the kind of their reason.
    ///
    /// Each request searches a limited part of the dead-letter topic. While `next` is not `null`,
    /// continue there, and add up the counts.
    REASONS: GET "/api/queues/{queue}/dead-letters/reasons" => serve_here(count),
    call: CountDeadLetters,
    audit: InspectQueue,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS, &[SchemaRegistryUnavailable]],
    query: DeadLetterQuery,
    openapi: {
        operation_id = "countDeadLetters",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The counts", body = DeadLetterReasons)),
    }
}

async fn count(request: &RequestContext, search: Search) -> Result<Reply, Problem> {
    let command = CountDeadLetters {
        selector: search.selector,
        page: search.page,
    };
    let counts = search.queue.at_owner(request, command).await?;
    Reply::json(&DeadLetterReasons {
        reasons: counts.reasons.items,
        other: counts.other,
        last_at: counts.last_at,
        complete: counts.reasons.is_complete,
        lost: counts.reasons.omissions.lost,
        unwritten: counts.reasons.omissions.unwritten,
        undecodable_keys: counts.reasons.omissions.undecodable_keys,
        next: counts.reasons.next.map(|cursor| cursor.to_string()),
        searched: counts.reasons.searched,
    })
}

struct Selected {
    queue: RequestedQueue,
    bulk: BulkRequest,
}

impl Input for Selected {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::with_access(request, QueueAccess::Manage)?;
        let body = request.read_json().await?;
        let mut fields = Fields::<DeadLetterSelection>::from_body(body, request.query_errors());
        check_selector(&mut fields);
        let body = fields.parse()?;
        let mut selector = take_selector!(body);
        check_scope(&selector, body.all)?;
        selector.dead_before = body.dead_before.map(|time| time.0);
        let bulk = BulkRequest {
            selector,
            after: cursor(body.after),
            is_preview: body.dry_run,
            bound: None,
        };
        Ok(Self { queue, bulk })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.queue.rights_with([])
    }
}

async fn take(
    request: &RequestContext,
    Selected { queue, bulk }: Selected,
    action: DeadLetterAction,
) -> Result<TakenDeadLetters, Problem> {
    let is_preview = bulk.is_preview;
    let selector = bulk.selector.clone();
    request.note_selection(|| for_audit(&bulk.selector, is_preview));
    let command = TakeDeadLetters {
        request: bulk,
        action,
    };
    let taken = queue.at_owner(request, command).await?;
    if !is_preview {
        note_taken(request, &queue, action, taken.count, &selector);
    }
    Ok(taken)
}

fn note_taken(
    request: &RequestContext,
    queue: &RequestedQueue,
    action: DeadLetterAction,
    count: u64,
    selector: &Selector,
) {
    if count == 0 {
        return;
    }
    let (kind, verb) = match action {
        DeadLetterAction::Redrive => (EventKind::DeadLettersRedriven, "redriven"),
        DeadLetterAction::Discard => (EventKind::DeadLettersDiscarded, "discarded"),
    };
    let action = format!("{verb} {count} of its dead letters");
    queue.note_event(request, kind, deed_with(&action, selector));
}

operation! {
    /// Delivers the selected dead letters again.
    ///
    /// It takes the dead letters of this queue that exist now and were not redriven or discarded before. Only
    /// this queue delivers them: nothing is written to its topics. Their `delivery_count` begins at 1 again.
    REDRIVE: POST "/api/queues/{queue}/redrive" => serve_here(redrive),
    call: TakeDeadLetters,
    audit: RedriveQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "redriveQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = DeadLetterSelection,
        responses((status = 200, description = "What the request has done", body = RedriveResult)),
    }
}

async fn redrive(request: &RequestContext, input: Selected) -> Result<Reply, Problem> {
    let taken = take(request, input, DeadLetterAction::Redrive).await?;
    Reply::json(&RedriveResult {
        redriven: taken.count,
        complete: taken.is_complete,
        lost: taken.omissions.lost,
        unwritten: taken.omissions.unwritten,
        undecodable_keys: taken.omissions.undecodable_keys,
        next: taken.next.map(|cursor| cursor.to_string()),
    })
}

operation! {
    /// Discards the selected dead letters.
    ///
    /// They are no longer counted, and no redrive takes them. Their records stay in the dead-letter
    /// topic. To discard all of them, send `{"all": true}`.
    DISCARD: POST "/api/queues/{queue}/discard" => serve_here(discard),
    call: TakeDeadLetters,
    audit: DiscardDeadLetter,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "discardDeadLetter",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = DeadLetterSelection,
        responses((status = 200, description = "What the request has done", body = DiscardResult)),
    }
}

async fn discard(request: &RequestContext, input: Selected) -> Result<Reply, Problem> {
    let taken = take(request, input, DeadLetterAction::Discard).await?;
    Reply::json(&DiscardResult {
        discarded: taken.count,
        complete: taken.is_complete,
        lost: taken.omissions.lost,
        unwritten: taken.omissions.unwritten,
        undecodable_keys: taken.omissions.undecodable_keys,
        next: taken.next.map(|cursor| cursor.to_string()),
    })
}

/// The command to list a page of open dead letters.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListDeadLetters {
    selector: Selector,
    page: PageRequest,
}

impl OwnerCall for ListDeadLetters {
    const NAME: &'static str = "queue/dead-letters";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<WorkersOrManagers>;
    type Output = ResultPage<sluice_queues::DeadLetter>;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self { mut selector, page } = self.clone();
        selector.schemas = caller_schemas(&here);
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            queue.list_dead_letters(&selector, &page, end).await
        })
        .await
    }
}

/// The command to count open dead letters by reason.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CountDeadLetters {
    selector: Selector,
    page: PageRequest,
}

impl OwnerCall for CountDeadLetters {
    const NAME: &'static str = "queue/count-dead-letters";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<WorkersOrManagers>;
    type Output = ReasonCounts;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self { mut selector, page } = self.clone();
        selector.schemas = caller_schemas(&here);
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            queue.count_dead_letters(&selector, &page, end).await
        })
        .await
    }
}

/// The command to redrive or discard the selected dead letters.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TakeDeadLetters {
    request: BulkRequest,
    action: DeadLetterAction,
}

impl OwnerCall for TakeDeadLetters {
    const NAME: &'static str = "queue/take-dead-letters";
    const EFFECT: Effect = Effect::WriteOnce;

    type To = ToQueue<Managers>;
    type Output = TakenDeadLetters;

    fn effect(&self) -> Effect {
        bulk_effect(&self.request)
    }

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self {
            mut request,
            action,
        } = self.clone();
        request.selector.schemas = caller_schemas(&here);
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            queue.take_dead_letters(&request, action, end).await
        })
        .await
    }
}
