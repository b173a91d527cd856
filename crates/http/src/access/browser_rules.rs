//! Decides which web pages can use a port. A browser sends the requests of any page from inside the
//! network of its user, so without this check every page could write to Kafka.
//!
//! ```text
//! a host name that the path does not accept     403 host_not_allowed
//! not from a page, or from a page of this port  served
//! a link that the user has followed             served
//! a page in http.cors.allowed_origins           served, with CORS headers
//! with sluice dev, a page on localhost          served, with CORS headers
//! any other page                                403 origin_not_allowed
//! ```

use std::net::IpAddr;

use actix_web::http::Method;
use actix_web::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderMap, HeaderName,
    HeaderValue, ORIGIN, VARY,
};
use sluice_config::Config;

use crate::reply::Reply;
use crate::route::{Entrance, PortKind};
use sluice_calls::problem::{Code, Problem};

/// The header that tells whether a request comes from a page of the same origin or site as its URL.
/// Browsers send this header over HTTPS and to their own machine.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE";

/// The headers of a response that pages can read, besides those that they always can.
const EXPOSED_HEADERS: &str = "allow, etag, idempotent-replayed, retry-after, x-failed-records, x-partial-search, x-request-id";

/// How many seconds a browser remembers that a page is allowed. Chromium limits this to two hours.
const PREFLIGHT_MAX_AGE: &str = "7200";

/// The rules for requests of web pages, for both ports.
#[derive(Debug)]
pub(crate) struct PortRules {
    client: BrowserRules,
    admin: BrowserRules,
    /// What the admin port is for a request without the admin token. Whoever scrapes the metrics
    /// reaches it, and it has neither the client port's certificates nor its host names.
    pub(crate) admin_entrance: Entrance,
}

/// The rules that say which web pages can use a port, and under which host names. Programs that are
/// not browsers send none of the headers about pages, so they can use the port too.
#[derive(Debug, Default)]
pub(crate) struct BrowserRules {
    /// The accepted host names besides `localhost`, in lower case; `None` if all are accepted. The
    /// author of a page can let a name of theirs point to this port (DNS rebinding). For the
    /// browser, the page and the port then have the same origin.
    host_names: Option<Vec<String>>,
    /// The other origins whose pages can use this port.
    allowed_origins: Vec<HeaderValue>,
    /// Whether all pages on this machine can use it too.
    allows_local_pages: bool,
}

impl PortRules {
    /// Creates the rules from the configuration. `is_dev` is true for `sluice dev`.
    pub(crate) fn new(config: &Config, is_dev: bool) -> Self {
        let Config {
            http, admin, cors, ..
        } = config;
        let is_admin_private = is_dev || admin.bind.ip().is_loopback();
        // A page that has rebound its name has no credential.
        let has_no_file = config.access.file.is_none();
        let needs_no_credential = has_no_file && !config.access.kafka_logins;
        let admin_entrance = if is_admin_private || admin.anyone_uses_records {
            Entrance::TrustedAdminPort
        } else if admin.open {
            Entrance::OpenAdminPort
        } else {
            Entrance::ClosedAdminPort
        };
        Self {
            client: BrowserRules {
                host_names: host_names(&http.allowed_hosts, is_dev || needs_no_credential),
                allowed_origins: cors.allowed_origins.clone(),
                allows_local_pages: is_dev,
            },
            admin: BrowserRules {
                host_names: host_names(&admin.allowed_hosts, is_admin_private || has_no_file),
                allowed_origins: Vec::new(),
                allows_local_pages: false,
            },
            admin_entrance,
        }
    }

    pub(crate) fn of(&self, port: PortKind) -> &BrowserRules {
        match port {
            PortKind::Client => &self.client,
            PortKind::Admin => &self.admin,
        }
    }
}

/// Returns the accepted names; `None` if all are accepted.
fn host_names(configured: &[String], is_restricted: bool) -> Option<Vec<String>> {
    (is_restricted || !configured.is_empty()).then(|| configured.to_vec())
}

