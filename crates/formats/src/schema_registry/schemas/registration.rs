//! Checks and registers the schemas that clients bring.
//!
//! A registered version stays, and becomes the latest one for every writer of its subject. So a
//! schema can be tried first, as a [`SchemaDraft`] that only the workers know.

use std::hash::BuildHasher;
use std::sync::Arc;

use futures::future::BoxFuture;
use sluice_runtime::Deadline;
use sluice_types::Format;
use tokio::time::sleep_until;

use super::{
    CachedSchemaRegistry, Failure, Outcome, SchemaError, check_subject, in_context, other_context,
    schema_type, unavailable,
};
use crate::schema::{Document, SchemaId, SchemaType};
use crate::schema_registry::documents::{SchemaDefinition, SchemaDocument, SchemaQuery};
use crate::schema_registry::references::fetch_references;
use crate::schema_registry::sharing::Callers;
use crate::worker::Source;

/// A schema that is to be a version of a subject.
#[derive(Debug, Hash)]
pub struct Registration {
    pub subject: String,
    pub format: Format,
    pub schema: SchemaDefinition,
}

impl Registration {
    /// Returns the name of the format in responses.
    pub fn format_name(&self) -> Option<&'static str> {
        SchemaType::of(self.format).map(|known| known.name)
    }
}

/// Why a schema was not registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationError {
    /// The schema is not valid, or not compatible with the earlier versions of its subject.
    Refused(String),
    /// The schema registry cannot be reached, or does not allow this node to register schemas.
    Unavailable(String),
}

impl From<SchemaError> for RegistrationError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::Unavailable(reason) => Self::Unavailable(reason),
            SchemaError::Unusable(reason) => Self::Refused(reason),
            SchemaError::NotFound => Self::Refused(error.to_string()),
            SchemaError::TooSlow | SchemaError::Forbidden => Self::Unavailable(error.to_string()),
        }
    }
}

/// A valid schema that may not be registered yet. It is in no cache, so its holder must count its
/// [`bytes`](Self::bytes).
#[derive(Clone)]
pub struct SchemaDraft {
    pub(crate) subject: String,
    pub(crate) source: Arc<Source>,
}

impl SchemaDraft {
    pub fn bytes(&self) -> usize {
        self.source.documents.iter().map(Document::bytes).sum()
    }
}

