//! Caches the schemas of the schema registry.

mod registration;
mod visibility;

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use moka::future::{Cache, CacheBuilder};
use parking_lot::Mutex;
use sluice_runtime::{Deadline, Permit, Permits};
use sluice_types::{Format, PrincipalName, TopicName};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::cache::SchemaCache;
use super::client::SchemaRegistryClient;
use super::config::{SchemaRegistryConfig, SchemaTopics};
use super::documents::{SchemaDefinition, SchemaDocument, SchemaQuery};
use super::metrics::SchemaRegistryMetrics;
use super::references::{context_of, fetch_references};
use super::sharing::{Callers, SharedTasks};
use crate::Error;
use crate::schema::{
    Document, MAX_NAME_BYTES, Schema, SchemaId, SchemaRef, SchemaType, parse_guarded,
    parse_on_thread, record_name, shorten,
};
use crate::worker::{Source, WorkerError, WorkerPermit, Workers};
pub use registration::{Registration, RegistrationError, SchemaDraft};
pub(crate) use visibility::HIDDEN;
pub use visibility::{ReadSchema, SchemaRights, SubjectRights, topic_of_subject};

/// The small caches have four such parts of `cache_bytes`. `record_names` and `reported` share one,
/// and `registered` and `versions` another.
const SMALL_CACHE_DIVISOR: u64 = 64;
/// What an entry of a small cache needs, besides its subject.
const SMALL_ENTRY_BYTES: usize = 400;
/// What a schema needs in the cache even if it cannot be compiled.
const ENTRY_BYTES: usize = 3000;
/// How long a request waits for a schema registry that could not be reached before, if an earlier
/// version is known. This is enough for a registry that works again. While it does not work, one
/// request in each `latest_ttl` waits this long.
const RETRY_WAIT: Duration = Duration::from_millis(250);
/// How long the log does not repeat that a schema cannot be used, or that ids are unknown.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

const TOO_LATE: &str = "it did not respond in time";
const STOPPING: &str = "the node is stopping";

/// A schema that the schema registry has returned, with its id.
#[derive(Debug)]
pub struct RegisteredSchema {
    /// The id with which records are written.
    pub(crate) id: SchemaId,
    /// Its GUID, if the schema registry has returned it.
    pub(crate) guid: Option<SchemaId>,
    pub(crate) schema_type: &'static SchemaType,
    /// An error is kept too, so that a schema is parsed only once.
    pub(crate) schema: Result<Box<dyn Schema>, String>,
    /// An error if the schema has a rule that writers must run.
    pub(crate) writable: Result<(), String>,
    /// `None` if no worker needs it.
    pub(crate) source: Option<Arc<Source>>,
    /// The hash of the text and the references, as the schema registry has returned them for the
    /// id.
    pub(crate) fingerprint: u64,
    /// Its subjects when the schema registry was last asked for them.
    pub(crate) subjects: Mutex<Arc<[String]>>,
    pub(crate) used_at: Mutex<Instant>,
}

impl RegisteredSchema {
    pub(crate) fn mark_used(&self) {
        *self.used_at.lock() = Instant::now();
    }

    pub(super) fn used_at(&self) -> Instant {
        *self.used_at.lock()
    }

    pub fn id(&self) -> SchemaId {
        self.id
    }

    pub fn format(&self) -> Format {
        self.schema_type.format
    }

    /// Returns the name that Confluent's `RecordNameStrategy` takes as the subject: the full name of
    /// an Avro record or of the first Protobuf message, or the `title` of a JSON Schema.
    pub fn record_name(&self) -> Option<Arc<str>> {
        record_name(self.schema.as_deref().ok()?)
            .ok()?
            .map(Arc::from)
    }

    /// Returns the schema, or why it cannot be used for this format.
    pub(crate) fn schema_for(&self, format: Format) -> Result<&dyn Schema, String> {
        if format != self.schema_type.format && format != Format::Auto {
            return Err(format!("its type is {}", self.schema_type.registry_name));
        }
        self.schema
            .as_deref()
            .map_err(|reason| self.not_compiled(reason))
    }

    /// Returns the schema, or why no record of this format can be written with it.
    pub(crate) fn schema_for_writing(&self, format: Format) -> Result<&dyn Schema, String> {
        self.writable.clone()?;
        self.schema_for(format)
    }

