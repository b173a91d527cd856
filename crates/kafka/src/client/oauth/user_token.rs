//! A client of a user who has sent a token logs in with that one, and asks no identity provider.
//! librdkafka has no property for a token, so it travels in two of our own until the client exists.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rdkafka::ClientConfig;
use sluice_types::{Clock, SystemClock, Timestamp};
use tokio::time::Instant;

use super::OauthToken;
use super::settings::take_extensions;

const TOKEN: &str = "sluice.user.token";
const TOKEN_END: &str = "sluice.user.token.end";

/// Makes a client log in with this token, whatever mechanism the node itself uses.
pub(in crate::client) fn set_user_token(client: &mut ClientConfig, token: &str, end: Timestamp) {
    client.remove("sasl.mechanism");
    // librdkafka would warn about the node's own user for each client.
    client.remove("sasl.username");
    client.remove("sasl.password");
    client.set("sasl.mechanisms", "OAUTHBEARER");
    client.set(TOKEN, token);
    client.set(TOKEN_END, end.as_millis().to_string());
}

pub(in crate::client) fn has_user_token(client: &ClientConfig) -> bool {
    client.get(TOKEN).is_some()
}

/// Returns the claim `sub` of the user's token, if that is a JWT.
pub(in crate::client) fn subject_of_user_token(client: &ClientConfig) -> Option<String> {
    let payload = client.get(TOKEN)?.split('.').nth(1)?;
    let payload = URL_SAFE_NO_PAD.decode(payload).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&payload).ok()?;
    Some(claims["sub"].as_str()?.to_owned())
}

/// Takes the token of [`set_user_token`] out of the properties, with those for the node's own tokens.
pub(in crate::client) fn take_user_token(client: &mut ClientConfig) -> Option<OauthToken> {
    let value = client.get(TOKEN)?.to_owned();
    let end_millis: i64 = client.get(TOKEN_END)?.parse().ok()?;
    client.remove(TOKEN);
    client.remove(TOKEN_END);
    let remaining_millis = end_millis.saturating_sub(SystemClock.now().as_millis());
    Some(OauthToken {
        value,
        client_id: "user".to_owned(),
        extensions: take_extensions(client),
        requested_at: Instant::now(),
        lifetime: Duration::from_millis(remaining_millis.try_into().unwrap_or(0)),
    })
}
