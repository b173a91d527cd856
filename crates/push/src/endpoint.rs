//! Sends one message to its endpoint, and reads the response.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use reqwest::header::{HeaderValue, RETRY_AFTER};
use reqwest::{Client, Method, Request, Response, redirect};
use sluice_access::usage::{RecordCounts, Usage};
use sluice_access::webhook::standard_signature;
use sluice_access_rules::Caller;
use sluice_config::{LimitSettings, PushSettings};
use sluice_formats::RecordEncoder;
use sluice_queues::{MAX_HOLD, Message};
use sluice_runtime::telemetry::traces::{TRACEPARENT, TraceSpan};
use sluice_runtime::{
    Deadline, Reservation, ResponseBudget, WaitingShare, http_client_builder, root_cause,
};
use sluice_types::{Clock, PushSpec, Timestamp};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;
use uuid::Uuid;

use crate::event::{Event, EventError, trace_of};
use crate::flow::FailureKind;
use crate::resolver::CheckingResolver;
use crate::target::{MAX_TOKEN_BYTES, Target, Tls};

/// The response header with which an endpoint rejects a message, if its value is `true`.
const REJECT: &str = "sluice-reject";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Shorter than that of common servers, so that no request meets a connection that is being closed.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// How much of a response's body is read, and how much of it a dead letter gets.
const MAX_BODY_BYTES: usize = 2 * MAX_TOKEN_BYTES;
const EXCERPT_LENGTH: usize = 300;

/// An excerpt with this many consecutive bytes of a credential is left out.
const TOKEN_PART_BYTES: usize = 8;

/// A larger body is signed on a thread for blocking calls.
const MAX_INLINE_BYTES: usize = 256 << 10;

pub(crate) fn new_client(settings: &PushSettings, tls: &Tls) -> Result<Client, String> {
    let builder = tls
        .configure(http_client_builder())?
        .dns_resolver(CheckingResolver::new(&settings.allowed_networks))
        // A proxy would resolve the name itself, without the check.
        .no_proxy()
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_TIMEOUT);
    builder.build().map_err(|error| root_cause(&error))
}

pub(crate) enum SendError {
    /// The message can never be sent, for this reason.
    Invalid(String),
    /// The endpoint wants the message to become a dead letter, for this reason.
    Rejected(String),
    Failed(Failure),
    /// The converted message needs this many bytes, which the queue's other requests do not leave.
    NoMemory(u64),
    /// The message has waited too long for its turn to be converted.
    Busy,
}

pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    /// The status, or why there is none.
    pub(crate) summary: String,
    /// The start of the response's body. It may repeat the message.
    pub(crate) excerpt: String,
    pub(crate) retry_after: Duration,
}

impl Failure {
    /// Returns what the queue keeps as the message's last reason.
    pub(crate) fn reason(&self) -> String {
        if self.excerpt.is_empty() {
            self.summary.clone()
        } else {
            format!("{}: {}", self.summary, self.excerpt)
        }
    }
}

impl SendError {
    fn without_response(kind: FailureKind, summary: String) -> Self {
        Self::Failed(Failure {
            kind,
            summary,
            excerpt: String::new(),
            retry_after: Duration::ZERO,
        })
    }
}

/// All that the requests of a queue need. It is replaced when rights or secrets may have
/// changed.
pub(crate) struct Endpoint {
    pub(crate) push: PushSpec,
    pub(crate) target: Target,
    pub(crate) caller: Caller,
    pub(crate) client: Client,
    /// Whether the next request closes its connection. The pool gives it the one that has just failed,
    /// which a balancer of connections would keep at a broken replica.
    pub(crate) closes_next: Arc<AtomicBool>,
    pub(crate) encoder: RecordEncoder,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) usage: Arc<Usage>,
    /// The budget for connections and converted values. The queue counts the messages.
    pub(crate) memory: ResponseBudget,
    pub(crate) conversion_memory: WaitingShare,
    /// The permits for conversions with a schema, whose size is known and counted only afterwards.
    pub(crate) conversions: Arc<Semaphore>,
}