    pub(crate) fn not_compiled(&self, reason: &str) -> String {
        format!(
            "it cannot be compiled as {}: {reason}",
            self.schema_type.title
        )
    }
}

/// Why a schema is not available.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The schema registry does not have the schema.
    #[error("the schema registry does not have the schema")]
    NotFound,
    /// The schema registry responds 403 for this id, although it returns the schemas of others.
    #[error(
        "the schema registry responds 403 for it: the id is unknown, or Sluice may not read it"
    )]
    Forbidden,
    /// The schema exists, but is not valid or not supported. The text has the reason.
    #[error("{0}")]
    Unusable(String),
    /// The schema registry cannot be reached, so it is not known whether the schema exists.
    #[error("the schema registry cannot be reached: {0}")]
    Unavailable(String),
    /// Compiling has used up its processor time. Writers should try again. Readers treat the schema
    /// as unusable for a while, because otherwise it could block a partition forever.
    #[error("the schema was not compiled in time")]
    TooSlow,
}

/// The schema registry behind a cache. It is cheap to clone.
///
/// It returns boxed futures, because they are large. They would be a part of every produce request,
/// also without schemas, and be copied whenever the request's future is moved. The compiler would
/// also compile the caches again for each crate that awaits them.
///
/// Schemas with an id are cached without a time limit. The latest version of a subject is cached
/// for some time, or until the schema registry can be reached again. Errors are not cached.
///
/// Ids are unique only within a context of the schema registry, and records do not name a context.
/// So a schema is always the one that the registry returns for its id alone. A subject only leads
/// to an id, and is refused if it has another schema than that id.
#[derive(Clone)]
pub struct CachedSchemaRegistry {
    inner: Arc<CachedSchemaRegistryInner>,
    /// For whom the work and the memory count.
    principal: Option<PrincipalName>,
}

struct CachedSchemaRegistryInner {
    client: SchemaRegistryClient,
    required_for_keys: SchemaTopics,
    required_for_values: SchemaTopics,
    by_id: SchemaCache,
    loads: Permits,
    workers: Arc<Workers>,
    loading: SharedTasks<SchemaId, Outcome<Arc<RegisteredSchema>>>,
    registering: SharedTasks<u64, Outcome<SchemaId>>,
    /// The hasher for fingerprints. Its key is random, so clients cannot find two texts with the
    /// same one.
    hasher: RandomState,
    /// The latest versions of subjects. While they are cached, the schema registry is not asked for
    /// them.
    latest: Cache<String, Version>,
    /// The last version of each subject that the schema registry has returned, without a time
    /// limit. It is used while the registry cannot be reached.
    last_known: Cache<String, Version>,
    /// The fingerprints of what this node has registered. Clients send their schema with every
    /// request.
    registered: Cache<u64, SchemaId>,
    /// The numbers of versions, by the hash of their id and subject.
    versions: Cache<u64, u32>,
    /// The record names of the schemas that clients have sent, by their fingerprints.
    record_names: Cache<u64, Option<Arc<str>>>,
    /// Schemas that cannot be used, and for which this was logged recently. `None` stands for all
    /// ids that the schema registry does not have: bytes without a schema can contain any id.
    reported: Cache<Option<SchemaId>, ()>,
    /// Whether the schema registry could not be reached when a subject in `last_known` was last
    /// requested.
    is_unavailable: AtomicBool,
    /// The runtime for requests to the schema registry. If a request ran on the thread of one
    /// session, it would also end for other callers when that thread ends.
    runtime: Handle,
}

/// A version of a subject.
#[derive(Clone, Copy)]
struct Version {
    id: SchemaId,
    fingerprint: u64,
}

type Outcome<T> = Result<T, Failure>;

/// Why a shared task has no result.
#[derive(Clone)]
enum Failure {
    /// It is the same for all callers.
    Shared(SchemaError),
    /// It applies only to the caller that has started the task. Others start it again.
    Own(&'static str),
}

impl From<SchemaError> for Failure {
    fn from(error: SchemaError) -> Self {
        Self::Shared(error)
    }
}

fn small_cache<K, V>(
    config: &SchemaRegistryConfig,
    key_bytes: fn(&K) -> usize,
) -> CacheBuilder<K, V, Cache<K, V>>
where
    K: Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let bytes = move |key: &K, _: &V| SMALL_ENTRY_BYTES + key_bytes(key);
    Cache::builder()
        .max_capacity(config.cache_bytes / SMALL_CACHE_DIVISOR)
        .weigher(move |key, value| u32::try_from(bytes(key, value)).unwrap_or(u32::MAX))
}

