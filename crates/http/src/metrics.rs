//! Counts the requests of the HTTP API, and reports whether Kafka is reachable, for Prometheus.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use actix_web::http::{Method, StatusCode};
use prometheus::core::Collector;
use prometheus::{Error, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, Registry};
use prometheus_metric_storage::MetricStorage;
use tokio::time::Instant;

use sluice_calls::problem::Code;

/// The values of the label `method`. Clients may send any text as method, but the number of labels
/// must stay limited.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "other"];

/// The metrics of the HTTP API. Requests are counted by route template, not by path.
#[derive(Debug, MetricStorage)]
pub struct HttpMetrics {
    /// Responses, by method, route template, status and error code
    #[metric(
        name = "sluice_http_requests_total",
        labels("method", "route", "status", "code")
    )]
    requests: IntCounterVec,
    /// Responses with status 500, by error code
    #[metric(name = "sluice_http_internal_errors_total", labels("code"))]
    internal_errors: IntCounterVec,
    // Polls wait for up to five minutes.
    /// Time from a request's headers to its response's, including the wait of polls
    #[metric(
        name = "sluice_http_request_duration_seconds",
        labels("method", "route"),
        buckets(
            0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300
        )
    )]
    durations: HistogramVec,
    /// Requests whose client disconnected before the response
    #[metric(name = "sluice_http_requests_aborted_total", labels("method", "route"))]
    aborted: IntCounterVec,
    /// Requests being served
    #[metric(name = "sluice_http_in_flight_requests")]
    in_flight: IntGauge,
}

/// A cache of the [`HttpMetrics`] that most requests of one route template change. Each worker
/// thread has its own, so that it looks up their labels only once.
#[derive(Debug)]
pub(crate) struct RouteMetrics {
    route: &'static str,
    by_method: [MethodMetrics; METHODS.len()],
}

#[derive(Debug, Default)]
struct MethodMetrics {
    durations: OnceCell<Histogram>,
    /// Requests with status 200.
    succeeded: OnceCell<IntCounter>,
}

/// A guard that measures a request that is being served. If it is dropped before it is finished,
/// the client has disconnected.
#[derive(Debug)]
pub(crate) struct InFlightRequest<'a> {
    metrics: &'a HttpMetrics,
    /// The method and the route template.
    labels: [&'static str; 2],
    durations: &'a Histogram,
    succeeded: &'a OnceCell<IntCounter>,
    started_at: Instant,
    is_finished: bool,
}

impl RouteMetrics {
    pub(crate) fn new(route: &'static str) -> Self {
        Self {
            route,
            by_method: Default::default(),
        }
    }
}

impl HttpMetrics {
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        let metrics = Self::new(registry)?;
        // The counters start at 0, because Prometheus does not see an increase from nothing to 1.
        for meaning in Code::ALL.map(Code::info) {
            if meaning.status == StatusCode::INTERNAL_SERVER_ERROR {
                metrics.internal_errors.with_label_values(&[meaning.code]);
            }
        }
        Ok(metrics)
    }

    /// Returns the number of requests that are being served.
    pub fn in_flight(&self) -> i64 {
        self.in_flight.get()
    }

    /// Returns how many requests got an error since the process started, by its code.
    pub fn errors_by_code(&self) -> BTreeMap<String, u64> {
        let mut errors = BTreeMap::new();
        let families = self.requests.collect();
        for series in families.iter().flat_map(|family| family.get_metric()) {
            let labels = series.get_label().iter();
            let labels = BTreeMap::from_iter(labels.map(|label| (label.name(), label.value())));
            // A probe of a node that starts or drains is not a refused request.
            if labels["code"] != "ok" && labels["route"] != "/readyz" {
                *errors.entry(labels["code"].to_owned()).or_default() +=
                    series.get_counter().get_value() as u64;
            }
        }
        errors
    }

    /// Returns how many requests got the status 500 since the process started.
    pub fn internal_errors(&self) -> u64 {
        sluice_runtime::values_by_label(&self.internal_errors)
            .values()
            .sum()
    }

    /// Starts to measure a request that has arrived at `started_at`.
    pub(crate) fn start_request<'a>(
        &'a self,
        route: &'a RouteMetrics,
        method: &Method,
        started_at: Instant,
    ) -> InFlightRequest<'a> {
        self.in_flight.inc();
        let known = METHODS.iter().position(|label| *label == method.as_str());
        let index = known.unwrap_or(METHODS.len() - 1);
        let labels = [METHODS[index], route.route];
        let cached = &route.by_method[index];
        let durations = || self.durations.with_label_values(&labels);
        InFlightRequest {
            metrics: self,
            labels,
            durations: cached.durations.get_or_init(durations),
            succeeded: &cached.succeeded,
            started_at,
            is_finished: false,
        }
    }
}

impl InFlightRequest<'_> {
    /// Records the response of the request.
    pub(crate) fn finish(mut self, status: StatusCode, code: Option<&'static str>) {
        self.is_finished = true;
        self.durations
            .observe(self.started_at.elapsed().as_secs_f64());
        let [method, route] = self.labels;
        let responded = || {
            let labels = [method, route, status.as_str(), code.unwrap_or("ok")];
            self.metrics.requests.with_label_values(&labels)
        };
        match code {
            None if status == StatusCode::OK => self.succeeded.get_or_init(responded).inc(),
            _ => responded().inc(),
        }
        if status == StatusCode::INTERNAL_SERVER_ERROR {
            let code = code.unwrap_or("internal");
            self.metrics
                .internal_errors
                .with_label_values(&[code])
                .inc();
        }
    }
}

impl Drop for InFlightRequest<'_> {
    fn drop(&mut self) {
        self.metrics.in_flight.dec();
        if !self.is_finished {
            let aborted = &self.metrics.aborted;
            aborted.with_label_values(&self.labels).inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sluice_calls::problem::Code;

    fn internal_errors(registry: &Registry) -> Vec<(String, f64)> {
        let families = registry.gather();
        let name = "sluice_http_internal_errors_total";
        let family = families.iter().find(|family| family.name() == name);
        let counts = family.into_iter().flat_map(|family| family.get_metric());
        let count = |metric: &prometheus::proto::Metric| {
            let code = metric.get_label()[0].value().to_owned();
            (code, metric.get_counter().get_value())
        };
        counts.map(count).collect()
    }

    #[test]
    fn responses_with_500_are_counted_from_0() {
        let registry = Registry::new();
        let metrics = HttpMetrics::register(&registry).unwrap();
        let codes = Code::ALL.iter().map(|code| code.info());
        let codes = codes.filter(|meaning| meaning.status == StatusCode::INTERNAL_SERVER_ERROR);
        let mut expected: Vec<_> = codes
            .map(|meaning| (meaning.code.to_owned(), 0.0))
            .collect();
        expected.sort_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(internal_errors(&registry), expected);

        let route = RouteMetrics::new("/livez");
        let response = |status, code| {
            metrics
                .start_request(&route, &Method::GET, Instant::now())
                .finish(status, code)
        };
        response(StatusCode::INTERNAL_SERVER_ERROR, Some("internal"));
        response(StatusCode::INTERNAL_SERVER_ERROR, None);
        response(StatusCode::SERVICE_UNAVAILABLE, Some("shutting_down"));
        response(StatusCode::OK, None);
        expected[0].1 = 2.0;
        assert_eq!(internal_errors(&registry), expected);
    }
}
