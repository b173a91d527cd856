//! Serves a client's request from its arrival to its response, in the same way for every route.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use actix_http::{HttpMessage, Request};
use actix_web::HttpResponse;
use actix_web::body::BoxBody;
use actix_web::http::header::{CACHE_CONTROL, HeaderValue, REFERER, VARY, WWW_AUTHENTICATE};
use actix_web::http::{Method, StatusCode, Uri};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use sluice_access::AccessMode;
use sluice_access::Allowed;
use sluice_access_rules::Caller;
use sluice_calls::peer::CallPermit;
use sluice_cluster::Watchdog;
use sluice_cluster::sessions::RoutedRequest;
use sluice_runtime::telemetry::traces::TraceSpan;
use tokio::time::Instant;
use tracing::Instrument;

use crate::access::{HttpCredentials, challenge, explain_signatures, identify_signer};
use crate::api_definition::{ApiDefinition, Dialect};
use crate::connection::usage::{ConnectionUse, RequestPermit};
use crate::connection::{
    SendState, allows_keep_alive, has_outdated_certificate, set_last_response, take_connection_data,
};
use crate::event_stream::{Framing, StreamStart, accept_last_event_id_parameter};
use crate::reply::content_negotiation::{ContentEncoding, accepts};
use crate::reply::{Reply, alertmanager, reset_notice};
use crate::request::context::{REQUEST_ID, RequestContext};
use crate::request::query::take_parameter;
use crate::request::record::RequestRecord;
use crate::request::span::{RequestLabels, note_outcome, request_id};
use crate::request::times::times_before_parsing;
use crate::route::table::{PathRoutes, RouteTable, decoded_path, parameter};
use crate::route::{Activity, Entrance, PortKind, ResponseType, Route, RouteAccess, WhenBusy};
use crate::state::AppState;
use crate::tls::ClientCertificate;
use sluice_calls::problem::{Code, Problem, invalid_field};

/// A function that serves the requests of a port. Each worker thread has its own.
pub type PortHandler = Rc<dyn Fn(Request) -> LocalBoxFuture<'static, HttpResponse<BoxBody>>>;

/// The routes of a port, with the state that every request needs.
pub struct PortService {
    state: Arc<AppState>,
    routes: RouteTable,
    port: PortKind,
}

/// A request that has arrived, with what is known of it before it is parsed.
struct ReceivedRequest<'a> {
    http: Request,
    /// The path without percent-encoding, if it has any.
    decoded_path: Option<String>,
    path: &'a PathRoutes,
    request_id: &'a HeaderValue,
    started_at: Instant,
    permit: &'a Rc<RequestPermit>,
    connection: Option<&'a SendState>,
    certificate: Option<&'a ClientCertificate>,
    trace: &'a TraceSpan,
}

/// Who sends a request, and what its rate limit allows it.
struct Admitted {
    caller: Caller,
    allowed: Allowed,
}

impl PortService {
    pub fn new(
        state: &Arc<AppState>,
        apis: impl Iterator<Item = &'static ApiDefinition>,
        port: PortKind,
    ) -> Rc<Self> {
        Rc::new(Self {
            state: Arc::clone(state),
            routes: RouteTable::new(apis, state),
            port,
        })
    }

