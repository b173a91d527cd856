//! Sends the requests of tests to Sluice's HTTP API.

use std::ops::Index;
use std::time::Duration;

use reqwest::header::HeaderMap;
use reqwest::{Method, Request, RequestBuilder};
use rustls::ClientConfig;
use serde::Serialize;
use serde_json::Value;
use sluice_runtime::http_client_builder;

/// The longest time that a request of a test may take. The longest poll of the API takes 300 s.
const MAX_REQUEST_TIME: Duration = Duration::from_secs(330);

/// Shorter than a node's `http.keep_alive`, unlike the default of reqwest. Otherwise a request could
/// be sent on a connection that the node is closing.
const POOL_IDLE_TIME: Duration = Duration::from_secs(60);

/// Sends requests to Sluice's HTTP API, all to one address.
///
/// The request body can be any value that serialises, usually `json!({…})`. `()` sends no body.
///
/// ```no_run
/// # async fn example(node: &sluice_tests::TestNode) {
/// use serde_json::json;
///
/// let client = node.client();
/// let subscribed = client
///     .subscribe(json!({"group_id": "g", "topics": ["orders"]}))
///     .await
///     .expect(200);
/// let id = subscribed.str_field("consumer_id");
/// let polled = client.consume(id, json!({"timeout_ms": 1000})).await.expect(200);
/// for record in polled.records() {
///     println!("{}", record["value"]);
/// }
/// client.delete(id).await.expect(204);
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ApiClient {
    base_url: String,
    http: reqwest::Client,
    tls: Option<ClientConfig>,
    /// Sent with every request.
    key: Option<String>,
    /// A Kafka user and its password, which are sent if there is no key.
    login: Option<(String, String)>,
    stream_end: Option<&'static str>,
}

impl ApiClient {
    /// Creates a client for `http://host:port`.
    pub fn new(base_url: impl Into<String>) -> Self {
        Self::with_timeout(base_url, MAX_REQUEST_TIME)
    }

    /// Creates a client that aborts a request after `timeout`. Reading the body of the response
    /// counts too.
    pub fn with_timeout(base_url: impl Into<String>, timeout: Duration) -> Self {
        Self::build(base_url, timeout, None)
    }

    /// Creates a client for `https://host:port`.
    pub fn with_tls(base_url: impl Into<String>, tls: ClientConfig) -> Self {
        Self::build(base_url, MAX_REQUEST_TIME, Some(tls))
    }

    fn build(base_url: impl Into<String>, timeout: Duration, tls: Option<ClientConfig>) -> Self {
        let builder = http_client_builder().timeout(timeout).no_proxy();
        let builder = builder.pool_idle_timeout(POOL_IDLE_TIME);
        let builder = match &tls {
            Some(tls) => builder.tls_backend_preconfigured(tls.clone()),
            // Reading the system's certificates would take most of a test's time.
            None => builder.tls_certs_only([]),
        };
        let http = builder.build().expect("a client can be built");
        let mut base_url = base_url.into();
        base_url.truncate(base_url.trim_end_matches('/').len());
        Self {
            base_url,
            http,
            tls,
            key: None,
            login: None,
            stream_end: None,
        }
    }

    pub(crate) fn tls(&self) -> Option<&ClientConfig> {
        self.tls.as_ref()
    }

    /// Sends an API key with every request.
    #[must_use]
    pub fn with_key(mut self, key: &str) -> Self {
        self.key = Some(key.to_owned());
        self
    }

    /// Sends a Kafka user and its password with every request.
    #[must_use]
    pub fn with_login(mut self, user: &str, password: &str) -> Self {
        self.login = Some((user.to_owned(), password.to_owned()));
        self
    }

    /// Closes a response of unknown length, such as a stream, as soon as it has this text.
    #[must_use]
    pub fn ending_streams_at(mut self, text: &'static str) -> Self {
        self.stream_end = Some(text);
        self
    }

    /// Returns the address that requests go to.
    pub fn base_url(&self) -> &str {
        &self.base_url
    }

    /// Sends `POST /api/consumers/subscribe`.
    pub async fn subscribe(&self, body: impl Serialize) -> ApiResult {
        self.call(Method::POST, "/api/consumers/subscribe", body)
            .await
    }

    /// Sends `POST /api/consumers/{id}/consume`.
    pub async fn consume(&self, id: &str, body: impl Serialize) -> ApiResult {
        self.call_session(Method::POST, id, "/consume", body).await
    }

    /// Sends `POST /api/consumers/{id}/commit`.
    pub async fn commit(&self, id: &str, body: impl Serialize) -> ApiResult {
        self.call_session(Method::POST, id, "/commit", body).await
    }

