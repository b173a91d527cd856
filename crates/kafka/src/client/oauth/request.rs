//! Requests a token from the identity provider (RFC 6749, section 4.4).

use std::fs;
use std::time::Duration;

use form_urlencoded::byte_serialize;
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use serde::Deserialize;
use sluice_runtime::{Trust, http_client_builder, root_cause};
use sluice_types::{Clock, KafkaTokenError, SystemClock};
use tokio::time::Instant;

use super::aws_msk;
use super::settings::{OidcSettings, TokenSettings, TrustedIssuers};

/// How long the identity provider has for a response. A client that logs in waits for longer, so
/// that its error says what has failed.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a token is taken to be valid if the identity provider does not say it.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);

/// The time after which a token is renewed, even if it is valid for longer.
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// An OAuth token, and the other values that a Kafka client sends with it.
pub(in crate::client) struct OauthToken {
    pub(in crate::client) value: String,
    /// The client at the identity provider. librdkafka names it in its errors.
    pub(in crate::client) client_id: String,
    /// Names and values that the broker gets with the token.
    pub(in crate::client) extensions: Vec<(String, String)>,
    pub(super) requested_at: Instant,
    pub(super) lifetime: Duration,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    expires_in: Option<Seconds>,
}

/// Some identity providers send the number as text.
#[derive(Deserialize)]
#[serde(untagged)]
enum Seconds {
    Number(f64),
    Text(String),
}

/// Why there is no token (RFC 6749, section 5.2).
#[derive(Deserialize)]
struct Refusal {
    error: String,
}

impl OauthToken {
    /// Returns whether the token has not expired yet.
    pub(super) fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    fn remaining(&self) -> Duration {
        self.lifetime.saturating_sub(self.requested_at.elapsed())
    }

    /// Returns when the token expires, in milliseconds since 1970-01-01 UTC.
    pub(in crate::client) fn expiry_millis(&self) -> i64 {
        let remaining = i64::try_from(self.remaining().as_millis()).unwrap_or(i64::MAX);
        SystemClock.now().as_millis().saturating_add(remaining)
    }
}

/// Requests a token from the identity provider.
pub(super) async fn request_token(settings: TokenSettings) -> Result<OauthToken, KafkaTokenError> {
    let settings = match settings {
        TokenSettings::Oidc(settings) => *settings,
        TokenSettings::AwsMsk { region } => return aws_msk::create_token(&region).await,
    };
    let requested_at = Instant::now();
    // Its certificates may have been renewed since the last request.
    let client = http_client(&settings).map_err(KafkaTokenError::Unavailable)?;
    let (client_id, client_secret) = credentials(&settings);
    let request = client
        .post(settings.url.clone())
        .basic_auth(client_id, Some(client_secret))
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(form(&settings));
    let response = request.send().await.map_err(unavailable)?;
    let status = response.status();
    if matches!(status.as_u16(), 400 | 401 | 403) {
        let refusal = response.json::<Refusal>().await;
        let reason = refusal.map_or_else(|_| status.to_string(), |refusal| refusal.error);
        return Err(KafkaTokenError::Refused(reason));
    }
    if !status.is_success() {
        let reason = format!("the response has the status {status}");
        return Err(KafkaTokenError::Unavailable(reason));
    }
    let response: TokenResponse = response.json().await.map_err(unavailable)?;
    let lifetime = response.expires_in.and_then(Seconds::duration);
    Ok(OauthToken {
        value: response.access_token,
        client_id: settings.client_id,
        extensions: settings.extensions,
        requested_at,
        lifetime: lifetime.unwrap_or(DEFAULT_LIFETIME),
    })
}

fn http_client(settings: &OidcSettings) -> Result<Client, String> {
    // The secret must reach only the configured URL.
    let mut http = http_client_builder()
        .redirect(Policy::none())
        .timeout(REQUEST_TIMEOUT);
    if let Some(trusted) = &settings.trusted {
        let pem = match trusted {
            TrustedIssuers::Pem(pem) => pem.clone().into_bytes(),
            TrustedIssuers::File(path) => {
                fs::read(path).map_err(|error| format!("{path} cannot be read: {error}"))?
            }
        };
        let trust = Trust::ca_file(&pem).map_err(|reason| format!("the list of CAs {reason}"))?;
        http = trust.apply(http);
    } else if settings.url.scheme() == "http" {
        // HTTP needs no certificates, and some machines have none. A proxy would see the secret.
        http = http.tls_certs_only([]).no_proxy();
    }
    http.build().map_err(|error| root_cause(&error))
}

/// Returns the client and its secret as the header has them. Both are encoded (RFC 6749, section
/// 2.3.1), because a colon separates them.
fn credentials(settings: &OidcSettings) -> (String, String) {
    let encode = |text: &str| byte_serialize(text.as_bytes()).collect();
    (encode(&settings.client_id), encode(&settings.client_secret))
}

fn form(settings: &OidcSettings) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.append_pair("grant_type", "client_credentials");
    if let Some(scope) = &settings.scope {
        form.append_pair("scope", scope);
    }
    form.finish()
}

fn unavailable(error: reqwest::Error) -> KafkaTokenError {
    KafkaTokenError::Unavailable(root_cause(&error.without_url()))
}

impl Seconds {
    /// Returns `None` if it is not a time.
    fn duration(self) -> Option<Duration> {
        let seconds = match self {
            Self::Number(seconds) => seconds,
            Self::Text(text) => text.parse().ok()?,
        };
        let duration = Duration::try_from_secs_f64(seconds).ok()?;
        (!duration.is_zero()).then(|| duration.min(MAX_LIFETIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_and_its_secret_can_have_any_character() {
        let settings = OidcSettings::of_client("a:b", "50 %");
        let expected = ("a%3Ab".to_owned(), "50+%25".to_owned());
        assert_eq!(credentials(&settings), expected);
    }

    #[test]
    fn lifetimes_are_numbers_or_text() {
        let minute = Some(Duration::from_secs(60));
        assert_eq!(Seconds::Number(60.0).duration(), minute);
        assert_eq!(Seconds::Text("60".to_owned()).duration(), minute);
        assert_eq!(Seconds::Text("soon".to_owned()).duration(), None);
        assert_eq!(Seconds::Number(0.0).duration(), None);
        assert_eq!(Seconds::Number(f64::MAX).duration(), None);
        assert_eq!(Seconds::Number(1e18).duration(), Some(MAX_LIFETIME));
    }
}