    /// Serves a request. There is a response even if the handler panics.
    pub async fn serve(self: Rc<Self>, mut http: Request) -> HttpResponse<BoxBody> {
        let started_at = Instant::now();
        let data = take_connection_data(&mut http);
        let connection = data.get::<SendState>().cloned();
        if connection
            .as_ref()
            .is_some_and(SendState::close_after_last_response)
        {
            // This is dropped when the connection closes.
            return pending().await;
        }
        let state = &self.state;
        let request_id = request_id(http.headers());
        let mut decoded_path = decoded_path(http.uri());
        let sent_path = decoded_path.as_deref().unwrap_or(http.path());
        let mut path = self.routes.find(sent_path);
        let is_negotiated = path.other.is_some();
        if let Some((found, corrected)) = self.routes.find_corrected(sent_path) {
            path = found;
            decoded_path = Some(corrected.to_owned());
        } else if let Some(other) = &path.other
            && (other.dialect.is_preferred)(http.headers(), state)
        {
            path = other;
        }
        let labels = RequestLabels::of(&http, &request_id);
        let trace = match path.route(http.method()) {
            Some(route) if self.port == PortKind::Client => labels.begin_trace(state, route),
            _ => TraceSpan::default(),
        };
        let span = labels.log_span(state, path.template, &trace);
        let closes_connection =
            has_outdated_certificate(&data, &*state.clock) || !allows_keep_alive(&http);
        let permit = Rc::new(RequestPermit::new(data.get::<ConnectionUse>().cloned()));
        permit.track_body(&mut http);
        let received = ReceivedRequest {
            http,
            decoded_path,
            path,
            request_id: &request_id,
            started_at,
            permit: &permit,
            connection: connection.as_ref(),
            certificate: data.get(),
            trace: &trace,
        };
        let serving = self.serve_client(self.port, received);
        let mut response = serving.instrument(span).await;
        response.headers_mut().insert(REQUEST_ID, request_id);
        if is_negotiated {
            response
                .headers_mut()
                .append(VARY, HeaderValue::from_static("accept"));
        }
        // A load balancer that avoids this node keeps the connections that clients already have.
        let is_avoided = state.tasks.is_shutting_down()
            || state.member.is_excluded()
            || state.member.is_lagging();
        if closes_connection || is_avoided || permit.must_free_buffer() {
            set_last_response(&mut response, connection.as_ref());
        }
        permit.keep_for(response)
    }