    /// Sends `POST /api/consumers/{id}/seek`.
    pub async fn seek(&self, id: &str, body: impl Serialize) -> ApiResult {
        self.call_session(Method::POST, id, "/seek", body).await
    }

    /// Sends `GET /api/consumers/{id}/position`.
    pub async fn position(&self, id: &str) -> ApiResult {
        self.call_session(Method::GET, id, "/position", ()).await
    }

    /// Sends `GET /api/consumers/{id}/assignment`.
    pub async fn assignment(&self, id: &str) -> ApiResult {
        self.call_session(Method::GET, id, "/assignment", ()).await
    }

    /// Sends `PUT /api/consumers/{id}/assignment`.
    pub async fn assign(&self, id: &str, body: impl Serialize) -> ApiResult {
        self.call_session(Method::PUT, id, "/assignment", body)
            .await
    }

    /// Sends `DELETE /api/consumers/{id}`.
    pub async fn delete(&self, id: &str) -> ApiResult {
        self.call_session(Method::DELETE, id, "", ()).await
    }

    /// Sends `GET /api/consumers/{id}`.
    pub async fn describe(&self, id: &str) -> ApiResult {
        self.call_session(Method::GET, id, "", ()).await
    }

    /// Sends `GET /api/consumers` with a query such as `&[("limit", "10")]`. Only the admin port
    /// answers this request.
    pub async fn list_sessions(&self, query: &[(&str, &str)]) -> ApiResult {
        let request = self.request(Method::GET, "/api/consumers").query(query);
        self.send(request).await
    }

    /// Sends `POST /api/cluster/nodes/{node}/{action}`; `action` is `drain` or `undrain`. Any node
    /// takes this request, at its admin port.
    pub async fn post_node_action(&self, node: &str, action: &str) -> ApiResult {
        let path = format!("/api/cluster/nodes/{node}/{action}");
        self.call(Method::POST, &path, ()).await
    }

    /// Sends `POST /api/topics/{topic}/produce` with a query such as `&[("key_format", "string")]`.
    pub async fn produce(
        &self,
        topic: &str,
        query: &[(&str, &str)],
        body: impl Serialize,
    ) -> ApiResult {
        let path = format!("/api/topics/{topic}/produce");
        let request = self.request(Method::POST, &path).query(query);
        self.send(with_body(request, body)).await
    }

    /// Sends a request with a JSON body to any path, which may have a query.
    pub async fn call(&self, method: Method, path: &str, body: impl Serialize) -> ApiResult {
        self.send(with_body(self.request(method, path), body)).await
    }

    /// Like [`call`](Self::call), with a header such as `if-match`.
    pub async fn call_with_header(
        &self,
        method: Method,
        path: &str,
        (name, value): (&str, &str),
        body: impl Serialize,
    ) -> ApiResult {
        let request = self.request(method, path).header(name, value);
        self.send(with_body(request, body)).await
    }

    /// Creates a request. Complete it with the methods of reqwest and pass it to
    /// [`send`](Self::send).
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self
            .http
            .request(method, format!("{}{path}", self.base_url));
        match (&self.key, &self.login) {
            (Some(key), _) => request.bearer_auth(key),
            (None, Some((user, password))) => request.basic_auth(user, Some(password)),
            (None, None) => request,
        }
    }

    /// Sends a request and reads the whole response.
    ///
    /// A node closes connections on which no request comes, and says so with an empty 408. If a
    /// request was just being sent, it is sent again on another connection (RFC 9110, 15.5.9).
    pub async fn send(&self, request: RequestBuilder) -> ApiResult {
        let request = match request.build() {
            Ok(request) => request,
            Err(error) => return ApiResult::failed("a request".to_owned(), error),
        };
        let copy = request.try_clone();
        let result = self.send_once(request).await;
        let is_closed = |response: &ApiResponse| response.status == 408 && response.text.is_empty();
        match copy.filter(|_| result.0.as_ref().is_ok_and(is_closed)) {
            Some(request) => self.send_once(request).await,
            None => result,
        }
    }

    async fn send_once(&self, request: Request) -> ApiResult {
        let request_line = format!("{} {}", request.method(), request.url());
        let result = async {
            let mut response = self.http.execute(request).await?;
            let status = response.status().as_u16();
            let headers = response.headers().clone();
            let end = self
                .stream_end
                .filter(|_| response.content_length().is_none());
            let mut body = Vec::new();
            while let Some(chunk) = response.chunk().await? {
                body.extend_from_slice(&chunk);
                if end.is_some_and(|end| String::from_utf8_lossy(&body).contains(end)) {
                    break;
                }
            }
            Ok((status, headers, body))
        };
        match result.await {
            Err(error) => ApiResult::failed(request_line, error),
            Ok((status, headers, body)) => ApiResult(Ok(ApiResponse {
                request_line,
                status,
                headers,
                json: serde_json::from_slice(&body).unwrap_or_default(),
                text: String::from_utf8_lossy(&body).into_owned(),
            })),
        }
    }

    async fn call_session(
        &self,
        method: Method,
        id: &str,
        rest: &str,
        body: impl Serialize,
    ) -> ApiResult {
        let path = format!("/api/consumers/{id}{rest}");
        self.call(method, &path, body).await
    }
}

