//! Starts the export of spans. OpenTelemetry's SDK sends them in batches, on a thread of its own. A
//! request never waits for the collector: if the SDK's queue is full, its spans are dropped.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Identity};
use tokio::runtime;

use crate::{http_client_builder, root_cause, send_request};

/// How long the end of the process waits until the last spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Set if export is on.
pub(super) static EXPORT: OnceLock<Export> = OnceLock::new();

pub(super) struct Export {
    provider: SdkTracerProvider,
    pub(super) tracer: SdkTracer,
}

struct Variables<'a>(&'a BTreeMap<String, String>);

impl Variables<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(|value| value.trim());
        value.filter(|value| !value.is_empty())
    }

    /// Returns a setting of the exporter: that for traces, or else that for all signals.
    fn otlp(&self, name: &str) -> Option<&str> {
        let general = || self.get(&format!("OTEL_EXPORTER_OTLP_{name}"));
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(general)
    }

    fn ask_for_export(&self) -> Result<bool, String> {
        let disabled = self.get("OTEL_SDK_DISABLED");
        let is_on = match self.get("OTEL_TRACES_EXPORTER") {
            _ if disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")) => false,
            None => self.otlp("ENDPOINT").is_some(),
            Some("otlp") => true,
            Some("none") => false,
            Some(other) => {
                return Err(format!(
                    "OTEL_TRACES_EXPORTER must be otlp or none, not {other}"
                ));
            }
        };
        match self.otlp("PROTOCOL") {
            Some(other) if is_on && other != "http/protobuf" => Err(format!(
                "OTEL_EXPORTER_OTLP_PROTOCOL must be http/protobuf (port 4318), not {other}"
            )),
            _ => Ok(is_on),
        }
    }
}

/// Starts the export, if the variables ask for it. A mistake in them is only logged, as
/// OpenTelemetry's specification says.
pub(in crate::telemetry) fn start(env: &BTreeMap<String, String>) {
    if let Err(error) = try_start(&Variables(env)) {
        tracing::warn!(%error, "traces are not exported");
    }
}

fn try_start(env: &Variables<'_>) -> Result<(), Box<dyn Error>> {
    if !env.ask_for_export()? {
        return Ok(());
    }
    let exporter = SpanExporter::builder().with_http();
    let exporter = exporter
        .with_http_client(CollectorClient::new(env)?)
        .build()?;
    let name = env.get("OTEL_SERVICE_NAME");
    let resource = Resource::builder_empty()
        .with_service_name("sluice")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name.map(|name| KeyValue::new("service.name", name.to_owned())));
    let provider = SdkTracerProvider::builder().with_resource(resource.build());
    let provider = provider.with_batch_exporter(exporter).build();
    let tracer = provider.tracer("sluice");
    EXPORT.get_or_init(|| Export { provider, tracer });
    tracing::info!("traces are exported");
    Ok(())
}

/// Waits a short time until the last spans are sent. Later ones are dropped.
pub(in crate::telemetry) fn flush() {
    let ended = EXPORT
        .get()
        .map(|it| it.provider.shutdown_with_timeout(FLUSH_TIMEOUT));
    if let Some(Err(error)) = ended {
        tracing::warn!(%error, "the last spans are not exported");
    }
}

/// The client for the requests of the SDK, whose thread has no runtime for them.
#[derive(Debug)]
struct CollectorClient(Client);

impl CollectorClient {
    fn new(env: &Variables<'_>) -> Result<Self, Box<dyn Error>> {
        let read = |path| fs::read(path).map_err(|error| format!("{path} cannot be read: {error}"));
        let timeout = env.otlp("TIMEOUT").and_then(|millis| millis.parse().ok());
        // The headers must reach only the configured URL. A connection ends with its runtime.
        let mut http = http_client_builder()
            .redirect(Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(Duration::from_millis(timeout.unwrap_or(10_000)));
        if let Some(path) = env.otlp("CERTIFICATE") {
            http = http.tls_certs_only(Certificate::from_pem_bundle(&read(path)?)?);
        } else if env
            .otlp("ENDPOINT")
            .is_none_or(|url| url.starts_with("http:"))
        {
            // HTTP needs no certificates, and some machines have none.
            http = http.tls_certs_only([]);
        }
        if let Some((certificate, key)) = env.otlp("CLIENT_CERTIFICATE").zip(env.otlp("CLIENT_KEY"))
        {
            let pem = [read(certificate)?, read(key)?].join(&b'\n');
            http = http.identity(Identity::from_pem(&pem)?);
        }
        Ok(Self(http.build().map_err(|error| root_cause(&error))?))
    }
}

#[async_trait::async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(runtime.block_on(send_request(&self.0, request))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_is_on_with_an_endpoint_unless_it_is_turned_off() {
        let is_on = |variables: &str| {
            let variables = variables.split(' ').filter_map(|it| it.split_once('='));
            let env = variables.map(|(name, value)| (format!("OTEL_{name}"), value.to_owned()));
            Variables(&env.collect()).ask_for_export()
        };
        assert_eq!(is_on("EXPORTER_OTLP_PROTOCOL=grpc"), Ok(false));
        assert_eq!(is_on("TRACES_EXPORTER=otlp"), Ok(true));
        let on = "EXPORTER_OTLP_TRACES_ENDPOINT=http://a";
        assert_eq!(is_on(on), Ok(true));
        assert_eq!(is_on(&format!("{on} SDK_DISABLED=TRUE")), Ok(false));
        assert_eq!(is_on(&format!("{on} TRACES_EXPORTER=none")), Ok(false));
        let refused = is_on(&format!("{on} EXPORTER_OTLP_PROTOCOL=grpc"));
        assert!(refused.unwrap_err().contains("must be http/protobuf"));
    }
}
