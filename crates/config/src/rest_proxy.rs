//! Defines `[rest_proxy]`: the API of Confluent's REST Proxy.

use std::time::Duration;

use sluice_types::RestServer;

use crate::key::Kind;
use crate::section::section;
use crate::value::{boolean, duration, one_of};

section! {
    /// The API of Confluent's REST Proxy, Strimzi's bridge and Karapace: see
    /// [migrating](../guides/migrate.md).
    ["rest_proxy"]
    pub struct RestProxySettings {
        /// The server that your clients were written for. It decides whether a commit adds 1 to its
        /// offsets. With `karapace`, keys are partitioned by CRC32 instead of murmur2.
        pub replaces: RestServer = one_of([
            ("confluent", RestServer::Confluent),
            ("strimzi", RestServer::Strimzi),
            ("karapace", RestServer::Karapace),
        ])
        .default("confluent"),
        /// Whether `GET /` and `GET /topics` respond in this API even if `Accept` names none of its
        /// media types.
        pub default_api: bool = boolean().default(false),
        /// How long a consumer instance lives without a request.
        pub instance_timeout: Duration = duration("1s"..="1h").default("5min"),
        /// Whether the response to a chunked produce request of version 3 is streamed while the
        /// request arrives. Turn it on only if every proxy in front supports full-duplex HTTP/1.1:
        /// Traefik, and Caddy without `enable_full_duplex`, drop records.
        pub full_duplex: bool = boolean().default(false),
        /// The prefix of each instance's `base_uri`. By default it is derived from `Host` and from
        /// the forwarding headers of `http.trusted_proxies`.
        pub base_url: Option<String> = base_url().optional("https://gateway.example/kafka"),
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
