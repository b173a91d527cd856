//! Tells whether a topic is compacted, for clients that must not miss a record.
//!
//! A reader cannot tell the offsets that compaction has removed from those of transaction markers, so
//! only the topic's settings show it. A feed remembers them for all its clients.

use std::time::Duration;

use sluice_kafka::admin::Admin;
use sluice_runtime::Deadline;
use tokio::time::Instant;

use crate::{Error, StreamSpec, TopicStreams};

const SETTINGS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long Kafka is not asked again about a topic without compaction.
const MAX_AGE: Duration = Duration::from_secs(20);
/// The same for a compacted topic. Its owner may change the setting, and try again at once.
const MAX_AGE_IF_COMPACTED: Duration = Duration::from_secs(1);

/// What Kafka has last said about the compaction of a topic.
#[derive(Clone, Copy)]
pub(crate) struct Compaction {
    is_on: bool,
    read_at: Instant,
}

impl Compaction {
    fn is_current(&self) -> bool {
        let max_age = if self.is_on {
            MAX_AGE_IF_COMPACTED
        } else {
            MAX_AGE
        };
        self.read_at.elapsed() < max_age
    }
}

impl TopicStreams {
    /// Returns whether a topic of this stream is known to be compacted. That is not known if Kafka hides
    /// the settings from the stream's user, or does not respond.
    ///
    /// # Errors
    /// [`Error::TooManyTopics`].
    pub async fn has_compacted_topic(&self, spec: &StreamSpec) -> Result<bool, Error> {
        for topic in &spec.selection.topics {
            let feed = self.feed(topic, &spec.identity, spec.principal.as_ref())?;
            let mut known = feed.compaction.lock().await;
            if !known.is_some_and(|it| it.is_current()) {
                let admin = Admin {
                    kafka: &self.0.kafka,
                    identity: spec.identity.clone(),
                    deadline: Deadline::after(SETTINGS_TIMEOUT),
                };
                // Boxed, because the future is large, and Kafka is seldom asked.
                let response = Box::pin(admin.is_compacted(topic)).await;
                *known = Some(Compaction {
                    is_on: response.unwrap_or(false),
                    read_at: Instant::now(),
                });
            }
            if known.is_some_and(|it| it.is_on) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