impl CachedSchemaRegistry {
    /// Creates the cache for the schemas of the schema registry. Call it within the tokio runtime
    /// on which requests must run.
    ///
    /// # Errors
    /// [`Error::Internal`]: an address or a certificate is not valid, or the name of a metric is
    /// already registered.
    pub fn start(
        config: &SchemaRegistryConfig,
        metrics: &prometheus::Registry,
    ) -> Result<Self, Error> {
        let metrics = SchemaRegistryMetrics::register(metrics)
            .map_err(|error| Error::Internal(error.to_string()))?;
        let schema_bytes = config.cache_bytes - 4 * (config.cache_bytes / SMALL_CACHE_DIVISOR);
        let half_part = config.cache_bytes / SMALL_CACHE_DIVISOR / 2;
        let loads = (config.text_bytes / SchemaRegistryConfig::LOAD_BYTES).max(1) as usize;
        let inner = CachedSchemaRegistryInner {
            client: SchemaRegistryClient::new(config, metrics)?,
            required_for_keys: config.required_for_keys.clone(),
            required_for_values: config.required_for_values.clone(),
            by_id: SchemaCache::new(usize::try_from(schema_bytes).unwrap_or(usize::MAX)),
            loads: Permits::new(loads, (loads / 4).max(1)),
            workers: Arc::new(Workers::new(config.workers.clone(), Handle::current())),
            loading: SharedTasks::new(),
            registering: SharedTasks::new(),
            hasher: RandomState::new(),
            latest: small_cache(config, String::len)
                .time_to_live(config.latest_ttl)
                .build(),
            last_known: small_cache(config, String::len).build(),
            registered: small_cache(config, |_| 0).max_capacity(half_part).build(),
            versions: small_cache(config, |_| 0).max_capacity(half_part).build(),
            record_names: small_cache(config, |_| MAX_NAME_BYTES)
                .max_capacity(half_part)
                .build(),
            reported: small_cache(config, |_| 0)
                .max_capacity(half_part)
                .time_to_live(REPORT_INTERVAL)
                .build(),
            is_unavailable: AtomicBool::new(false),
            runtime: Handle::current(),
        };
        Ok(Self {
            inner: Arc::new(inner),
            principal: None,
        })
    }

