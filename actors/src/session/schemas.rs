//! Fetches the schemas of a session's records in the background, while the records wait.

use std::time::Duration;

use sluice_formats::{KnownSchemas, ReadSchema, SchemaError, SchemaId};
use sluice_kafka::Error;
use sluice_runtime::Deadline;
use tokio::time::Instant;

use super::setup::Setup;
use crate::PollRequest;

/// How long the session waits after a failed request to the schema registry.
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) type FetchedSchema = Result<ReadSchema, SchemaError>;

/// The schemas of a session, and the state of its requests for them.
pub(super) struct Schemas {
    known: KnownSchemas,
    /// Whether the next record waits for its schema, and the response has no record before it.
    is_awaited: bool,
    is_fetching: bool,
    last_failure: Option<Failure>,
}

/// A failed request to the schema registry.
struct Failure {
    reason: String,
    at: Instant,
}

impl Schemas {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            known: KnownSchemas::new(setup.env.kafka.has_schema_registry()),
            is_awaited: false,
            is_fetching: false,
            last_failure: None,
        }
    }

    pub(super) fn known(&self) -> &KnownSchemas {
        &self.known
    }

    /// Lets the node's cache drop the schemas that the last records have used.
    pub(super) fn release(&mut self) {
        self.known.release();
    }

    pub(super) fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }

    /// Returns whether the current poll can get no record without a schema.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns whether a request is running that may bring the awaited schema.
    pub(super) fn may_arrive(&self) -> bool {
        self.is_awaited && self.is_fetching
    }

    /// Returns whether a schema is awaited from a schema registry that fails.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_awaited && self.last_failure.is_some()
    }

    /// Returns the request for a schema, unless one is running or has just failed. Pass its result to
    /// [`store`](Self::store).
    pub(super) fn fetch(
        &mut self,
        setup: &Setup,
        id: SchemaId,
        poll: &PollRequest,
    ) -> Option<impl Future<Output = FetchedSchema> + use<>> {
        let is_recent = |failure: &Failure| failure.at.elapsed() < RETRY_DELAY;
        if self.is_fetching || self.last_failure.as_ref().is_some_and(is_recent) {
            return None;
        }
        let Some(registry) = &setup.env.kafka.schemas else {
            self.note_failure("none is configured on this node".to_owned());
            return None;
        };
        self.is_fetching = true;
        let registry = registry.of(poll.principal.as_ref());
        let rights = poll.schema_rights.clone();
        Some(async move {
            // The client of the schema registry has its own timeouts, which end the request
            // earlier.
            let deadline = Deadline::after(registry.max_duration() * 2);
            registry.for_reader(id, &rights, deadline).await
        })
    }

    pub(super) fn store(&mut self, setup: &Setup, id: SchemaId, fetched: FetchedSchema) {
        self.is_fetching = false;
        let has_failed_before = self.last_failure.take().is_some();
        if let Err(reason) = setup.span.in_scope(|| self.known.store(id, fetched)) {
            if !has_failed_before {
                tracing::warn!(parent: &setup.span, reason, "schema registry is unavailable");
            }
            self.note_failure(reason);
        }
    }

    /// Returns the error of a poll whose next record still has no schema when its time is over.
    pub(super) fn error(&self) -> Error {
        let reason = match &self.last_failure {
            Some(failure) => &failure.reason,
            None => "it did not respond in time",
        };
        Error::SchemaRegistryUnavailable(reason.to_owned())
    }

    fn note_failure(&mut self, reason: String) {
        let at = Instant::now();
        self.last_failure = Some(Failure { reason, at });
    }
}
