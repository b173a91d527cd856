//! Sends the requests of the commands that are clients of a node, and reports their errors.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use reqwest::header::IF_MATCH;
use reqwest::{Identity, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_api_types::admin::TOKEN_HEADER;
use sluice_api_types::problem::{ApiProblem, Code};
use sluice_runtime::{Trust, http_client_builder, root_cause};

use super::credential::{Credential, CredentialArgs};
use super::exit_status::{EXIT_REFUSED, EXIT_UNAVAILABLE, EXIT_USAGE};
use super::terminal::{print_stderr, print_stdout, printable, printable_json, show_progress};

/// The URL of the admin port with the default configuration.
const DEFAULT_ADMIN_URL: &str = "http://127.0.0.1:9091";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may be silent. It works on a request for up to 30 s, and a stream sends something
/// every 15 s.
const READ_TIMEOUT: Duration = Duration::from_secs(45);

/// The flags of the commands that use an admin port.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection and output")]
pub(super) struct AdminPort {
    /// The URL or the address of the admin port of any node. With access control, also that of
    /// the client port, which shows only your own groups, sessions and queues
    #[arg(long, global = true, env = "SLUICE_ADMIN_URL", default_value = DEFAULT_ADMIN_URL)]
    url: String,
    #[command(flatten)]
    credential: CredentialArgs,
    /// The node's admin.token_file. The token is sent only to a loopback address
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "SLUICE_ADMIN__TOKEN_FILE"
    )]
    token_file: Option<PathBuf>,
    /// The node's admin.tls.cert_file. On a loopback address, the port must have exactly this certificate
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "SLUICE_ADMIN__TLS__CERT_FILE"
    )]
    server_cert_file: Option<PathBuf>,
    /// With an https URL: the CA certificates for the admin port, or its self-signed one [default: those of the system]
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The client certificate, if the admin port requires one
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "SLUICE_CLIENT_CERT_FILE",
        requires = "key_file"
    )]
    cert_file: Option<PathBuf>,
    /// The private key of the client certificate
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "SLUICE_CLIENT_KEY_FILE",
        requires = "cert_file"
    )]
    key_file: Option<PathBuf>,
    /// Prints the responses as JSON, one a line
    #[arg(long, global = true)]
    json: bool,
}

/// The reason why a command has not done its work.
#[derive(Debug)]
pub struct Failure {
    pub(super) exit_status: u8,
    pub(super) message: String,
    /// The body of the node's error response, if there was one.
    pub(super) problem: Option<Box<ApiProblem>>,
}

impl Failure {
    pub fn new(exit_status: u8, message: impl Into<String>) -> Self {
        Self {
            exit_status,
            message: message.into(),
            problem: None,
        }
    }

    /// Describes an error response of a node.
    pub(super) fn of_problem(problem: ApiProblem) -> Self {
        let mut message = format!("{}: {}", problem.code, problem.detail);
        let exit_status = match problem.status {
            403 if problem.is(Code::TopicChangeNotAllowed) => EXIT_REFUSED,
            401 | 403 if !problem.is(Code::TopicManagementDisabled) => {
                message += " To use another credential, set --api-key or SLUICE_API_KEY, or --user for a Kafka login.";
                EXIT_USAGE
            }
            400 | 422 => EXIT_USAGE,
            ..429 | 501 => EXIT_REFUSED,
            _ => EXIT_UNAVAILABLE,
        };
        if problem.errors.iter().any(|error| error.field == "all") {
            message += " On the command line, add --all.";
        }
        if problem.is(Code::TopicNotFound) && !problem.topics.is_empty() {
            message += &format!(" Topics: {}", problem.topics.join(","));
        }
        Self {
            exit_status,
            message,
            problem: Some(Box::new(problem)),
        }
    }

    pub(super) fn has_code(&self, code: Code) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|problem| problem.is(code))
    }

    pub(super) fn has_status(&self, status: StatusCode) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|problem| problem.status == status.as_u16())
    }
}

/// Prints the message of a command that has failed, and returns the exit status.
pub fn exit_code(done: Result<(), Failure>) -> ExitCode {
    let Err(failure) = done else {
        return ExitCode::SUCCESS;
    };
    if !failure.message.is_empty() {
        print_stderr(printable(&failure.message));
    }
    ExitCode::from(failure.exit_status)
}

/// A client of one admin port.
pub(super) struct Client {
    http: reqwest::Client,
    url: Url,
    credential: Credential,
    token_file: Option<PathBuf>,
    pub(super) prints_json: bool,
}

impl AdminPort {
    /// Runs a command, prints its failure, and returns the exit status.
    pub(super) async fn run<A>(
        &self,
        args: &A,
        command: impl AsyncFnOnce(&Client, &A) -> Result<(), Failure>,
    ) -> ExitCode {
        let done = match self.client() {
            Ok(client) => command(&client, args).await,
            Err(why) => Err(Failure::new(EXIT_USAGE, why)),
        };
        show_progress("");
        exit_code(done)
    }