    /// Returns the same registry, with work and memory counting in the share of this principal.
    #[must_use]
    pub fn of(&self, principal: Option<&PrincipalName>) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            principal: principal.cloned(),
        }
    }

    /// Returns whether the keys of this topic must fit the subject `<topic>-key`.
    pub fn is_required_for_keys(&self, topic: &TopicName) -> bool {
        self.inner.required_for_keys.contains(topic)
    }

    /// Returns whether the values of this topic must fit the subject `<topic>-value`.
    pub fn is_required_for_values(&self, topic: &TopicName) -> bool {
        self.inner.required_for_values.contains(topic)
    }

    /// Returns whether the keys or the values of this topic must fit its subjects.
    pub fn is_required_for(&self, topic: &TopicName) -> bool {
        self.is_required_for_keys(topic) || self.is_required_for_values(topic)
    }

    /// Returns the schema to which a client refers.
    ///
    /// # Errors
    /// [`SchemaError`]. At the deadline, this is [`SchemaError::Unavailable`].
    pub fn find<'a>(
        &'a self,
        name: &'a SchemaRef,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Arc<RegisteredSchema>, SchemaError>> {
        match name {
            SchemaRef::Id(id) => self.by_id(*id, deadline),
            SchemaRef::Latest(subject) => Box::pin(async move {
                check_subject(subject)?;
                let version = self.latest(subject, deadline).await?;
                self.by_version(version, deadline).await
            }),
        }
    }

    /// Returns a version of a subject. The errors are those of [`find`](Self::find).
    pub fn find_version(
        &self,
        subject: String,
        version: u32,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Arc<RegisteredSchema>, SchemaError>> {
        Box::pin(async move {
            check_subject(&subject)?;
            let query = SchemaQuery::Version(subject, Some(version));
            let version = self.inner.version(&self.look_up(query, deadline).await?)?;
            self.by_version(version, deadline).await
        })
    }

    /// Returns the schema with the id of a version, if it is the schema of that version.
    async fn by_version(
        &self,
        Version { id, fingerprint }: Version,
        deadline: Deadline,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
        if let Some(known) = self.inner.by_id.get(id) {
            if known.fingerprint == fingerprint {
                return Ok(known);
            }
            // A registry that was set up again assigns its ids again.
            let current = self.look_up(SchemaQuery::Id(id), deadline).await;
            if self.inner.fingerprint(&in_context(current)?) != fingerprint {
                return Err(other_context());
            }
            self.inner.by_id.remove(id);
        }
        let found = in_context(self.by_id(id, deadline).await)?;
        let is_same = found.fingerprint == fingerprint;
        is_same.then_some(found).ok_or_else(other_context)
    }

    /// Returns the latest version of a subject. If the schema registry cannot be reached, the first
    /// callers wait until this is known. After that, all callers get the last known version at
    /// once, if there is one.
    async fn latest(&self, subject: &str, deadline: Deadline) -> Result<Version, SchemaError> {
        if let Some(known) = self.inner.latest.get(subject).await {
            return Ok(known);
        }
        let inner = Arc::clone(&self.inner);
        let subject = subject.to_owned();
        let last_known = inner.last_known.get(&subject).await;
        match last_known {
            Some(last_known) if inner.is_unavailable.load(Ordering::Relaxed) => {
                // This is done before the request, so that other callers do not wait.
                inner.latest.insert(subject.clone(), last_known).await;
                let asking = async move { inner.refresh_latest(subject).await };
                let patience = deadline.min(Deadline::after(RETRY_WAIT));
                or_known(self.run_until(asking, patience).await, last_known)
            }
            last_known => {
                let patience = match &last_known {
                    // This leaves time to use the last known version.
                    Some(_) => Deadline::after(deadline.remaining() / 2),
                    None => deadline,
                };
                let finding = async move {
                    let found = inner
                        .latest
                        .try_get_with(subject.clone(), inner.fetch_latest_or_known(&subject));
                    found.await.map_err(Arc::unwrap_or_clone)
                };
                let found = self.run_until(finding, patience).await;
                match last_known {
                    Some(last_known) => or_known(found, last_known),
                    None => found,
                }
            }
        }
    }

    /// Returns the schema with this id. The errors are those of [`find`](Self::find).
    pub fn by_id(
        &self,
        id: SchemaId,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Arc<RegisteredSchema>, SchemaError>> {
        Box::pin(async move {
            if let Some(known) = self.inner.by_id.get(id) {
                return Ok(known);
            }
            let load = |callers| self.clone().load(id, callers);
            self.share(&self.inner.loading, id, load, deadline).await
        })
    }

    /// Asks the schema registry for the text of a schema. No cache is used.
    ///
    /// # Errors
    /// Those of [`find`](Self::find).
    pub fn look_up(
        &self,
        query: SchemaQuery,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<SchemaDocument, SchemaError>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(self.run_until(async move { inner.client.get(&query).await }, deadline))
    }

    /// Returns the version of the subject that has this id, if there is one. `None` is not cached.
    ///
    /// # Errors
    /// Those of [`find`](Self::find).
    pub fn version_in_subject<'a>(
        &'a self,
        id: SchemaId,
        subject: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<u32>, SchemaError>> {
        Box::pin(async move {
            let key = self.inner.version_key(id, subject);
            if let Some(version) = self.inner.versions.get(&key).await {
                return Ok(Some(version));
            }
            let inner = Arc::clone(&self.inner);
            let name = subject.to_owned();
            let asking = async move { inner.client.version_in_subject(id, &name).await };
            let found = self.run_until(asking, deadline).await?;
            if let Some(version) = found {
                self.inner.versions.insert(key, version).await;
            }
            Ok(found)
        })
    }

    /// Returns the [record name](RegisteredSchema::record_name) of a schema without references,
    /// which need not be registered.
    ///
    /// # Errors
    /// Those of [`find`](Self::find).
    pub fn record_name<'a>(
        &'a self,
        format: Format,
        text: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<Arc<str>>, SchemaError>> {
        Box::pin(async move {
            let key = self.inner.hasher.hash_one((format, text));
            if let Some(name) = self.inner.record_names.get(&key).await {
                return Ok(name);
            }
            let document = Document {
                text: text.to_owned(),
                ..Document::default()
            };
            let source = self.inner.source(schema_type(format)?, vec![document]);
            let registry = self.clone();
            let compiling = async move {
                let permit =
                    timeout_at(deadline.instant(), registry.acquire_worker(source.key)).await;
                let permit = permit.map_err(|_| unavailable(TOO_LATE))?;
                let (_, name) = registry.inner.try_compile(&permit, &source).await?;
                Ok(name.ok().flatten().map(Arc::from))
            };
            let name = self.run_until(compiling, deadline).await?;
            self.inner.record_names.insert(key, name.clone()).await;
            Ok(name)
        })
    }

    /// Returns how long it may take to find a schema that references no others.
    pub fn max_duration(&self) -> Duration {
        self.inner.client.max_duration()
    }

    /// Waits until this principal may load something. If the future is dropped, nothing is left.
    async fn begin_load(&self, deadline: Deadline) -> Result<Permit, SchemaError> {
        let permit = self.inner.loads.acquire(self.principal.as_ref());
        let permit = timeout_at(deadline.instant(), permit).await;
        permit.map_err(|_| unavailable("earlier requests for schemas have not ended in time"))
    }

    async fn run_until<T: Send + 'static>(
        &self,
        finding: impl Future<Output = Result<T, SchemaError>> + Send + 'static,
        deadline: Deadline,
    ) -> Result<T, SchemaError> {
        let permit = self.begin_load(deadline).await?;
        // After the deadline the request continues, for the next caller.
        let finding = self.inner.runtime.spawn(async move {
            let _permit = permit;
            finding.await
        });
        match timeout_at(deadline.instant(), finding).await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) => Err(unavailable(STOPPING)),
            Err(_) => Err(unavailable(TOO_LATE)),
        }
    }

    /// Returns the result of the task for this key, which is started unless it runs already. A task
    /// begins only with a permit, so nobody waits in the queue of another principal.
    async fn share<K, T, F>(
        &self,
        tasks: &SharedTasks<K, Outcome<T>>,
        key: K,
        task: impl Fn(Callers<Outcome<T>>) -> F,
        deadline: Deadline,
    ) -> Result<T, SchemaError>
    where
        K: Copy + Eq + Hash + Send + 'static,
        T: Clone + Send + Sync + 'static,
        F: Future<Output = Outcome<T>> + Send + 'static,
    {
        loop {
            let permit = self.begin_load(deadline).await?;
            let (mut result, is_own) = tasks.join(key, &self.inner.runtime, |callers| {
                let task = task(callers);
                async move {
                    let _permit = permit;
                    task.await
                }
            });
            let ended = timeout_at(deadline.instant(), result.changed()).await;
            ended.map_err(|_| unavailable(TOO_LATE))?.ok();
            let outcome = result.borrow().clone();
            match outcome.ok_or_else(|| unavailable(STOPPING))? {
                Ok(found) => return Ok(found),
                Err(Failure::Shared(error)) => return Err(error),
                Err(Failure::Own(reason)) if is_own => return Err(unavailable(reason)),
                Err(Failure::Own(_)) => {}
            }
        }
    }

    /// Fetches a schema, compiles it, and adds it to the cache.
    async fn load(
        self,
        id: SchemaId,
        callers: Callers<Outcome<Arc<RegisteredSchema>>>,
    ) -> Outcome<Arc<RegisteredSchema>> {
        if let Some(known) = self.inner.by_id.get(id) {
            return Ok(known);
        }
        let found = self.fetch_and_compile(id, callers.closed()).await;
        let reason = match &found {
            Ok(found) => found.schema.as_ref().err(),
            Err(Failure::Shared(SchemaError::Unusable(reason))) => Some(reason),
            Err(_) => None,
        };
        if let Some(reason) = reason
            && self.inner.is_unreported(Some(id)).await
        {
            tracing::warn!(
                %id,
                reason,
                "a schema of the registry cannot be used: records written with it are returned as \
                 base64, and no record can be written with it"
            );
        }
        if let Err(Failure::Shared(error @ (SchemaError::NotFound | SchemaError::Forbidden))) =
            &found
            && self.inner.is_unreported(None).await
        {
            tracing::warn!(
                %id,
                %error,
                "the schema registry does not have this id: records with it are returned as \
                 base64, and no record can be written with it; check that all producers use this \
                 registry"
            );
        }
        found
    }

    async fn fetch_and_compile(
        &self,
        id: SchemaId,
        abandoned: impl Future<Output = ()>,
    ) -> Outcome<Arc<RegisteredSchema>> {
        let inner = Arc::clone(&self.inner);
        let owner = self.principal.clone();
        let document = inner.client.get(&SchemaQuery::Id(id)).await?;
        let name = document.type_name();
        let unknown = || SchemaError::Unusable(shorten(format!("its type is {name}")));
        let schema_type = SchemaType::named(name).ok_or_else(unknown)?;
        let guid = document.guid().map(SchemaId::Guid);
        let fingerprint = inner.fingerprint(&document);
        let writable = document.check_writable();
        let subject = document.subject.unwrap_or_default();
        let definition = SchemaDefinition {
            text: document.schema,
            references: document.references.unwrap_or_default(),
        };
        let documents = fetch_references(&inner.client, &subject, definition, schema_type).await?;
        let source = inner.source(schema_type, documents);
        let (_permit, bytes) = if schema_type.is_compiled_in_node() {
            let permit = self.acquire_worker_unless(&source, abandoned).await?;
            let bytes = match inner.try_compile(&permit, &source).await {
                Ok((bytes, _)) => Ok(bytes),
                Err(SchemaError::Unusable(reason)) => Err(reason),
                Err(error) => return Err(error.into()),
            };
            (Some(permit), bytes)
        } else {
            (None, Ok(0))
        };
        let store = move || {
            let parse = schema_type.parse_for_reading.unwrap_or(schema_type.parse);
            let compiled_bytes = *bytes.as_ref().unwrap_or(&0);
            let schema = bytes.and_then(|_| parse_guarded(parse, &source.documents));
            let source = schema.is_ok().then_some(source);
            let bytes =
                ENTRY_BYTES + compiled_bytes + source.as_ref().map_or(0, Source::kept_bytes);
            let schema = RegisteredSchema {
                id,
                guid,
                schema_type,
                schema,
                writable,
                source: source
                    .filter(|source| source.kept_bytes() > 0)
                    .map(Arc::new),
                fingerprint,
                subjects: Default::default(),
                used_at: Mutex::new(Instant::now()),
            };
            inner.by_id.insert(schema, bytes, owner)
        };
        let stored = parse_on_thread(store).await;
        let stored = stored.ok_or_else(|| unavailable("the node cannot start a thread"))?;
        stored.ok_or(Failure::Own(
            "the schemas that are in use leave no memory for this one: raise limits.memory_bytes",
        ))
    }

    /// Waits until this principal may use a worker for the source with this key.
    pub(crate) async fn acquire_worker(&self, source_key: u64) -> WorkerPermit {
        self.inner
            .workers
            .acquire_worker(self.principal.as_ref(), source_key)
            .await
    }

    /// Like [`acquire_worker`](Self::acquire_worker), unless all callers have left by then.
    async fn acquire_worker_unless(
        &self,
        source: &Source,
        abandoned: impl Future<Output = ()>,
    ) -> Outcome<WorkerPermit> {
        tokio::select! {
            biased;
            () = abandoned => Err(Failure::Own(TOO_LATE)),
            permit = self.acquire_worker(source.key) => Ok(permit),
        }
    }
}

