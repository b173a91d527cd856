//! Responds to the requests with which senders check a URL before they use it. None writes a record.

use actix_web::http::Method;
use actix_web::http::header::{
    CONTENT_LENGTH, CONTENT_SECURITY_POLICY, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING,
    X_CONTENT_TYPE_OPTIONS,
};
use serde::Deserialize;
use sluice_access::webhook::signature_headers;
use sluice_access_rules::SignatureScheme;

use crate::prelude::*;

/// The handshake of CloudEvents (HTTP 1.1 Web Hooks for Event Delivery, section 4).
const REQUEST_ORIGIN: HeaderName = HeaderName::from_static("webhook-request-origin");
const ALLOWED_ORIGIN: HeaderName = HeaderName::from_static("webhook-allowed-origin");
const ALLOWED_RATE: HeaderName = HeaderName::from_static("webhook-allowed-rate");

const MAX_CHALLENGE_BYTES: usize = 1024;

operation! {
    /// Confirms the URL to a sender that checks it with `GET` or `HEAD`.
    ///
    /// It needs no credential, and does not say whether the topic exists. Meta's `hub.challenge` in the
    /// query is returned as text. Any other `GET` gets 405 unless the query has `allow_get=true`, because
    /// a sender that follows a 301 or 302 repeats its `POST` like this, and nothing is stored. With a body
    /// or with `Referer`, it gets 422. The rest of the query is ignored.
    CHECK: GET "/api/topics/{topic}/ingest" => serve_here(confirm),
    access: Public,
    response_type: Other,
    errors: &[&[TopicNotFound]],
    openapi: {
        operation_id = "check_ingest",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        responses((status = 200, description = "The URL accepts `POST`")),
    }
}

operation! {
    /// Confirms the URL to a sender of CloudEvents.
    ///
    /// The response has `WebHook-Request-Origin` as `WebHook-Allowed-Origin`. This gives no right:
    /// each event needs a credential, like every other body.
    HANDSHAKE: OPTIONS "/api/topics/{topic}/ingest" => serve_here(confirm),
    access: Public,
    response_type: Other,
    errors: &[&[TopicNotFound]],
    openapi: {
        operation_id = "allow_ingest",
        params(("topic" = ApiTopicName, Path, description = "The topic")),
        responses((status = 200, description = "The URL accepts `POST`")),
    }
}

struct Check {
    challenge: Option<Challenge>,
    /// Whether the URL says that its sender checks it with a plain `GET`.
    allows_get: bool,
}

impl Input for Check {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.path_topic()?;
        let (query, mut errors) = request.query();
        let headers = request.headers();
        let has_length = headers.get(CONTENT_LENGTH).is_some_and(|it| it != "0");
        if has_length || headers.contains_key(TRANSFER_ENCODING) {
            // Its sender would take 200 to mean that the body is stored.
            errors.add("body", "must be sent with POST");
        }
        let parameter = |wanted: &str| {
            let mut parameters = form_urlencoded::parse(query.as_bytes());
            let found = parameters.find(|(name, _)| name == wanted);
            found.map(|(_, text)| text.into_owned())
        };
        let challenge =
            parameter("hub.challenge").map(|text| Challenge::new("hub.challenge", text));
        let check = Self {
            challenge: challenge.transpose()?,
            allows_get: parameter("allow_get").is_some_and(|it| it == "true"),
        };
        Ok(errors.into_result(Some(check))?)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

async fn confirm(request: &RequestContext, check: Check) -> Result<Reply, Problem> {
    if request.method() == Method::GET && check.challenge.is_none() && !check.allows_get {
        let detail = "Records must be sent with POST. If this GET follows a redirect, give the sender the final URL. If the sender checks its URL like this, add allow_get=true to the query.";
        let problem = Problem::new(Code::MethodNotAllowed, detail);
        return Ok(Reply::problem(&problem, &Dialect::SLUICE).allow("POST, HEAD, OPTIONS"));
    }
    let reply = check.challenge.map(Challenge::echo).unwrap_or_default();
    let reply = reply.allow("POST, GET, HEAD, OPTIONS");
    Ok(match request.headers().get(REQUEST_ORIGIN) {
        Some(origin) => reply
            .header(ALLOWED_ORIGIN, origin.clone())
            .header(ALLOWED_RATE, HeaderValue::from_static("*")),
        None => reply,
    })
}

/// A text that a sender wants back. It is short, and has no markup.
pub(super) struct Challenge(String);

impl Challenge {
    /// Returns the challenge of Microsoft Graph, which is `token`, or that of Slack.
    pub(super) fn find(
        token: Option<String>,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<Option<Self>, Problem> {
        let (field, text) = match (token, slack_challenge(headers, body)) {
            (Some(_), _) if !body.is_empty() => {
                let message = "cannot be combined with a body, which would not be written";
                return Err(invalid_field("validationToken", message));
            }
            (Some(token), _) => ("validationToken", token),
            (None, Some(challenge)) => ("challenge", challenge),
            (None, None) => return Ok(None),
        };
        Self::new(field, text).map(Some)
    }

    fn new(field: &str, text: String) -> Result<Self, Problem> {
        let is_plain = |byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'<' | b'>');
        if text.len() > MAX_CHALLENGE_BYTES || !text.bytes().all(is_plain) {
            let message = format!(
                "must have at most {MAX_CHALLENGE_BYTES} printable ASCII characters, without < and >"
            );
            return Err(invalid_field(field, message));
        }
        Ok(Self(text))
    }

    pub(super) fn echo(self) -> Reply {
        let policy = HeaderValue::from_static("default-src 'none'; sandbox");
        Reply::new("text/plain", self.0)
            .header(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))
            .header(CONTENT_SECURITY_POLICY, policy)
    }
}

pub(super) fn is_from_slack(headers: &HeaderMap) -> bool {
    let mut names = signature_headers(SignatureScheme::Slack).iter();
    names.any(|name| headers.contains_key(*name))
}

/// The same body from another sender is an ordinary record.
fn slack_challenge(headers: &HeaderMap, body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Event {
        r#type: String,
        challenge: String,
    }

    if body.len() > 4 * MAX_CHALLENGE_BYTES || !is_from_slack(headers) {
        return None;
    }
    let event: Event = serde_json::from_slice(body).ok()?;
    (event.r#type == "url_verification").then_some(event.challenge)
}
