//! Caches the schemas of the schema registry.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use moka::future::{Cache, CacheBuilder};
use sluice_runtime::Deadline;
use sluice_types::Format;
use tokio::runtime::Handle;
use tokio::time::timeout_at;

use super::client::SchemaRegistryClient;
use super::config::SchemaRegistryConfig;
use super::documents::{SchemaDefinition, SchemaDocument, SchemaQuery, SchemaReference};
use super::metrics::SchemaRegistryMetrics;
use crate::Error;
use crate::schema::{Reference, Schema, SchemaId, SchemaRef, SchemaType, parse_guarded, shorten};

/// The maximum number of schemas that one schema may reference, directly or not.
const MAX_REFERENCES: usize = 1000;
/// The most bytes in the texts of these schemas.
const MAX_REFERENCE_BYTES: usize = 4 << 20;
/// A schema counts as one entry of a cache for each of this many bytes of its texts.
const ENTRY_BYTES: usize = 64 << 10;
/// How long a request waits for a schema registry that could not be reached before, if an earlier
/// version is known. This is enough for a registry that works again. While it does not work, one
/// request in each `latest_ttl` waits this long.
const RETRY_WAIT: Duration = Duration::from_millis(250);
/// How long the log does not repeat that a schema cannot be used, or that ids are unknown.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// Holds a schema that the schema registry has returned, with its id.
#[derive(Debug)]
pub struct RegisteredSchema {
    /// The id with which records are written.
    pub(crate) id: SchemaId,
    /// Its GUID, if the schema registry has returned it.
    pub(crate) guid: Option<SchemaId>,
    pub(crate) schema_type: &'static SchemaType,
    /// An error is kept too, so that a schema is parsed only once.
    pub(crate) schema: Result<Box<dyn Schema>, String>,
    pub(crate) text_bytes: usize,
}

impl RegisteredSchema {
    pub fn id(&self) -> SchemaId {
        self.id
    }

    pub fn format(&self) -> Format {
        self.schema_type.format
    }

    /// Returns the schema, or why it cannot be used for this format.
    pub(crate) fn schema_for(&self, format: Format) -> Result<&dyn Schema, String> {
        let SchemaType {
            title,
            registry_name,
            ..
        } = self.schema_type;
        if format != self.schema_type.format && format != Format::Auto {
            return Err(format!("its type is {registry_name}"));
        }
        let invalid = |reason| format!("it is not a valid {title} schema: {reason}");
        self.schema.as_deref().map_err(invalid)
    }
}

/// Tells why a schema was not registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationError {
    /// The schema is not valid, or not compatible with the earlier versions of its subject.
    Refused(String),
    /// The schema registry cannot be reached, or does not allow this node to register schemas.
    Unavailable(String),
}

/// Tells why a schema is not available.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The schema registry does not have the schema.
    #[error("the schema registry does not have the schema")]
    NotFound,
    /// The schema is not valid, or its type is not supported. The text has the reason.
    #[error("it is not a valid schema: {0}")]
    Unusable(String),
    /// The schema registry cannot be reached, so it is not known whether the schema exists.
    #[error("the schema registry cannot be reached: {0}")]
    Unavailable(String),
}

/// Returns schemas of the schema registry, from a cache if possible. It is cheap to clone.
///
/// It returns boxed futures, because they are large. They would be a part of every produce request,
/// also without schemas, and be copied whenever the request's future is moved. The compiler would
/// also compile the caches again for each crate that awaits them.
///
/// Schemas with an id are cached without a time limit. The latest version of a subject is cached
/// for some time, or until the schema registry can be reached again. Errors are not cached.
#[derive(Clone)]
pub struct CachedSchemaRegistry(Arc<CachedSchemaRegistryInner>);

