//! Handles `GET /`, `GET /health` and `GET /topics`.

use sluice_api_types::topics::ListedTopic;
use tokio::time::timeout_at;

use super::{IsoTime, default_group};
use crate::admin::scope::lists;
use crate::prelude::*;

operation! {
    /// Returns the version of Sluice and the most important paths.
    ROOT: GET "/" => serve_here(root),
    access: Public,
    errors: &[],
    openapi: {
        operation_id = "root",
        responses((status = 200, description = "The version and the paths", body = RootResponse)),
    }
}

/// The version of Sluice, and the most important paths.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"message": "Sluice, an HTTP proxy in front of Apache Kafka", "version": "0.1.0", "endpoints": {"health": "/health", "consume": "/consume", "topics": "/topics", "docs": "/docs"}}))]
#[schema(as = RootResult)]
struct RootResponse {
    endpoints: Endpoints,
    message: &'static str,
    version: &'static str,
}

/// The most important paths.
#[derive(Serialize, ToSchema)]
struct Endpoints {
    consume: &'static str,
    docs: &'static str,
    health: &'static str,
    topics: &'static str,
}

async fn root(_: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    Reply::json(&RootResponse {
        endpoints: Endpoints {
            consume: "/consume",
            docs: "/docs",
            health: "/health",
            topics: "/topics",
        },
        message: "Sluice, an HTTP proxy in front of Apache Kafka",
        version: env!("CARGO_PKG_VERSION"),
    })
}

operation! {
    /// Reports whether Kafka can be reached.
    ///
    /// The node asks Kafka at most once a second, and waits for the response for up to one second.
    /// Do not use this path for a load balancer, because it fails on all nodes at once: use
    /// `/readyz`.
    HEALTH: GET "/health" => serve_here(health),
    access: Public,
    errors: &[],
    openapi: {
        operation_id = "health",
        responses(
            (status = 200, description = "Kafka can be reached", body = HealthResponse),
            (status = 503, description = "Kafka cannot be reached", body = HealthResponse),
        ),
    }
}

/// Whether the node can reach Kafka.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"status": "healthy", "timestamp": "2024-01-06T10:40:00.123000Z", "kafka_connected": true}))]
#[schema(as = HealthResult)]
struct HealthResponse {
    kafka_connected: bool,
    status: HealthStatus,
    /// The time of the response.
    #[schema(value_type = IsoTime)]
    timestamp: Option<String>,
}

/// `healthy` if the node can reach Kafka, otherwise `unhealthy`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum HealthStatus {
    Healthy,
    Unhealthy,
}

async fn health(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    let deadline = request.times().step_deadline(RequestStep::CheckKafka);
    let checking = timeout_at(deadline.instant(), state.kafka.was_reachable());
    let is_connected = checking.await == Ok(true);
    let now = state.clock.now().rfc3339();
    let response = Reply::json(&HealthResponse {
        kafka_connected: is_connected,
        status: if is_connected {
            HealthStatus::Healthy
        } else {
            HealthStatus::Unhealthy
        },
        timestamp: now.map(|now| now.to_string()),
    })?;
    Ok(if is_connected {
        response
    } else {
        response.unavailable()
    })
}

operation! {
    /// Lists the topics that Kafka shows to Sluice, sorted by name.
    ///
    /// Topics whose names begin with `__` are left out, and with access control those that the
    /// principal may neither read nor write.
    TOPICS: GET "/topics" => serve_here(topics),
    errors: &[KAFKA_ERRORS],
    openapi: {
        operation_id = "topics",
        responses((status = 200, description = "The topics", body = Vec<ListedTopic>)),
    }
}

async fn topics(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let topics = lists::topics(request).await?;
    let listed = topics.iter().map(|(name, partitions)| ListedTopic {
        group_id: default_group(name).ok().map(ApiGroupId),
        partitions: *partitions,
        topic: ApiTopicName(name.clone()),
    });
    Reply::json(&listed.collect::<Vec<_>>())
}