impl CachedSchemaRegistry {
    /// Registers a schema as the next version of a subject, unless it is a version already, and
    /// returns its id. A schema with which no record could be written is not registered.
    ///
    /// # Errors
    /// [`RegistrationError`]. If the schema registry did not respond, it may have the schema.
    pub fn register<'a>(
        &'a self,
        new: &'a Arc<Registration>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<SchemaId, RegistrationError>> {
        Box::pin(async move {
            let key = self.inner.hasher.hash_one(new);
            if let Some(id) = self.inner.registered.get(&key).await {
                return Ok(id);
            }
            let register = |callers| self.clone().register_new(key, Arc::clone(new), callers);
            let tasks = &self.inner.registering;
            Ok(self.share(tasks, key, register, deadline).await?)
        })
    }

    /// Forgets that this node has registered a schema, because its version may have been deleted.
    pub fn forget<'a>(&'a self, new: &'a Registration) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let key = self.inner.hasher.hash_one(new);
            self.inner.registered.invalidate(&key).await;
        })
    }

    /// Returns whether [`register`](Self::register) would return the id from its cache.
    pub fn has_registered(&self, new: &Registration) -> bool {
        let key = self.inner.hasher.hash_one(new);
        self.inner.registered.contains_key(&key)
    }

    /// Compiles a schema, and registers nothing.
    ///
    /// # Errors
    /// Those of [`register`](Self::register), except that compatibility is not checked.
    pub fn draft(
        &self,
        new: &Arc<Registration>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<SchemaDraft, RegistrationError>> {
        let registry = self.clone();
        let new = Arc::clone(new);
        let compiling = async move {
            let abandoned = sleep_until(deadline.instant());
            match registry.compile_new(&new, abandoned).await {
                Ok(source) => Ok(SchemaDraft {
                    subject: new.subject.clone(),
                    source: Arc::new(source),
                }),
                Err(Failure::Shared(error)) => Err(error),
                Err(Failure::Own(reason)) => Err(unavailable(reason)),
            }
        };
        Box::pin(async move { Ok(self.run_until(compiling, deadline).await?) })
    }

    /// Returns the version of the subject that has this schema, if there is one.
    ///
    /// # Errors
    /// [`RegistrationError`].
    pub fn find_registered(
        &self,
        new: &Arc<Registration>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Option<SchemaDocument>, RegistrationError>> {
        let inner = Arc::clone(&self.inner);
        let new = Arc::clone(new);
        let finding = async move {
            let type_name = schema_type(new.format)?.registry_name;
            let client = &inner.client;
            client
                .find_version(&new.subject, type_name, &new.schema)
                .await
        };
        Box::pin(async move { Ok(self.run_until(finding, deadline).await?) })
    }

    /// Asks the schema registry whether it would accept a schema. Returns its version if the
    /// subject has it already: later versions need not be compatible with it.
    ///
    /// # Errors
    /// [`RegistrationError::Refused`] if it is not compatible.
    pub fn check_compatibility<'a>(
        &'a self,
        new: &'a Arc<Registration>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<SchemaDocument>, RegistrationError>> {
        Box::pin(async move {
            if let Some(version) = self.find_registered(new, deadline).await? {
                return Ok(Some(version));
            }
            let inner = Arc::clone(&self.inner);
            let new = Arc::clone(new);
            let checking = async move {
                let schema_type = schema_type(new.format)?;
                let client = &inner.client;
                client
                    .check_compatibility(&new.subject, schema_type, &new.schema)
                    .await
            };
            self.run_until(checking, deadline).await?;
            Ok(None)
        })
    }

    /// Fetches the references of a schema, and checks that records can be written with it.
    async fn compile_new(
        &self,
        new: &Registration,
        abandoned: impl Future<Output = ()>,
    ) -> Outcome<Source> {
        let inner = &self.inner;
        check_subject(&new.subject)?;
        let schema_type = schema_type(new.format)?;
        let documents =
            fetch_references(&inner.client, &new.subject, new.schema.clone(), schema_type).await?;
        let source = inner.source(schema_type, documents);
        let permit = self.acquire_worker_unless(&source, abandoned).await?;
        let (_, default_type) = inner.try_compile(&permit, &source).await?;
        default_type.map_err(SchemaError::Unusable)?;
        Ok(source)
    }

    async fn register_new(
        self,
        key: u64,
        new: Arc<Registration>,
        callers: Callers<Outcome<SchemaId>>,
    ) -> Outcome<SchemaId> {
        let inner = &self.inner;
        if let Some(id) = inner.registered.get(&key).await {
            return Ok(id);
        }
        let schema_type = self.compile_new(&new, callers.closed()).await?.schema_type;
        let registering = inner
            .client
            .register(&new.subject, schema_type, &new.schema);
        let id = registering.await?;
        inner.latest.invalidate(&new.subject).await;
        // The subject can be an alias for one of another context. The registry may have changed the
        // text, so its own responses are compared.
        let alone = in_context(inner.client.get(&SchemaQuery::Id(id)).await)?;
        let fingerprint = inner.fingerprint(&alone);
        match inner.client.get_in_subject(id, &new.subject).await {
            Ok(it) if inner.fingerprint(&it) != fingerprint => return Err(other_context().into()),
            Ok(_) | Err(SchemaError::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
        if (inner.by_id.get(id)).is_some_and(|known| known.fingerprint != fingerprint) {
            inner.by_id.remove(id);
        }
        inner.registered.insert(key, id).await;
        Ok(id)
    }
}