struct CachedSchemaRegistryInner {
    client: SchemaRegistryClient,
    by_id: Cache<SchemaId, Arc<RegisteredSchema>>,
    /// The latest versions of subjects. While they are cached, the schema registry is not asked for
    /// them.
    latest: Cache<String, Arc<RegisteredSchema>>,
    /// The last version of each subject that the schema registry has returned, without a time
    /// limit. It is used while the registry cannot be reached.
    last_known: Cache<String, Arc<RegisteredSchema>>,
    /// What this node has registered. Clients send their schema with every request.
    registered: Cache<Arc<Registration>, SchemaId>,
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

#[derive(PartialEq, Eq, Hash)]
struct Registration {
    subject: String,
    format: Format,
    schema: SchemaDefinition,
}

fn weight(text_bytes: usize) -> u32 {
    u32::try_from(1 + text_bytes / ENTRY_BYTES).unwrap_or(u32::MAX)
}

fn schema_cache<K: Eq + Hash + Send + Sync + 'static>(
    entries: u64,
) -> CacheBuilder<K, Arc<RegisteredSchema>, Cache<K, Arc<RegisteredSchema>>> {
    let weigher = |_: &K, schema: &Arc<RegisteredSchema>| weight(schema.text_bytes);
    Cache::builder().max_capacity(entries).weigher(weigher)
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
        Ok(Self(Arc::new(CachedSchemaRegistryInner {
            client: SchemaRegistryClient::new(config, metrics)?,
            by_id: schema_cache(config.cache_entries).build(),
            latest: schema_cache(config.cache_entries)
                .time_to_live(config.latest_ttl)
                .build(),
            last_known: schema_cache(config.cache_entries).build(),
            registered: Cache::builder()
                .max_capacity(config.cache_entries)
                .weigher(|it: &Arc<Registration>, _| {
                    let references = it.schema.references.iter();
                    let references = references.map(|it| it.name.len() + it.subject.len());
                    weight(it.schema.text.len() + references.sum::<usize>())
                })
                .build(),
            reported: Cache::builder()
                .max_capacity(config.cache_entries)
                .time_to_live(REPORT_INTERVAL)
                .build(),
            is_unavailable: AtomicBool::new(false),
            runtime: Handle::current(),
        })))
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
            SchemaRef::Latest(subject) => Box::pin(self.latest(subject, deadline)),
        }
    }

    /// Returns the latest version of a subject. If the schema registry cannot be reached, the first
    /// callers wait until this is known. After that, all callers get the last known version at
    /// once, if there is one.
    async fn latest(
        &self,
        subject: &str,
        deadline: Deadline,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
        if let Some(known) = self.0.latest.get(subject).await {
            return Ok(known);
        }
        let (inner, subject) = (Arc::clone(&self.0), subject.to_owned());
        let last_known = inner.last_known.get(&subject).await;
        match last_known {
            Some(last_known) if inner.is_unavailable.load(Ordering::Relaxed) => {
                // This is done before the request, so that other callers do not wait.
                inner
                    .latest
                    .insert(subject.clone(), last_known.clone())
                    .await;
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
            if let Some(known) = self.0.by_id.get(&id).await {
                return Ok(known);
            }
            let inner = Arc::clone(&self.0);
            let finding = async move {
                let found = inner.by_id.try_get_with(id, inner.fetch_by_id(id));
                found.await.map_err(Arc::unwrap_or_clone)
            };
            self.run_until(finding, deadline).await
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
        let inner = Arc::clone(&self.0);
        Box::pin(self.run_until(async move { inner.client.get(&query).await }, deadline))
    }

    /// Registers a schema as the next version of a subject, unless it is a version already, and
    /// returns its id. A schema with which no record could be written is not registered.
    ///
    /// # Errors
    /// [`RegistrationError`]. If the schema registry did not answer, it may have the schema.
    pub fn register(
        &self,
        subject: String,
        format: Format,
        schema: SchemaDefinition,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<SchemaId, RegistrationError>> {
        let inner = Arc::clone(&self.0);
        let new = Arc::new(Registration {
            subject,
            format,
            schema,
        });
        let registering = async move {
            let registered = inner
                .registered
                .try_get_with(Arc::clone(&new), inner.register(&new));
            registered.await.map_err(Arc::unwrap_or_clone)
        };
        Box::pin(async move {
            let registered = self.run_until(registering, deadline).await;
            registered.map_err(|error| match error {
                SchemaError::Unavailable(reason) => RegistrationError::Unavailable(reason),
                SchemaError::Unusable(reason) => RegistrationError::Refused(reason),
                SchemaError::NotFound => RegistrationError::Refused(error.to_string()),
            })
        })
    }

    /// Returns how long it may take to find a schema that references no others.
    pub fn max_duration(&self) -> Duration {
        self.0.client.max_duration()
    }

    async fn run_until<T: Send + 'static>(
        &self,
        finding: impl Future<Output = Result<T, SchemaError>> + Send + 'static,
        deadline: Deadline,
    ) -> Result<T, SchemaError> {
        // After the deadline the request continues, for the next caller.
        let finding = self.0.runtime.spawn(finding);
        match timeout_at(deadline.instant(), finding).await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) => Err(SchemaError::Unavailable("the node is stopping".to_owned())),
            Err(_) => Err(SchemaError::Unavailable(
                "it did not answer in time".to_owned(),
            )),
        }
    }
}