impl CachedSchemaRegistryInner {
    fn source(&self, schema_type: &'static SchemaType, documents: Vec<Document>) -> Source {
        Source {
            key: self.hasher.hash_one((schema_type.name, &documents)),
            schema_type,
            documents,
        }
    }

    /// Compiles a schema in a worker. Returns the bytes that it needs in the node, and its record
    /// name, or why it has no default type.
    async fn try_compile(
        &self,
        permit: &WorkerPermit,
        source: &Source,
    ) -> Result<(usize, Result<Option<String>, String>), SchemaError> {
        let compiled = permit.compile(source).await.map_err(|error| match error {
            WorkerError::Refused(reason) => SchemaError::Unusable(reason),
            WorkerError::Time => SchemaError::TooSlow,
            WorkerError::Memory { .. } | WorkerError::Failed => {
                unavailable("the node cannot run a process that compiles the schema")
            }
        })?;
        let bytes = compiled.bytes * usize::from(source.schema_type.is_compiled_in_node());
        let needed = bytes + source.kept_bytes();
        let limit = self.by_id.max_schema_bytes();
        if needed > limit {
            return Err(SchemaError::Unusable(format!(
                "with its references, it has {needed} bytes, and the limit for a cached schema is \
                 {limit}: raise limits.schema_bytes"
            )));
        }
        Ok((bytes, compiled.record_name))
    }

