//! Sends spans to a collector, in batches and on a thread of its own. A request never waits for the
//! collector: if the queue is full, its spans are dropped.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, mpsc as blocking};
use std::time::Duration;
use std::{fs, mem, thread};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Identity};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::otlp::{self, ExportRequest, KeyValue, Resource, ResourceSpans, Scope, ScopeSpans};
use super::settings::{Sampler, Settings};
use crate::{http_client_builder, root_cause};

/// How long the end of the process waits until the last spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The pauses before a batch is sent again. After the last attempt, it is dropped.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Is set if export is on.
pub(super) static EXPORTER: OnceLock<Exporter> = OnceLock::new();

/// How many spans had no room in the queue since this was last logged.
static DROPPED_SPANS: AtomicU64 = AtomicU64::new(0);

pub(super) struct Exporter {
    pub(super) sampler: Sampler,
    queue: mpsc::Sender<Queued>,
}

enum Queued {
    Span(otlp::Span),
    /// Is dropped when all spans before it are sent.
    Flush(blocking::Sender<()>),
}

impl Exporter {
    pub(super) fn push(&self, span: otlp::Span) {
        if self.queue.try_send(Queued::Span(span)).is_err() {
            DROPPED_SPANS.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Starts the export, if the variables ask for it. A mistake in them is only logged, as
/// OpenTelemetry's specification says.
pub(in crate::telemetry) fn start(env: &BTreeMap<String, String>) {
    if let Err(error) = try_start(env) {
        tracing::warn!(%error, "traces are not exported");
    }
}

fn try_start(env: &BTreeMap<String, String>) -> Result<(), Box<dyn Error>> {
    let Some(settings) = Settings::read(env)? else {
        return Ok(());
    };
    let (client, sampler) = (http_client(&settings)?, settings.sampler);
    let collector = settings.url.origin().ascii_serialization();
    let (queue, queued) = mpsc::channel(settings.max_queued_spans);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    thread::Builder::new()
        .name("sluice-traces".to_owned())
        .spawn(move || runtime.block_on(export(&client, &settings, queued)))?;
    EXPORTER.get_or_init(|| Exporter { sampler, queue });
    tracing::info!(collector, "traces are exported");
    Ok(())
}

/// Waits a short time until the spans in the queue are sent.
pub(in crate::telemetry) fn flush() {
    let (sender, sent) = blocking::channel();
    let queued = EXPORTER.get().map(|it| it.queue.try_send(Queued::Flush(sender)));
    if matches!(queued, Some(Ok(()))) {
        let _ = sent.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn http_client(settings: &Settings) -> Result<Client, Box<dyn Error>> {
    let read = |path| fs::read(path).map_err(|error| format!("{path} cannot be read: {error}"));
    // The headers must reach only the configured URL.
    let mut http = http_client_builder()
        .redirect(Policy::none())
        .default_headers(settings.headers.clone())
        .timeout(settings.timeout);
    if let Some(path) = &settings.ca_file {
        http = http.tls_certs_only(Certificate::from_pem_bundle(&read(path)?)?);
    } else if settings.url.scheme() == "http" {
        // HTTP needs no certificates, and some machines have none.
        http = http.tls_certs_only([]);
    }
    if let Some((certificate, key)) = &settings.identity_files {
        let pem = [read(certificate)?, read(key)?].join(&b'\n');
        http = http.identity(Identity::from_pem(&pem)?);
    }
    Ok(http.build().map_err(|error| root_cause(&error))?)
}

async fn export(client: &Client, settings: &Settings, mut queued: mpsc::Receiver<Queued>) {
    let mut spans = Vec::new();
    let mut send_at = Instant::now();
    loop {
        let next = match spans.is_empty() {
            true => queued.recv().await,
            false => timeout_at(send_at, queued.recv()).await.unwrap_or_default(),
        };
        let _flushed = match next {
            Some(Queued::Span(span)) => {
                if spans.is_empty() {
                    send_at = Instant::now() + settings.delay;
                }
                spans.push(span);
                if spans.len() < settings.max_batch_spans {
                    continue;
                }
                None
            }
            Some(Queued::Flush(flushed)) => Some(flushed),
            None => None,
        };
        let count = spans.len();
        if count > 0
            && let Err(error) = send(client, settings, mem::take(&mut spans)).await
        {
            tracing::warn!(spans = count, %error, "the collector has not taken spans");
        }
        if let spans @ 1.. = DROPPED_SPANS.swap(0, Ordering::Relaxed) {
            tracing::warn!(spans, "spans are dropped, because their queue is full");
        }
    }
}

async fn send(
    client: &Client,
    settings: &Settings,
    spans: Vec<otlp::Span>,
) -> Result<(), Box<dyn Error>> {
    let attributes = settings.resource.iter();
    let attributes = attributes.map(|(key, it)| KeyValue::new(key, otlp::Value::Text(it.clone())));
    let name = "sluice".to_owned();
    let resource_spans = ResourceSpans {
        resource: Resource { attributes: attributes.collect() },
        scope_spans: ScopeSpans { scope: Scope { name }, spans },
    };
    let mut body = ExportRequest { resource_spans }.encode_to_vec();
    if settings.uses_gzip {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&body)?;
        body = gzip.finish()?;
    }
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        let mut request = client.post(settings.url.clone());
        if settings.uses_gzip {
            request = request.header(CONTENT_ENCODING, "gzip");
        }
        let request = request.header(CONTENT_TYPE, "application/x-protobuf");
        let (error, can_retry) = match request.body(body.clone()).send().await {
            Ok(answer) if answer.status().is_success() => return Ok(()),
            Ok(answer) => (
                format!("the answer has the status {}", answer.status()),
                matches!(answer.status().as_u16(), 429 | 502..=504),
            ),
            Err(error) => (root_cause(&error.without_url()), true),
        };
        sleep(delays.next().filter(|_| can_retry).ok_or(error)?).await;
    }
}