    async fn serve_client(
        &self,
        port: PortKind,
        received: ReceivedRequest<'_>,
    ) -> HttpResponse<BoxBody> {
        let state = &self.state;
        let http = &received.http;
        let path = received.path;
        let request_id = received.request_id;
        let started_at = received.started_at;
        let permit = received.permit;
        let sending = received.connection.cloned();
        let trace = received.trace;
        let rules = state.browser_rules.of(port);
        let encoding = match *http.method() {
            // A HEAD response has no body to compress, and its length is that of the uncompressed
            // body.
            Method::HEAD => ContentEncoding::Identity,
            _ => ContentEncoding::negotiate(http.headers()),
        };
        let page_origin = rules.allowed_origin(http.headers());
        let challenge = challenge(http.headers());
        let is_direct = !reset_notice::is_from_proxy(http.headers());
        let metrics = &state.http_metrics;
        let measured = metrics.start_request(&path.metrics, http.method(), started_at);
        let record = RequestRecord::start(state, http, path, request_id, started_at);
        let reply = {
            // Pinned here, because a future that is passed on by value is copied.
            let responding = pin!(self.respond_to_client(port, received, &record));
            let responding = Watchdog::count_as_progress(responding);
            trace.scope(catch_panic(responding, path.dialect)).await
        };
        let mut reply = reply.unwrap_or_else(|refused| *refused);
        if reply.status() == StatusCode::UNAUTHORIZED {
            reply = reply.header(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        measured.finish(reply.status(), reply.code.map(|code| code.info().code));
        record.finish(&reply);
        note_outcome(trace, &reply);
        let is_stream = reply.is_stream();
        if is_stream {
            permit.release_for_stream();
        }
        let principal = permit.principal();
        let response_id = reply.response_id.take().filter(|_| is_direct);
        let on_reset = response_id.map(|id| reset_notice::reporter(state, id));
        let mut response = reply
            .into_client_response(
                path.dialect,
                encoding,
                principal.as_ref(),
                sending,
                on_reset,
            )
            .await;
        rules.add_cors_headers(page_origin, response.headers_mut());
        let mut access = path.routes.iter().map(|route| route.access);
        if !is_stream && access.any(|access| access != RouteAccess::Public) {
            // A cache must not return the response for one principal to another.
            let no_store = HeaderValue::from_static("no-store");
            response.headers_mut().insert(CACHE_CONTROL, no_store);
        }
        response
    }

    /// Checks who sends a request, and has its handler called.
    async fn respond_to_client(
        &self,
        port: PortKind,
        received: ReceivedRequest<'_>,
        record: &RequestRecord<'_>,
    ) -> Result<Reply, Box<Reply>> {
        let state = &self.state;
        let mut http = received.http;
        let dialect = received.path.dialect;
        let problem_reply = |problem| problem_reply(problem, dialect);
        let rules = state.browser_rules.of(port);
        let mut routes = received.path.routes.iter();
        let is_public = routes.all(|route| route.access == RouteAccess::Public);
        let checked = rules.check(http.method(), http.headers(), is_public);
        if let Some(preflight_response) = checked.map_err(problem_reply)? {
            return Ok(preflight_response);
        }
        let route = find_route(received.path, &http)?;
        let is_webhook = route.access == RouteAccess::PrincipalsOrSignature;
        let dialect = if is_webhook && alertmanager::is_sender(http.headers()) {
            &alertmanager::DIALECT
        } else {
            dialect
        };
        let is_stream = route.response_type == ResponseType::Stream;
        let start = is_stream.then(|| {
            accept_last_event_id_parameter(&mut http);
            StreamStart::new(http.headers())
        });
        let problem_reply = |problem: Problem| {
            problem.log();
            let retry = start.and_then(|start| start.retry_reply(&problem));
            Box::new(retry.unwrap_or_else(|| Reply::problem(&problem, dialect)))
        };
        let certificate = received.certificate;
        let started_at = received.started_at;
        let admitting = admit_caller(
            state,
            port,
            route,
            &mut http,
            certificate,
            started_at,
            record,
        );
        let Admitted { caller, allowed } = match admitting.await {
            Ok(admitted) => admitted,
            Err(problem) => return Err(problem_reply(problem)),
        };
        let permit = match route.access {
            RouteAccess::Public => Ok(()),
            _ => received.permit.take(caller.sharing_principal()),
        };
        let accepted = (dialect.accepted_type)(http.headers());
        let mut request = RequestContext::new(
            Arc::clone(state),
            route,
            http,
            received.decoded_path,
            received.request_id.clone(),
            // The time for fetching the keys of a token counts too.
            received.started_at,
            RoutedRequest::from_client(caller),
        );
        request.dialect = dialect;
        request.port = port;
        if port == PortKind::Admin || route.access == RouteAccess::Public {
            request.gate.never_wait();
        }
        request.gate.permit = match &allowed {
            Allowed::Everything => permit,
            Allowed::OnlyFinishing(limited) => Err(limited.limit),
        };
        request.connection = received.connection.cloned();
        request.permit = Some(Rc::clone(received.permit));
        request.details = record.details();
        let handled = (route.handler)(request).await;
        let reply = handled.map_err(|problem| match &allowed {
            // The owner that has refused the rest of the request knows only the name of the limit.
            Allowed::OnlyFinishing(limited) if problem.code == Code::RateLimited => {
                problem_reply(problem.with_rate_limit(limited))
            }
            _ => problem_reply(problem),
        })?;
        Ok(match accepted.filter(|_| reply.code.is_none()) {
            Some(media_type) => reply.with_content_type(media_type),
            None => reply,
        })
    }
}

/// Returns the route of a path for the method of a request.
fn find_route(path: &PathRoutes, http: &Request) -> Result<&'static Route, Box<Reply>> {
    let refusal =
        |code, detail: &str| Reply::problem(&Problem::new(code, detail.to_owned()), path.dialect);
    if path.routes.is_empty() {
        return Err(Box::new(refusal(
            Code::RouteNotFound,
            "This port does not have this path; /openapi.json lists all of its paths. Metrics and requests for operators are on the admin port (admin.bind, by default 127.0.0.1:9091), all others on the client port (http.bind).",
        )));
    }
    let Some(route) = path.route(http.method()) else {
        let allowed = allowed_methods(&path.routes);
        let detail = format!("This path supports only {allowed}.");
        return Err(Box::new(
            refusal(Code::MethodNotAllowed, &detail).allow(&allowed),
        ));
    };
    if is_redirected_post(path, route, http) {
        let problem = invalid_field(
            "Referer",
            "shows that this GET follows a redirect, so it may have been a POST whose body was \
             dropped: give the client the final URL. If it only writes, a redirect with 308 works too",
        );
        return Err(Box::new(Reply::problem(&problem, path.dialect)));
    }
    let media_type = path.dialect.media_type;
    if route.response_type == ResponseType::Json && !accepts(media_type, http.headers()) {
        let detail = format!(
            "The response is {media_type}, which the Accept header of the request excludes."
        );
        return Err(Box::new(refusal(Code::NotAcceptable, &detail)));
    }
    if route.response_type == ResponseType::Stream && Framing::negotiate(http.headers()).is_none() {
        let detail = "The response is text/event-stream or application/x-ndjson, and the Accept header of the request excludes both.";
        return Err(Box::new(refusal(Code::NotAcceptable, detail)));
    }
    Ok(route)
}

/// After 301 or 302, Go's client repeats a POST as a GET without the body, with the old URL as
/// `Referer`. It would take a 200 to mean that its records are stored. A GET that was redirected looks
/// the same, so only the paths that write records refuse it.
fn is_redirected_post(path: &PathRoutes, route: &Route, http: &Request) -> bool {
    let Some(referer) = http.headers().get(REFERER) else {
        return false;
    };
    let post = path.route(&Method::POST);
    let writes_records = post.is_some_and(|it| it.when_busy == WhenBusy::Refuse(Activity::Write));
    if http.method() != Method::GET || !writes_records {
        return false;
    }
    // Such a GET only lets senders check a URL, so its `Referer` cannot be that of a web page.
    if route.access == RouteAccess::Public {
        return true;
    }
    // A browser names its page, which can have the same path.
    if http.headers().contains_key("sec-fetch-site") {
        return false;
    }
    // A gateway may have removed a prefix from the path.
    let old_url = Uri::try_from(referer.as_bytes());
    old_url.is_ok_and(|old_url| old_url.path().ends_with(http.path()))
}

/// Returns who sends a request, if this caller can use the route and has not used up its limit.
async fn admit_caller(
    state: &AppState,
    port: PortKind,
    route: &Route,
    http: &mut Request,
    certificate: Option<&ClientCertificate>,
    started_at: Instant,
    record: &RequestRecord<'_>,
) -> Result<Admitted, Problem> {
    let ticket = match route.access {
        RouteAccess::Public => {
            return Ok(Admitted {
                caller: Caller::UNRESTRICTED,
                allowed: Allowed::Everything,
            });
        }
        RouteAccess::PrincipalsOrTicket => take_parameter(http, "ticket"),
        RouteAccess::Principals
        | RouteAccess::PrincipalsOrSignature
        | RouteAccess::OwnIdentity
        | RouteAccess::Admin(_)
        | RouteAccess::AdminOrPrincipals(_) => None,
    };
    let credentials = HttpCredentials {
        http: &*http,
        // Generated clients send the parameter without a value, beside their token.
        ticket: ticket.as_deref().filter(|ticket| !ticket.is_empty()),
        certificate,
        has_tls: match port {
            PortKind::Client => state.config.tls.client.is_some(),
            PortKind::Admin => state.config.tls.admin.is_some(),
        },
        proxies: &state.recorder.trusted_proxies,
    };
    let accepts_signature = route.access == RouteAccess::PrincipalsOrSignature;
    let find_signature = || {
        let uri = credentials.http.uri();
        let path = decoded_path(uri);
        let topic = parameter(route.path, path.as_deref().unwrap_or(uri.path()), "topic")?;
        state
            .access
            .find_signature(&credentials, &topic.parse().ok()?)
    };
    let signed = accepts_signature.then(find_signature).flatten();
    let identified = match signed {
        // Boxed, because the future would enlarge that of every request.
        Some(signed) => Box::pin(identify_signer(state, signed, http, started_at)).await,
        None if port == PortKind::Admin && state.access.mode_of(port) == AccessMode::Off => {
            Ok(Caller::UNRESTRICTED)
        }
        None => {
            let headers = credentials.http.headers();
            let deadline = || times_before_parsing(started_at, headers).work_deadline;
            let identified = state.access.identify(&credentials, deadline).await;
            identified.map_err(Problem::from)
        }
    };
    let caller = if accepts_signature {
        identified.map_err(explain_signatures)?
    } else {
        identified?
    };
    record.set_caller(&caller);
    // Before the right is checked: otherwise, refused requests would have no limit, and each of them
    // can be a line in the audit log.
    let allowed = state.limits.count_request(&caller, route.purpose())?;
    route.check_caller(&caller, Entrance::of(port, http.headers(), state))?;
    Ok(Admitted { caller, allowed })
}

/// Runs the work, and turns a panic into an internal error.
async fn catch_panic<T>(
    work: impl Future<Output = Result<T, Box<Reply>>>,
    dialect: &Dialect,
) -> Result<T, Box<Reply>> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(problem_reply(Problem::of_panic(&*panic), dialect)))
}