fn with_body(request: RequestBuilder, body: impl Serialize) -> RequestBuilder {
    let body = serde_json::to_value(body).expect("the body can be serialised as JSON");
    if body.is_null() {
        return request;
    }
    request.json(&body)
}

/// The result of a request: a response with any status, or the error if there was no
/// response.
#[derive(Debug)]
#[must_use = "the result may be an error"]
pub struct ApiResult(Result<ApiResponse, FailedRequest>);

/// Why a request got no response: the connection was refused or reset, or the request timed out.
#[derive(Debug)]
struct FailedRequest {
    request_line: String,
    error: reqwest::Error,
}

impl ApiResult {
    fn failed(request_line: String, error: reqwest::Error) -> Self {
        Self(Err(FailedRequest {
            request_line,
            error,
        }))
    }

    /// Returns the response if it has this status.
    ///
    /// # Panics
    /// If the response has another status, or if there is none. The message shows the whole
    /// response and the caller's line.
    #[track_caller]
    pub fn expect(self, status: u16) -> ApiResponse {
        let response = self.response();
        assert!(
            response.status == status,
            "{} got {} instead of {status}\n{:?}\n{}",
            response.request_line,
            response.status,
            response.headers,
            pretty(&response),
        );
        response
    }

    /// Returns the response if it is a problem document with this status and `code`.
    ///
    /// # Panics
    /// If it is another response, or its type is not `application/problem+json`. The message shows
    /// the caller's line.
    #[track_caller]
    pub fn expect_problem(self, status: u16, code: &str) -> ApiResponse {
        let response = self.expect(status);
        let content_type = response.header("content-type").unwrap_or_default();
        assert!(
            content_type.starts_with("application/problem+json") && response["code"] == code,
            "{} got {content_type} instead of problem {code}\n{}",
            response.request_line,
            pretty(&response),
        );
        response
    }

    /// Returns the response, whatever its status is.
    ///
    /// # Panics
    /// If there is no response.
    #[track_caller]
    pub fn response(self) -> ApiResponse {
        match self.0 {
            Ok(response) => response,
            Err(FailedRequest {
                request_line: asked,
                error,
            }) => panic!("{asked} got no response: {error:?}"),
        }
    }

    /// Returns the response, or the error if there is none.
    ///
    /// # Errors
    /// If the connection was refused or broken, or if the client's timeout was reached.
    pub fn into_result(self) -> Result<ApiResponse, reqwest::Error> {
        self.0.map_err(|lost| lost.error)
    }

    /// Returns the HTTP status, or `None` if there is no response.
    pub fn status(&self) -> Option<u16> {
        self.0.as_ref().ok().map(|response| response.status)
    }

    /// Returns the `code` of a problem document, or `None` if the response is not a problem
    /// document.
    pub fn code(&self) -> Option<&str> {
        self.0.as_ref().ok()?.json["code"].as_str()
    }
}

/// A complete HTTP response. An index reads a field of its JSON body:
/// `response["consumer_id"]`.
#[derive(Debug, Clone)]
pub struct ApiResponse {
    request_line: String,
    pub status: u16,
    pub headers: HeaderMap,
    /// The body, or `null` if it is empty or not JSON.
    pub json: Value,
    pub text: String,
}

impl ApiResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns a string field of the JSON body.
    ///
    /// # Panics
    /// If there is no such field, or if it is not a string.
    #[track_caller]
    pub fn str_field(&self, member: &str) -> &str {
        match self.json[member].as_str() {
            Some(text) => text,
            None => panic!(
                "{} has no string field {member}:\n{}",
                self.request_line,
                pretty(self)
            ),
        }
    }

    /// Returns the field `records` of the response to a poll.
    ///
    /// # Panics
    /// If there is no such field.
    #[track_caller]
    pub fn records(&self) -> &[Value] {
        match self.json["records"].as_array() {
            Some(records) => records,
            None => panic!("{} has no records:\n{}", self.request_line, pretty(self)),
        }
    }
}

impl Index<&str> for ApiResponse {
    type Output = Value;

    fn index(&self, member: &str) -> &Value {
        &self.json[member]
    }
}

fn pretty(response: &ApiResponse) -> String {
    if response.json.is_null() {
        return response.text.clone();
    }
    format!("{:#}", response.json)
}
