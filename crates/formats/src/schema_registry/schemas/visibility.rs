//! Decides whether a reader may see a schema.
//!
//! A record can name any id, and its JSON shows the fields and defaults of that schema. So the reader
//! needs a right for one of the subjects that have the id.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use sluice_runtime::Deadline;
use sluice_types::TopicName;

use super::{CachedSchemaRegistry, RegisteredSchema, SchemaError};
use crate::schema::SchemaId;

/// Why a record is not decoded. It must not name a subject, which is another team's too.
pub(crate) const HIDDEN: &str =
    "it belongs to no topic that you may read, and you lack view_schemas for its subject";

/// The rights of a reader to whom access rules apply.
pub trait SubjectRights: Send + Sync {
    /// Returns whether the reader may see the schemas of one of these subjects.
    ///
    /// # Errors
    /// The reason, if that cannot be decided now.
    fn allows_any<'a>(
        &'a self,
        subjects: &'a [String],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool, String>>;
}

/// Returns the topic of `TOPIC-key`, `TOPIC-value` or `TOPIC-com.example.Record`.
pub fn topic_of_subject(subject: &str) -> Option<TopicName> {
    let (topic, _) = subject.rsplit_once('-')?;
    topic.parse().ok()
}

/// The rights that every reader of a topic has.
struct TopicRights(TopicName);

impl SubjectRights for TopicRights {
    fn allows_any<'a>(
        &'a self,
        subjects: &'a [String],
        _: Deadline,
    ) -> BoxFuture<'a, Result<bool, String>> {
        let mut topics = subjects.iter().filter_map(|it| topic_of_subject(it));
        let is_allowed = topics.any(|topic| topic == self.0);
        Box::pin(async move { Ok(is_allowed) })
    }
}

/// The schemas that a reader may see. It is cheap to clone.
#[derive(Clone)]
pub struct SchemaRights(Option<Arc<dyn SubjectRights>>);

impl SchemaRights {
    pub const ALL: Self = Self(None);

    pub fn limited(rights: impl SubjectRights + 'static) -> Self {
        Self(Some(Arc::new(rights)))
    }

    /// Returns the schemas that every reader of this topic may see.
    pub fn of_topic(topic: TopicName) -> Self {
        Self::limited(TopicRights(topic))
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.0.is_some()
    }
}

impl fmt::Debug for SchemaRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_limited() { "limited" } else { "all" })
    }
}

/// The schema of a record, for one reader.
pub struct ReadSchema {
    pub(crate) schema: Arc<RegisteredSchema>,
    /// Only the filters of the reader's roles may use a hidden schema.
    pub(crate) is_hidden: bool,
}

impl From<Arc<RegisteredSchema>> for ReadSchema {
    fn from(schema: Arc<RegisteredSchema>) -> Self {
        let is_hidden = false;
        Self { schema, is_hidden }
    }
}

impl CachedSchemaRegistry {
    /// Returns the schema that a record names, and whether the reader may see it. The errors are those
    /// of [`find`](Self::find).
    pub fn for_reader<'a>(
        &'a self,
        id: SchemaId,
        rights: &'a SchemaRights,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<ReadSchema, SchemaError>> {
        Box::pin(async move {
            let found = self.by_id(id, deadline).await;
            // The reason why a schema is unusable can quote it.
            if let Some(rights) = &rights.0
                && matches!(found, Ok(_) | Err(SchemaError::Unusable(_)))
                && !self
                    .is_visible(id, found.as_deref().ok(), &**rights, deadline)
                    .await?
            {
                let schema = found.map_err(|_| SchemaError::Unusable(HIDDEN.to_owned()))?;
                let is_hidden = true;
                return Ok(ReadSchema { schema, is_hidden });
            }
            found.map(ReadSchema::from)
        })
    }

    async fn is_visible(
        &self,
        id: SchemaId,
        cached: Option<&RegisteredSchema>,
        rights: &dyn SubjectRights,
        deadline: Deadline,
    ) -> Result<bool, SchemaError> {
        let allows_any = async |subjects: &[String]| {
            let is_allowed = rights.allows_any(subjects, deadline).await;
            is_allowed.map_err(SchemaError::Unavailable)
        };
        if let Some(subjects) = cached.map(|schema| schema.subjects.lock().clone())
            && allows_any(&subjects).await?
        {
            return Ok(true);
        }
        // A schema keeps its id when it is registered for another topic, so only a new list can hide it.
        let inner = Arc::clone(&self.inner);
        let asking = async move { inner.client.subjects_of(id).await };
        let subjects: Arc<[String]> = match self.run_until(asking, deadline).await {
            Err(SchemaError::Unavailable(reason)) => {
                let reason = format!("it does not list the subjects of the id {id}: {reason}");
                return Err(SchemaError::Unavailable(reason));
            }
            listed => listed?.into(),
        };
        if let Some(schema) = cached {
            *schema.subjects.lock() = Arc::clone(&subjects);
        }
        allows_any(&subjects).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::tests::{CACHE_BYTES, serve_paths};

    const GUID: &str = "6ba7b810-9dad-11d1-80b4-00c04fd430c8";

    /// Apicurio cannot be used, because it has neither GUIDs nor contexts.
    #[tokio::test]
    async fn a_schema_is_hidden_unless_the_registry_lists_an_allowed_subject() {
        let schema = json!({"schema": "\"int\""});
        let ids = json!([{"context": ".other", "id": 2}, {"context": ".", "id": 1}]);
        let versions = json!([{"subject": ":.prod:orders-value", "version": 1}]);
        let unusable = json!({"schema": "", "schemaType": "SECRET"});
        let responses = [
            (format!("/schemas/guids/{GUID}"), &schema),
            (format!("/schemas/guids/{GUID}/ids"), &ids),
            ("/schemas/ids/1/versions?deleted=true".to_owned(), &versions),
            ("/schemas/ids/2".to_owned(), &schema),
            ("/schemas/ids/3".to_owned(), &unusable),
        ];
        let responses = responses.map(|(path, body)| (path, body.to_string()));
        let registry = serve_paths(responses.into(), CACHE_BYTES).await;
        let is_hidden = async |id, topic: &str| {
            let rights = SchemaRights::of_topic(topic.parse().unwrap());
            let deadline = Deadline::after(Duration::from_secs(60));
            let found = registry.for_reader(id, &rights, deadline).await;
            found.map(|it| it.is_hidden)
        };
        let guid = SchemaId::Guid(GUID.parse().unwrap());
        assert_eq!(is_hidden(guid, "orders").await, Ok(false));
        assert_eq!(is_hidden(guid, "bills").await, Ok(true));
        let [unlisted, unusable, unknown] = [2, 3, 4].map(SchemaId::Number);
        assert_eq!(is_hidden(unlisted, "orders").await, Ok(true));
        let without_details = Err(SchemaError::Unusable(HIDDEN.to_owned()));
        assert_eq!(is_hidden(unusable, "orders").await, without_details);
        let not_found = Err(SchemaError::NotFound);
        assert_eq!(is_hidden(unknown, "orders").await, not_found);
    }
}
