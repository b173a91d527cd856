//! Says with which schemas a caller's records are decoded: those of the topics that it may read, and
//! those of the subjects in its `view_schemas`.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use sluice_access_rules::{Caller, RequiredRights};
use sluice_formats::{SchemaRights, SubjectRights, topic_of_subject};
use sluice_kafka::Kafka;
use sluice_kafka::admin::Admin;
use sluice_runtime::Deadline;
use sluice_types::TopicName;

/// Returns the schemas that this caller may see.
pub fn schema_rights(caller: &Caller, kafka: &Arc<Kafka>) -> SchemaRights {
    if !kafka.has_schema_registry() || can_view(caller, "*") {
        return SchemaRights::ALL;
    }
    SchemaRights::limited(CallerRights {
        caller: caller.clone(),
        kafka: Arc::clone(kafka),
    })
}

struct CallerRights {
    caller: Caller,
    kafka: Arc<Kafka>,
}

impl SubjectRights for CallerRights {
    fn allows_any<'a>(
        &'a self,
        subjects: &'a [String],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            let caller = &self.caller;
            if subjects.iter().any(|subject| can_view(caller, subject)) {
                return Ok(true);
            }
            let topics = subjects
                .iter()
                .filter_map(|subject| topic_of_subject(subject));
            #[expect(clippy::disallowed_methods, reason = "Kafka is asked below")]
            let rules = caller.rules_only();
            let topics: BTreeSet<TopicName> = topics.filter(|it| !rules.hide_records(it)).collect();
            if !caller.has_kafka_login() {
                return Ok(!topics.is_empty());
            }
            let admin = Admin {
                kafka: &self.kafka,
                identity: caller.kafka_identity(),
                deadline,
            };
            let may_read = admin.may_read_any(topics).await;
            may_read.map_err(|error| format!("Kafka does not say who may see a schema: {error}"))
        })
    }
}

fn can_view(caller: &Caller, subject: &str) -> bool {
    caller.is_granted(&RequiredRights::viewing_schemas(subject))
}
