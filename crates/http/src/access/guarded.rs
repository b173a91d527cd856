//! Gives handlers the [guarded](sluice_services::Guarded) parts of the node, for their caller.

use sluice_access::usage::RecordCounts;
use sluice_access_rules::RequiredRights;
use sluice_formats::Serializer;
use sluice_kafka::admin::Admin;
use sluice_kafka::{Delivery, Error, ProduceRequest, Producers, RefusedRecords};
use sluice_runtime::{Deadline, Reservation};
use sluice_streams::TopicStreams;
use sluice_types::{GroupId, TopicName};

use crate::request::context::RequestContext;
use sluice_calls::problem::Problem;

/// The producers of the node, for the writes of one request. All of them count in the usage of its
/// caller and of their topic.
pub struct RequestProducers<'a> {
    request: &'a RequestContext,
    producers: &'a Producers,
}

impl RequestProducers<'_> {
    /// Returns the size of the largest record, in bytes.
    pub fn max_record_bytes(&self) -> usize {
        self.producers.max_record_bytes()
    }

    /// Returns the number of partitions of a topic, as the caller's producers know it.
    ///
    /// # Errors
    /// Those of [`Producers::partition_count`].
    pub async fn partition_count(
        &self,
        topic: &TopicName,
        deadline: Deadline,
    ) -> Result<i32, Error> {
        let identity = self.request.caller().kafka_identity();
        let asking = self.producers.partition_count(topic, &identity, deadline);
        asking.await
    }

    /// Returns the records that would be refused, like [`Producers::find_refused`].
    ///
    /// # Errors
    /// Those of [`Producers::find_refused`].
    pub async fn find_refused(
        &self,
        records: &ProduceRequest,
        serializers: [Serializer; 2],
        body: &Reservation,
        deadline: Deadline,
    ) -> Result<RefusedRecords, Error> {
        let identity = self.request.caller().kafka_identity();
        self.producers
            .find_refused(records, serializers, body, &identity, deadline)
            .await
    }

    /// Puts records into the queue of the caller's producer, like [`Producers::enqueue`].
    ///
    /// # Errors
    /// Those of [`Producers::enqueue`].
    pub async fn enqueue(
        &self,
        records: ProduceRequest,
        body: Reservation,
        deadline: Deadline,
    ) -> Result<Delivery, Error> {
        let caller = self.request.caller();
        let identity = caller.kafka_identity();
        let principal = caller.sharing_principal();
        let topic = records.topic.clone();
        let delivery = self
            .producers
            .enqueue(records, body, &identity, principal, deadline)
            .await?;
        // Not after the acknowledgement, for which a client that has left does not wait.
        let written = RecordCounts {
            records: delivery.queued_records as u64,
            bytes: delivery.queued_bytes as u64,
        };
        let usage = &self.request.state().usage;
        usage.count_write(caller, &topic, written);
        Ok(delivery)
    }
}

impl RequestContext {
    /// Returns the producers, to write to this topic.
    ///
    /// # Errors
    /// If the caller may not write to it. Such a request was refused before its handler was called,
    /// unless [`required_rights`](crate::routing::Input::required_rights) leaves out the topic.
    pub fn producers(&self, topic: &TopicName) -> Result<RequestProducers<'_>, Problem> {
        let allowed = self.state().guarded.producers(self.caller(), topic);
        Ok(RequestProducers {
            request: self,
            producers: allowed.ok_or_else(topic_left_out)?,
        })
    }

    /// Returns whether Sluice keeps data of its own in this group. No client can see or use it.
    pub fn is_reserved_group(&self, group: &GroupId) -> bool {
        self.state().guarded.is_reserved_group(group)
    }

    /// Returns what reads topics without a session, to read with these rights.
    ///
    /// # Errors
    /// Like [`producers`](Self::producers), if the caller does not have them.
    pub fn topic_streams(&self, required: &RequiredRights<'_>) -> Result<&TopicStreams, Problem> {
        let allowed = self.state().guarded.topic_streams(self.caller(), required);
        allowed.ok_or_else(topic_left_out)
    }

    /// Returns what asks Kafka about brokers, topics and groups, as the caller's Kafka user.
    pub fn admin(&self) -> Admin<'_> {
        Admin {
            kafka: &self.state().kafka,
            identity: self.caller().kafka_identity(),
            deadline: self.times().work_deadline,
        }
    }
}

fn topic_left_out() -> Problem {
    Problem::internal("a handler uses a topic that the required rights of its request leave out")
}

#[cfg(test)]
mod tests {
    use actix_web::http::Method;
    use actix_web::http::header::HeaderValue;
    use actix_web::test::TestRequest;
    use sluice_cluster::sessions::RoutedRequest;
    use tokio::time::Instant;

    use super::*;
    use crate::reply::Reply;
    use crate::route::Route;
    use crate::state::AppState;
    use sluice_access_rules::Caller;

    static ROUTE: Route = Route::for_tests(Method::POST, "/", |_| {
        Box::pin(async { Ok(Reply::no_content()) })
    });

    /// Returns a request of a caller with these rights.
    fn request_of(rights: &str) -> RequestContext {
        RequestContext::new(
            AppState::for_tests(),
            &ROUTE,
            TestRequest::default().to_request(),
            None,
            HeaderValue::from_static("request"),
            Instant::now(),
            RoutedRequest::from_client(Caller::for_tests("billing", rights)),
        )
    }

    #[actix_web::test]
    async fn a_handler_reaches_only_topics_that_the_caller_may_use() {
        let request = request_of("read = [\"orders\"]\nwrite = [\"invoices\"]");
        let all = sluice_types::ReadFilter::default();
        let [orders, invoices] = ["orders", "invoices"].map(|topic| topic.parse().unwrap());
        let may_read = |topic: &TopicName| {
            let required = RequiredRights::reading([topic], &all);
            request.topic_streams(&required).is_ok()
        };
        assert!(may_read(&orders) && request.producers(&invoices).is_ok());
        assert!(!may_read(&invoices) && request.producers(&orders).is_err());
    }
}