impl BrowserRules {
    /// Checks a request against the rules for web pages and host names. Returns the response if it
    /// is only the question whether a page can send another request (CORS preflight).
    ///
    /// A public path is served under any name, because load balancers probe a node under its own.
    pub(crate) fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
        is_public: bool,
    ) -> Result<Option<Reply>, Problem> {
        if !is_public && !self.accepts_host(headers) {
            return Err(host_not_allowed());
        }
        if is_same_origin(headers) || is_followed_link(method, headers) {
            return Ok(None);
        }
        if self.allowed_origin(headers).is_none() {
            return Err(origin_not_allowed());
        }
        let is_preflight =
            *method == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        Ok(is_preflight.then(|| allow_request(headers)))
    }

    /// Returns the origin of the page that sends the request, if it is another one that is allowed.
    pub(crate) fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if !self.allows_other_pages() {
            return None;
        }
        let origin = headers.get(ORIGIN)?;
        let is_allowed = self.allowed_origins.contains(origin)
            || (self.allows_local_pages && is_local_origin(origin));
        is_allowed.then(|| origin.clone())
    }

    /// Adds the headers with which a page of this origin can read the response.
    pub(crate) fn add_cors_headers(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        if !self.allows_other_pages() {
            return;
        }
        // A cache must not return the response for one origin to another.
        response.append(VARY, HeaderValue::from_static("origin"));
        let Some(origin) = origin else { return };
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let credentials = HeaderValue::from_static("true");
        response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials);
        let exposed = HeaderValue::from_static(EXPOSED_HEADERS);
        response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }

    fn allows_other_pages(&self) -> bool {
        self.allows_local_pages || !self.allowed_origins.is_empty()
    }

    fn accepts_host(&self, headers: &HeaderMap) -> bool {
        // Every browser sends this header.
        let (Some(names), Some(host)) = (&self.host_names, headers.get(HOST)) else {
            return true;
        };
        let host = host.to_str().unwrap_or_default().to_ascii_lowercase();
        let name = without_port(&host).trim_end_matches('.');
        let is_listed = |listed: &String| match listed.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => name == listed,
        };
        name == "localhost" || name.parse::<IpAddr>().is_ok() || names.iter().any(is_listed)
    }
}

/// Returns whether a page is served by the browser's own machine. The origin `null` does not count:
/// local files have it, but so has a sandboxed frame of any page.
fn is_local_origin(origin: &HeaderValue) -> bool {
    let host = origin.to_str().ok().and_then(|text| text.split_once("://"));
    let name = without_port(host.unwrap_or_default().1);
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns whether no page or a page of this port sends the request.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get(SEC_FETCH_SITE) {
        return site == "same-origin" || site == "none";
    }
    let Some(origin) = headers.get(ORIGIN) else {
        return true;
    };
    // A browser sends a scheme, or `null`. Senders of CloudEvents, such as Azure Event Grid, send
    // their DNS name (HTTP 1.1 Web Hooks for Event Delivery 1.0, section 4.1.2).
    if origin.as_bytes().contains(&b'.') && !origin.as_bytes().contains(&b':') {
        return true;
    }
    // The scheme is not compared, because TLS may end at a load balancer.
    let origin_host = origin.to_str().ok().and_then(|text| text.split_once("://"));
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    matches!((origin_host, host), (Some((_, page)), Some(host)) if page.eq_ignore_ascii_case(host))
}

/// Returns whether the browser shows the response in a window of its own. No page can read it
/// there.
fn is_followed_link(method: &Method, headers: &HeaderMap) -> bool {
    let is =
        |name: HeaderName, expected: &str| headers.get(name).is_some_and(|value| value == expected);
    *method == Method::GET && is(SEC_FETCH_MODE, "navigate") && is(SEC_FETCH_DEST, "document")
}

/// Returns the host without its port and, for an IPv6 address, without its brackets.
fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Answers a CORS preflight: the page can send its request.
fn allow_request(headers: &HeaderMap) -> Reply {
    let reply = Reply::no_content()
        .header(
            ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static(METHODS),
        )
        .header(
            ACCESS_CONTROL_MAX_AGE,
            HeaderValue::from_static(PREFLIGHT_MAX_AGE),
        )
        .header(
            VARY,
            HeaderValue::from_static("access-control-request-headers"),
        );
    match headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        Some(requested) => reply.header(ACCESS_CONTROL_ALLOW_HEADERS, requested.clone()),
        None => reply,
    }
}

fn host_not_allowed() -> Problem {
    Problem::new(
        Code::HostNotAllowed,
        "This port is for localhost and IP addresses. To use another host name, add it to http.allowed_hosts, or for the admin port to admin.allowed_hosts.",
    )
}

fn origin_not_allowed() -> Problem {
    Problem::new(
        Code::OriginNotAllowed,
        "This request comes from a web page of another origin. The client port accepts those in http.cors.allowed_origins.",
    )
}