fn problem_reply(problem: Problem, dialect: &Dialect) -> Box<Reply> {
    problem.log();
    Box::new(Reply::problem(&problem, dialect))
}

fn allowed_methods(routes: &[&'static Route]) -> String {
    let mut methods: Vec<&str> = Vec::new();
    for route in routes {
        methods.push(route.method.as_str());
        if route.method == Method::GET {
            methods.push("HEAD");
        }
    }
    methods.join(", ")
}

#[cfg(test)]
mod tests {
    use actix_web::body::to_bytes;
    use actix_web::test::TestRequest;
    use serde_json::{Value, json};

    use super::*;
    use crate::reply::JSON;

    static PANICKING_ROUTE: Route = Route::for_tests(Method::GET, "/panics", |_| {
        Box::pin(async { panic!("a bug with details") })
    });

    static API: ApiDefinition = ApiDefinition {
        ports: &[PortKind::Client],
        tag: "tests",
        dialect: &Dialect::SLUICE,
        routes: &[&PANICKING_ROUTE],
    };

    static ECHO_ROUTE: Route = Route::for_tests(Method::POST, "/echo", |mut request| {
        Box::pin(async move { Reply::json(&request.read_json().await?) })
    });

    const VENDOR_TYPE: &str = "application/vnd.kafka.v2+json";

    static OTHER_API: ApiDefinition = ApiDefinition {
        dialect: &Dialect {
            request_types: &[VENDOR_TYPE],
            media_type: VENDOR_TYPE,
            error_type: VENDOR_TYPE,
            error_body: |problem| json!({"error_code": problem.code.info().status}),
            ..Dialect::SLUICE
        },
        routes: &[&ECHO_ROUTE],
        ..API
    };

    #[actix_web::test]
    async fn an_api_has_its_own_media_types_and_error_body() {
        let service = PortService::new(
            &AppState::for_tests(),
            [&API, &OTHER_API].into_iter(),
            PortKind::Client,
        );
        let send = async |path: &str, content_type: &'static str, accept: &'static str| {
            let request = TestRequest::post().uri(path).set_payload("[1]");
            let request = request.insert_header(("content-type", content_type));
            let request = request.insert_header(("accept", accept)).to_request();
            let response = Rc::clone(&service).serve(request).await;
            let content_type = response.headers().get("content-type").unwrap().clone();
            let body = to_bytes(response.into_body()).await.unwrap();
            (
                content_type,
                serde_json::from_slice::<Value>(&body).unwrap(),
            )
        };
        for (content_type, accept, expected) in [
            (VENDOR_TYPE, VENDOR_TYPE, json!([1])),
            (JSON, VENDOR_TYPE, json!({"error_code": 415})),
            (VENDOR_TYPE, JSON, json!({"error_code": 406})),
        ] {
            let response = send("/echo", content_type, accept).await;
            assert_eq!(response, (HeaderValue::from_static(VENDOR_TYPE), expected));
        }
        let (content_type, problem) = send("/panics", JSON, JSON).await;
        assert_eq!(content_type, "application/problem+json");
        assert_eq!(problem["code"], "method_not_allowed");
    }

    #[actix_web::test]
    async fn a_panic_is_500_and_the_worker_goes_on() {
        let service =
            PortService::new(&AppState::for_tests(), [&API].into_iter(), PortKind::Client);
        for _ in 0..2 {
            let request = TestRequest::get().uri("/panics").to_request();
            let response = Rc::clone(&service).serve(request).await;
            assert_eq!(response.status(), 500);
            assert!(response.headers().contains_key("x-request-id"));
            let body = to_bytes(response.into_body()).await.unwrap();
            let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(body["code"], "internal");
            assert!(!body.to_string().contains("details"));
        }
    }
}