impl Endpoint {
    /// Returns `Ok` if the response has a status of 2xx that IANA has registered.
    ///
    /// `memory` is what was reserved for the message. It is corrected to what the request needs.
    pub(crate) async fn send(
        self: Arc<Self>,
        message: &Message,
        id: Uuid,
        memory: &mut Reservation,
    ) -> Result<(), SendError> {
        let mut event = self.convert(message, id).await?;
        resize(memory, unconverted_bytes(message) + event.converted_bytes)?;
        let _held = self
            .memory
            .hold(LimitSettings::CONNECTION_BYTES + event.converted_bytes);

        let parent = trace_of(message);
        let span = TraceSpan::of_sent_request("POST", parent);
        span.set_text("messaging.destination.name", &message.topic);
        if let Some(context) = span.context().or(parent) {
            event.set(TRACEPARENT, context);
        }
        let closes = self.closes_next.swap(false, Ordering::Relaxed);
        if closes {
            event.set("connection", "close");
        }
        let sent = RecordCounts {
            records: 1,
            bytes: event.body.len() as u64,
        };
        self.usage.count_read(&self.caller, sent);
        let request = if event.body.len() <= MAX_INLINE_BYTES {
            self.request(event, id)
        } else {
            let this = Arc::clone(&self);
            let signed = spawn_blocking(move || this.request(event, id)).await;
            signed
                .map_err(|it| SendError::without_response(FailureKind::NotSent, it.to_string()))?
        };
        let result = match self.client.execute(request).await {
            Ok(response) => {
                span.set_integer("http.response.status_code", response.status().as_u16());
                self.read(response).await
            }
            Err(error) => Err(self.describe(error)),
        };
        self.closes_next
            .fetch_or(result.is_err() && !closes, Ordering::Relaxed);
        result.inspect_err(|_| span.fail())
    }

    async fn convert(&self, message: &Message, id: Uuid) -> Result<Event, SendError> {
        let id = id.to_string();
        let deadline = Deadline::after(CONVERSION_TIMEOUT);
        let share = &self.conversion_memory;
        let converting = Event::of(
            message,
            &id,
            &self.push,
            &self.encoder,
            share,
            &self.conversions,
            deadline,
        );
        let summary = match timeout_at(deadline.instant(), converting).await {
            Ok(Ok(event)) => return Ok(event),
            Ok(Err(EventError::Invalid(reason))) => return Err(SendError::Invalid(reason)),
            Ok(Err(EventError::Busy)) => return Err(SendError::Busy),
            Ok(Err(EventError::Formats(error))) => error.to_string(),
            Err(_) => "a message was not converted in time".to_owned(),
        };
        Err(SendError::without_response(FailureKind::NotSent, summary))
    }

    /// Signs as Standard Webhooks 1.0 says.
    fn request(&self, mut event: Event, id: Uuid) -> Request {
        event.complete_content_type(self.push.value_format);
        let id = id.to_string();
        let credentials = &self.target.credentials;
        let seconds = since_1970(self.clock.now()).as_secs();
        event.set("webhook-id", &id);
        event.set("webhook-timestamp", seconds);
        let keys = credentials.signing_keys.iter();
        let signatures = keys.map(|key| standard_signature(key, &id, seconds, &event.body));
        let signatures = Vec::from_iter(signatures).join(" ");
        if let Some(value) = HeaderValue::try_from(signatures)
            .ok()
            .filter(|it| !it.is_empty())
        {
            event.headers.insert("webhook-signature", value);
        }
        for (name, value) in &credentials.headers {
            event.headers.insert(name, value.clone());
        }
        // Some servers require the length, which the client leaves out for an empty body.
        event.set("content-length", event.body.len());
        let mut request = Request::new(Method::POST, self.target.url.clone());
        *request.headers_mut() = event.headers;
        *request.body_mut() = Some(event.body.into());
        *request.timeout_mut() = Some(Duration::from_millis(self.push.timeout_ms.into()));
        request
    }