    fn fingerprint(&self, document: &SchemaDocument) -> u64 {
        let references = document.references.as_deref().unwrap_or_default();
        (self.hasher).hash_one((document.type_name(), &document.schema, references))
    }

    /// Only writers look versions up. The rules of a version may be missing in the response for its id.
    fn version(&self, document: &SchemaDocument) -> Result<Version, SchemaError> {
        document.check_writable().map_err(SchemaError::Unusable)?;
        let id = document.id.and_then(SchemaId::new);
        Ok(Version {
            id: id.ok_or_else(|| unavailable("its response has no id for the version"))?,
            fingerprint: self.fingerprint(document),
        })
    }

    /// Requests the latest version of a subject, and replaces the cached one.
    async fn refresh_latest(&self, subject: String) -> Result<Version, SchemaError> {
        let found = self.fetch_latest_or_known(&subject).await;
        match &found {
            Ok(latest) => self.latest.insert(subject, *latest).await,
            Err(_) => self.latest.invalidate(&subject).await,
        }
        found
    }

    /// Returns the latest version of a subject, or the last known one while the schema registry
    /// cannot be reached.
    async fn fetch_latest_or_known(&self, subject: &str) -> Result<Version, SchemaError> {
        let found = self.fetch_latest(subject).await;
        match &found {
            Err(SchemaError::Unavailable(reason)) => {
                let last_known = self.last_known.get(subject).await;
                if last_known.is_some() && !self.is_unavailable.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        subject,
                        reason,
                        "the schema registry cannot be reached: the last known version of the \
                         subject is used"
                    );
                }
                return last_known.map_or(found, Ok);
            }
            Ok(latest) => self.last_known.insert(subject.to_owned(), *latest).await,
            // This is a response too: the last known version is no longer the latest one.
            Err(_) => {
                self.last_known.invalidate(subject).await;
            }
        }
        if self.is_unavailable.swap(false, Ordering::Relaxed) {
            tracing::info!("the schema registry responds again");
        }
        found
    }

    async fn fetch_latest(&self, subject: &str) -> Result<Version, SchemaError> {
        let query = SchemaQuery::Version(subject.to_owned(), None);
        let document = self.client.get(&query).await?;
        let latest = self.version(&document)?;
        if let Some(number) = document.version {
            let key = self.version_key(latest.id, subject);
            self.versions.insert(key, number).await;
        }
        Ok(latest)
    }

    fn version_key(&self, id: SchemaId, subject: &str) -> u64 {
        self.hasher.hash_one((id, subject))
    }

    /// Whether this was not logged recently. It counts as logged from now on.
    async fn is_unreported(&self, id: Option<SchemaId>) -> bool {
        self.reported.entry(id).or_insert(()).await.is_fresh()
    }
}

