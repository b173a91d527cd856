//! Defines `[rest_proxy]`: the API of Confluent's REST Proxy.

use std::time::Duration;

use sluice_types::{OffsetReset, RestServer};

use crate::key::Kind;
use crate::section::section;
use crate::value::{boolean, duration, one_of};

section! {
    /// The API of Confluent's REST Proxy, Strimzi's bridge and Karapace: see
    /// [migrating](../guides/migrate.md).
    ["rest_proxy"]
    pub struct RestProxySettings {
        /// The server that your clients were written for. It decides whether a commit adds 1 to its
        /// offsets, and brings that server's [defaults](../guides/migrate.md#say-which-server-you-replace).
        /// With `karapace`, keys are partitioned by CRC32 instead of murmur2.
        pub replaces: Option<RestServer> = one_of([
            ("confluent", RestServer::Confluent),
            ("strimzi", RestServer::Strimzi),
            ("karapace", RestServer::Karapace),
        ])
        .computed("as `\"confluent\"`, but a commit adds 1 only for an instance with `auto.commit.enable`", "confluent"),
        /// Whether `GET /` and `GET /topics` respond in this API even if `Accept` names none of its
        /// media types.
        pub default_api: bool = boolean().default(false),
        /// How long a consumer instance lives without a request.
        pub instance_timeout: Duration = duration("1s"..="1h").default("5min"),
        /// How long a poll waits for records if neither it nor its instance has a timeout.
        pub poll_timeout: Option<Duration> =
            duration("0s"..="5min").computed("that of the server in `replaces`", "1s"),
        /// Whether the response to a chunked REST Proxy v3 produce request is streamed while the
        /// request arrives. Turn it on only if every proxy in front supports full-duplex HTTP/1.1:
        /// Traefik, and Caddy without `enable_full_duplex`, drop records.
        pub full_duplex: bool = boolean().default(false),
        /// The prefix of each instance's `base_uri`. By default it is derived from `Host` and from
        /// the forwarding headers of `http.trusted_proxies`.
        pub base_url: Option<String> = base_url().optional("https://gateway.example/kafka"),
    }
}

impl RestProxySettings {
    /// Returns `replaces`, or the server whose defaults apply if it is not set.
    pub fn effective_server(&self) -> RestServer {
        self.replaces.unwrap_or(RestServer::Confluent)
    }

    /// Returns `poll_timeout`, or what applies if it is not set.
    pub fn effective_poll_timeout(&self) -> Duration {
        self.poll_timeout.unwrap_or(match self.effective_server() {
            RestServer::Confluent => Duration::from_secs(1),
            RestServer::Strimzi => Duration::from_millis(100),
            RestServer::Karapace => Duration::from_secs(11),
        })
    }

    /// Returns where the consumers of the replaced server start if nothing else is set. For Strimzi's
    /// bridge, this is the setting in the file that it ships with.
    pub fn default_offset_reset(&self) -> OffsetReset {
        match self.effective_server() {
            RestServer::Confluent => OffsetReset::Latest,
            RestServer::Strimzi | RestServer::Karapace => OffsetReset::Earliest,
        }
    }
}

fn base_url() -> Kind<String> {
    Kind::new("a URL that begins with http:// or https://", |value| {
        let url = value.as_str()?.trim().trim_end_matches('/');
        let is_valid = (url.starts_with("http://") || url.starts_with("https://"))
            && url.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| url.to_owned())
    })
}