    async fn read(&self, mut response: Response) -> Result<(), SendError> {
        let mut body = Vec::new();
        // The status decides, even if the body breaks off. It is read to keep the connection.
        while body.len() < MAX_BODY_BYTES
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk[..chunk.len().min(MAX_BODY_BYTES - body.len())]);
        }
        let reject = response.headers().get(REJECT);
        let is_rejected = reject.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"true"));
        let kind = match response.status().as_u16() {
            // Knative's Node runtime responds with the code of an error, such as MongoDB's 251.
            200..=208 | 226 if !is_rejected => return Ok(()),
            429 | 503 => FailureKind::Refused,
            504 => FailureKind::TimedOut,
            _ => FailureKind::Other,
        };
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after =
            retry_after.and_then(|it| parse_delay(it.to_str().ok()?, self.clock.now()));
        let failure = Failure {
            kind,
            summary: format!("status {}", response.status().as_u16()),
            excerpt: excerpt(&body, &self.target.secret_texts()),
            retry_after: retry_after.unwrap_or_default(),
        };
        if is_rejected {
            return Err(SendError::Rejected(failure.reason()));
        }
        Err(SendError::Failed(failure))
    }

    fn describe(&self, error: reqwest::Error) -> SendError {
        let error = error.without_url();
        let cause = root_cause(&error);
        if error.is_connect() {
            SendError::without_response(FailureKind::Unreachable, format!("no connection: {cause}"))
        } else if error.is_timeout() {
            let summary = format!("no response in {} ms", self.push.timeout_ms);
            SendError::without_response(FailureKind::TimedOut, summary)
        } else {
            SendError::without_response(FailureKind::Other, format!("no response: {cause}"))
        }
    }
}

/// Returns the memory for a message and its connection.
pub(crate) fn unconverted_bytes(message: &Message) -> u64 {
    LimitSettings::CONNECTION_BYTES + message.size()
}

/// Sets the memory of a request. The only one of a queue can have any size, so that it makes progress.
fn resize(memory: &mut Reservation, bytes: u64) -> Result<(), SendError> {
    let is_alone = memory.budget().used_in_share() == Some(memory.amount());
    if bytes <= memory.amount() || is_alone {
        memory.force_set(bytes);
        return Ok(());
    }
    let grown = memory.try_grow(bytes - memory.amount());
    grown.map_err(|_| SendError::NoMemory(bytes))
}

fn since_1970(time: Timestamp) -> Duration {
    Duration::from_millis(time.as_millis().try_into().unwrap_or(0))
}

/// Parses a `Retry-After` (RFC 9110, section 10.2.3).
fn parse_delay(text: &str, now: Timestamp) -> Option<Duration> {
    let delay = text.parse().map(Duration::from_secs).ok().or_else(|| {
        let time = httpdate::parse_http_date(text).ok()?;
        time.duration_since(UNIX_EPOCH + since_1970(now)).ok()
    });
    delay.map(|delay| delay.min(MAX_HOLD))
}

/// Returns the start of a body. Error pages can repeat the headers of their request, also escaped.
fn excerpt(body: &[u8], tokens: &[&str]) -> String {
    let mut text = String::from_utf8_lossy(body).into_owned();
    for token in tokens {
        // With the same length, a token that is cut off at the end stays out of the excerpt.
        text = text.replace(token, &"*".repeat(token.len()));
    }
    let text: String = text.trim_end().chars().take(EXCERPT_LENGTH).collect();
    let parts: HashSet<_> = text.as_bytes().windows(TOKEN_PART_BYTES).collect();
    let mut of_token = tokens
        .iter()
        .flat_map(|it| it.as_bytes().windows(TOKEN_PART_BYTES));
    if of_token.any(|part| parts.contains(part)) {
        return "(the body repeats the token)".to_owned();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_has_no_token_even_if_it_is_escaped() {
        let excerpt = |body: &str| excerpt(body.as_bytes(), &["other", "c2VjcmV0/dG9r+ZW4="]);
        assert_eq!(excerpt("a c2VjcmV0/dG9r+ZW4= b"), "a ****************** b");
        for body in [r#""c2VjcmV0\/dG9r+ZW4=""#, "c2VjcmV0%2FdG9r%2BZW4%3D"] {
            assert_eq!(excerpt(body), "(the body repeats the token)");
        }
    }

    #[test]
    fn retry_after_has_seconds_or_a_date_and_a_limit() {
        let parse = |text| parse_delay(text, Timestamp::from_millis(10_000)).map(|it| it.as_secs());
        assert_eq!(parse("7"), Some(7));
        assert_eq!(parse("Thu, 01 Jan 1970 00:01:00 GMT"), Some(50));
        assert_eq!(parse("18446744073709551615"), Some(MAX_HOLD.as_secs()));
        for text in ["Thu, 01 Jan 1970 00:00:01 GMT", "-1", "soon"] {
            assert_eq!(parse(text), None);
        }
    }
}
