//! Serves the metrics, and the recent rates of some of them.

use prometheus::TextEncoder;
use prometheus::proto::MetricFamily;
use sluice_api_types::admin::Rates;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::prelude::*;

operation! {
    /// Returns all metrics, in the Prometheus text format.
    METRICS: GET "/metrics" => serve_here(metrics),
    access: Admin(Metrics),
    response_type: Other,
    errors: &[],
    openapi: {
        operation_id = "metrics",
        responses((status = 200, description = "The metrics, in the Prometheus text format", body = String, content_type = "text/plain")),
    }
}

async fn metrics(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let state = request.state();
    // This also updates the metrics of the Kafka consumers that wait to be closed.
    state.sessions.closer_backlog();
    let families = gather(state.metrics.clone()).await?;
    let text = TextEncoder::new()
        .encode_to_string(&families)
        .map_err(|error| Problem::internal(format!("cannot encode the metrics: {error}")))?;
    Ok(Reply::new("text/plain; version=0.0.4; charset=utf-8", text))
}

/// Collects the metrics on another thread, for one scrape at a time. This takes the lock of each queue,
/// for which the probes on this thread must not wait.
async fn gather(registry: prometheus::Registry) -> Result<Vec<MetricFamily>, Problem> {
    static SCRAPING: Mutex<()> = Mutex::const_new(());
    let turn = SCRAPING.lock().await;
    let gathering = spawn_blocking(move || {
        let _turn = turn;
        registry.gather()
    });
    gathering
        .await
        .map_err(|error| Problem::internal(format!("cannot collect the metrics: {error}")))
}

operation! {
    /// Returns the rates of the whole cluster in the last 15 minutes, in steps of 5 s.
    RATES: GET "/api/rates" => serve_here(rates),
    access: Admin(Read),
    errors: &[],
    openapi: {
        operation_id = "rates",
        responses((status = 200, description = "The rates", body = Rates)),
    }
}

async fn rates(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let samples = request.state().monitor.rates();
    Reply::json(&Rates { samples })
}