    fn client(&self) -> Result<Client, String> {
        let url = if self.url.contains("://") {
            Url::parse(&self.url)
        } else {
            Url::parse(&format!("http://{}", self.url))
        };
        let url = url.map_err(|error| format!("--url is not valid: {error}"))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(
                "--url must have no user or password: use --user and SLUICE_PASSWORD".to_owned(),
            );
        }
        Ok(Client {
            http: self.http_client(&url)?,
            url,
            credential: self.credential.read()?,
            token_file: self.token_file.clone(),
            prints_json: self.json,
        })
    }

    /// Creates a client that trusts the admin port, and shows the certificate of the operator.
    fn http_client(&self, url: &Url) -> Result<reqwest::Client, String> {
        let builder = http_client_builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            // The node is asked directly, without the proxies that the environment configures.
            .no_proxy();
        let trust = match (&self.ca_file, &self.server_cert_file) {
            (Some(path), _) => Some(read_trust(path, Trust::ca_file)?),
            (None, Some(path)) if url.scheme() == "https" && is_loopback(url) => {
                Some(read_trust(path, Trust::pinned)?)
            }
            (None, _) => None,
        };
        let builder = match (self.cert_file.as_ref().zip(self.key_file.as_ref()), trust) {
            (None, None) => builder,
            (None, Some(trust)) => trust.apply(builder),
            (Some((certificate, key)), trust) => {
                let pem = [read_file(certificate)?, read_file(key)?].join(&b'\n');
                let identified = match trust {
                    Some(trust) => trust.apply_with_identity(builder, &pem),
                    None => Identity::from_pem(&pem)
                        .map(|identity| builder.identity(identity))
                        .map_err(|error| root_cause(&error)),
                };
                identified.map_err(|reason| {
                    let certificate = certificate.display();
                    let key = key.display();
                    format!("{certificate} and {key} cannot be used: {reason}")
                })?
            }
        };
        builder.build().map_err(|error| root_cause(&error))
    }
}

/// Limits a request to the target as it was when the command read it, if it did.
pub(super) fn if_match(request: RequestBuilder, etag: Option<&str>) -> RequestBuilder {
    match etag {
        Some(etag) => request.header(IF_MATCH, etag),
        None => request,
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let address = host.parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{} cannot be read: {error}", path.display()))
}

pub(super) fn read_trust(
    path: &Path,
    parse: fn(&[u8]) -> Result<Trust, String>,
) -> Result<Trust, String> {
    parse(&read_file(path)?).map_err(|reason| format!("{} {reason}", path.display()))
}

impl Client {
    /// Begins a request. The segments of `path` are percent-encoded.
    pub(super) fn request(&self, method: Method, path: &[&str]) -> RequestBuilder {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        let mut request = self.http.request(method, url);
        if let Some(token) = self.admin_token() {
            request = request.header(TOKEN_HEADER, token);
        }
        self.credential.add_to(request)
    }

    /// Reads the token for each request, because a node that restarts writes another one. Without it,
    /// the node still serves what needs none, and its error names the file.
    fn admin_token(&self) -> Option<String> {
        if !is_loopback(&self.url) {
            return None;
        }
        std::fs::read_to_string(self.token_file.as_ref()?).ok()
    }

    pub(super) fn get(&self, path: &[&str]) -> RequestBuilder {
        self.request(Method::GET, path)
    }

    pub(super) fn post(&self, path: &[&str]) -> RequestBuilder {
        self.request(Method::POST, path)
    }

    /// Sends a request, and returns its response if that is a success.
    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let response = request.send().await.map_err(|it| self.broken(&it))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let wrong_port = self.unavailable(format!(
            "the status is {status}: check that this is the admin port (admin.bind) of a node"
        ));
        Err(match response.json::<ApiProblem>().await {
            Ok(problem)
                if problem.is(Code::RouteNotFound) || problem.is(Code::MethodNotAllowed) =>
            {
                Failure {
                    problem: Some(Box::new(problem)),
                    ..wrong_port
                }
            }
            Ok(problem) => Failure::of_problem(problem),
            Err(_) => wrong_port,
        })
    }

    /// Sends a request, and reads its response as a type of [`sluice_api_types`].
    pub(super) async fn fetch<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<T, Failure> {
        let response = self.send(request).await?;
        let body = response
            .bytes()
            .await
            .map_err(|error| self.broken(&error))?;
        serde_json::from_slice(&body).map_err(|error| self.unexpected(&error))
    }

    /// Prints a response as JSON if that was asked for, and otherwise the text for people.
    pub(super) fn print(&self, response: &impl Serialize, text: &str) {
        show_progress("");
        if self.prints_json {
            // Not through a `Value`, which would round the numbers of records.
            let json = serde_json::to_string(response).expect("a response was read from JSON");
            print_stdout(printable_json(&json) + "\n");
        } else {
            print_stdout(text);
        }
    }

    /// Prints a text for people, unless JSON was asked for.
    pub(super) fn print_text(&self, text: &str) {
        show_progress("");
        if !self.prints_json {
            print_stdout(text);
        }
    }

    /// Describes a request that got no complete response.
    pub(super) fn broken(&self, error: &reqwest::Error) -> Failure {
        let advice = match (self.url.scheme(), error.is_connect()) {
            ("http", true) => {
                ". Check that the node runs, and that this is the address of its admin port (admin.bind)"
            }
            (_, true) => "",
            _ if error.is_body() || error.is_decode() => "",
            _ if error.is_timeout() || self.url.scheme() != "http" => {
                ". The request may have been applied"
            }
            _ => {
                ". The request may have been applied. If the port has TLS, use a URL with https and --ca-file"
            }
        };
        self.unavailable(root_cause(error) + advice)
    }

    pub(super) fn unexpected(&self, error: &serde_json::Error) -> Failure {
        self.unavailable(format!(
            "this is not an admin port, or its node is newer than this program: {error}"
        ))
    }

    fn unavailable(&self, why: String) -> Failure {
        let origin = self.url.origin().ascii_serialization();
        Failure::new(EXIT_UNAVAILABLE, format!("cannot ask {origin}: {why}"))
    }
}