fn schema_type(format: Format) -> Result<&'static SchemaType, SchemaError> {
    let no_schemas = || SchemaError::Unusable("its format has no schemas".to_owned());
    SchemaType::of(format).ok_or_else(no_schemas)
}

fn unavailable(reason: &str) -> SchemaError {
    SchemaError::Unavailable(reason.to_owned())
}

fn check_subject(subject: &str) -> Result<(), SchemaError> {
    context_of(subject).map_or(Ok(()), |_| Err(other_context()))
}

fn other_context() -> SchemaError {
    let reason = "its subject names or belongs to a context of the schema registry, and the id in a \
                  record would mean another schema: only the context of schema_registry.url can \
                  be used, with subjects that do not name it";
    SchemaError::Unusable(reason.to_owned())
}

/// For the id of a subject, "not found" means that the id exists only in another context.
fn in_context<T>(found: Result<T, SchemaError>) -> Result<T, SchemaError> {
    found.map_err(|error| match error {
        SchemaError::NotFound => other_context(),
        error => error,
    })
}

/// Returns the result, or the known version if the schema registry could not be reached.
fn or_known(found: Result<Version, SchemaError>, known: Version) -> Result<Version, SchemaError> {
    match found {
        Err(SchemaError::Unavailable(_)) => Ok(known),
        found => found,
    }
}

#[cfg(test)]
#[path = "schemas_tests.rs"]
mod tests;