impl CachedSchemaRegistryInner {
    async fn fetch_by_id(&self, id: SchemaId) -> Result<Arc<RegisteredSchema>, SchemaError> {
        let found = self.client.get(&SchemaQuery::Id(id)).await;
        if matches!(found, Err(SchemaError::NotFound)) && self.is_unreported(None).await {
            tracing::warn!(
                %id,
                "the schema registry does not have this id: records with it are returned as \
                 base64, and no record can be written with it; check that all producers use this \
                 registry"
            );
        }
        self.parse(id, found?).await
    }

    /// Requests the latest version of a subject, and replaces the cached one.
    async fn refresh_latest(&self, subject: String) -> Result<Arc<RegisteredSchema>, SchemaError> {
        let found = self.fetch_latest_or_known(&subject).await;
        match &found {
            Ok(latest) => self.latest.insert(subject, Arc::clone(latest)).await,
            Err(_) => self.latest.invalidate(&subject).await,
        }
        found
    }

    /// Returns the latest version of a subject, or the last known one while the schema registry
    /// cannot be reached.
    async fn fetch_latest_or_known(
        &self,
        subject: &str,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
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
            Ok(latest) => {
                let latest = Arc::clone(latest);
                self.last_known.insert(subject.to_owned(), latest).await;
            }
            // This is an answer too: the last known version is no longer the latest one.
            Err(SchemaError::NotFound | SchemaError::Unusable(_)) => {
                self.last_known.invalidate(subject).await;
            }
        }
        if self.is_unavailable.swap(false, Ordering::Relaxed) {
            tracing::info!("the schema registry answers again");
        }
        found
    }

    async fn fetch_latest(&self, subject: &str) -> Result<Arc<RegisteredSchema>, SchemaError> {
        let response = self
            .client
            .get(&SchemaQuery::Version(subject.to_owned(), None))
            .await?;
        let Some(id) = response.id.and_then(SchemaId::new) else {
            let reason = "its answer has no id for the latest version".to_owned();
            return Err(SchemaError::Unavailable(reason));
        };
        let read = self.by_id.try_get_with(id, self.parse(id, response));
        read.await.map_err(Arc::unwrap_or_clone)
    }

    async fn parse(
        &self,
        id: SchemaId,
        response: SchemaDocument,
    ) -> Result<Arc<RegisteredSchema>, SchemaError> {
        let parsed = self.parse_document(id, response).await;
        if let Err(SchemaError::Unusable(reason))
        | Ok(RegisteredSchema {
            schema: Err(reason),
            ..
        }) = &parsed
            && self.is_unreported(Some(id)).await
        {
            tracing::warn!(
                %id,
                reason,
                "a schema of the registry cannot be used: records written with it are returned as \
                 base64, and no record can be written with it"
            );
        }
        parsed.map(Arc::new)
    }

    /// Whether this was not logged recently. It counts as logged from now on.
    async fn is_unreported(&self, id: Option<SchemaId>) -> bool {
        self.reported.entry(id).or_insert(()).await.is_fresh()
    }

    async fn parse_document(
        &self,
        id: SchemaId,
        document: SchemaDocument,
    ) -> Result<RegisteredSchema, SchemaError> {
        let name = document.type_name();
        let unknown = || SchemaError::Unusable(shorten(format!("its type is {name}")));
        let schema_type = SchemaType::named(name).ok_or_else(unknown)?;
        let guid = document.guid().map(SchemaId::Guid);
        let references = document.references.unwrap_or_default();
        let references = self.fetch_references(references, schema_type).await?;
        let texts = references.iter().map(|(_, text)| text.len());
        Ok(RegisteredSchema {
            id,
            guid,
            schema_type,
            text_bytes: document.schema.len() + texts.sum::<usize>(),
            schema: parse(schema_type, document.schema, references).await?,
        })
    }

    async fn register(&self, new: &Registration) -> Result<SchemaId, SchemaError> {
        let no_schemas = || SchemaError::Unusable("its format has no schemas".to_owned());
        let schema_type = SchemaType::of(new.format).ok_or_else(no_schemas)?;
        let references = self
            .fetch_references(new.schema.references.clone(), schema_type)
            .await?;
        let parsed = parse(schema_type, new.schema.text.clone(), references).await?;
        let checked = parsed.and_then(|schema| schema.find_type(None).map(drop));
        checked.map_err(SchemaError::Unusable)?;
        let id = (self.client.register(&new.subject, schema_type, &new.schema)).await?;
        self.latest.invalidate(&new.subject).await;
        Ok(id)
    }

    /// Returns all schemas that a schema references. Each one comes after those that
    /// it references itself. If two references have the same name, the first one counts, as in
    /// Confluent's Java client: schemas may reference several versions of a subject.
    async fn fetch_references(
        &self,
        references: Vec<SchemaReference>,
        schema_type: &SchemaType,
    ) -> Result<Vec<Reference>, SchemaError> {
        let mut names: HashSet<String> = HashSet::new();
        let (mut fetched, mut bytes) = (Vec::new(), 0);
        // Schemas whose references are being fetched, the outermost first.
        let mut open = vec![(None, references.into_iter())];
        while let Some((_, references)) = open.last_mut() {
            let Some(reference) = references.next() else {
                fetched.extend(open.pop().and_then(|(reference, _)| reference));
                continue;
            };
            let SchemaReference {
                name,
                subject,
                version,
            } = reference;
            if !names.insert(name.clone()) {
                continue;
            }
            if names.len() > MAX_REFERENCES {
                let reason = format!("it references more than {MAX_REFERENCES} schemas");
                return Err(SchemaError::Unusable(reason));
            }
            let query = SchemaQuery::Version(subject.clone(), Some(version));
            let response = self.client.get(&query).await;
            let response = response.map_err(|error| match error {
                SchemaError::NotFound => SchemaError::Unusable(shorten(format!(
                    "it references version {version} of {subject}, which does not exist"
                ))),
                error => error,
            })?;
            let found_type = response.type_name();
            if found_type != schema_type.registry_name {
                let reason = format!("it references {subject}, and its type is {found_type}");
                return Err(SchemaError::Unusable(shorten(reason)));
            }
            let references = response.references.unwrap_or_default();
            let names = references
                .iter()
                .map(|it| size_of_val(it) + it.name.len() + it.subject.len());
            bytes += response.schema.len() + names.sum::<usize>();
            if bytes > MAX_REFERENCE_BYTES {
                let reason = format!("its references have more than {MAX_REFERENCE_BYTES} bytes");
                return Err(SchemaError::Unusable(reason));
            }
            open.push((Some((name, response.schema)), references.into_iter()));
        }
        Ok(fetched)
    }
}

async fn parse(
    schema_type: &'static SchemaType,
    text: String,
    references: Vec<Reference>,
) -> Result<Result<Box<dyn Schema>, String>, SchemaError> {
    let parsed = parse_guarded(schema_type, text, references).await;
    parsed.ok_or_else(|| SchemaError::Unavailable("the node cannot start a thread".to_owned()))
}

/// Returns the result, or the known schema if the schema registry could not be reached.
fn or_known(
    found: Result<Arc<RegisteredSchema>, SchemaError>,
    known: Arc<RegisteredSchema>,
) -> Result<Arc<RegisteredSchema>, SchemaError> {
    match found {
        Err(SchemaError::Unavailable(_)) => Ok(known),
        found => found,
    }
}
