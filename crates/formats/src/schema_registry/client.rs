//! Sends HTTP requests to the schema registry.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sluice_runtime::{Trust, http_client_builder, root_cause};

use super::config::{SchemaRegistryConfig, SchemaRegistryCredentials};
use super::documents::{SchemaDefinition, SchemaDocument, SchemaQuery};
use super::metrics::SchemaRegistryMetrics;
use super::references::context_of;
use super::schemas::SchemaError;
use crate::Error;
use crate::avro::{AVRO, without_comments};
use crate::schema::{SchemaId, SchemaType, shorten};

/// The most bytes in a response. Confluent's registry stores schemas of up to 1 MB by default.
pub(super) const MAX_RESPONSE_BYTES: usize = 2 << 20;

/// How long it may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The error codes of the schema registry for an unknown subject, version or schema. Other
/// responses with status 404 do not come from the registry.
const NOT_FOUND_CODES: std::ops::RangeInclusive<u32> = 40_401..=40_403;

/// The characters that are escaped in a path segment: all but the unreserved ones (RFC 3986, 2.3).
const ESCAPED_CHARS: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The HTTP client for the schema registry.
pub(super) struct SchemaRegistryClient {
    endpoints: Vec<SchemaRegistryEndpoint>,
    /// The index of the address that answered last.
    current: AtomicUsize,
    /// The id whose schema the registry has returned last, or 0.
    readable_id: AtomicU64,
    /// The context that the URLs name, such as `.staging`. The default one is `.`.
    context: String,
    timeout: Duration,
    metrics: SchemaRegistryMetrics,
}

/// One address of the schema registry.
struct SchemaRegistryEndpoint {
    /// `host:port`
    name: String,
    /// Without a slash at the end.
    url: String,
    http: Client,
    credentials: Option<SchemaRegistryCredentials>,
}

/// A request. Its path has no slash at the start.
#[derive(Clone, Copy)]
enum Call<'a> {
    Get(&'a str),
    /// For the schema with this id.
    GetSchema(u64),
    /// For a path that only some registries have.
    GetIfSupported(&'a str),
    /// In Apicurio's own API.
    GetFromApicurio(&'a str),
    Post(&'a str, &'a Value),
    /// For a path that only some registries have.
    PostIfSupported(&'a str, &'a Value),
}

/// A version that has some id.
#[derive(Deserialize)]
struct SubjectVersion {
    subject: String,
    version: u32,
}

impl SubjectVersion {
    /// Returns the subject without the context, with which it begins if the URL of the registry has one.
    fn subject(&self) -> &str {
        &self.subject[context_of(&self.subject).map_or(0, str::len)..]
    }
}

/// The body of an error response.
#[derive(Default, Deserialize)]
struct Fault {
    error_code: u32,
    message: Option<String>,
}

impl SchemaRegistryClient {
    /// Creates an HTTP client for the addresses of the schema registry.
    ///
    /// # Errors
    /// [`Error::Internal`]: an address or a certificate is not valid.
    pub(super) fn new(
        config: &SchemaRegistryConfig,
        metrics: SchemaRegistryMetrics,
    ) -> Result<Self, Error> {
        let endpoints = config
            .urls
            .iter()
            .map(|url| SchemaRegistryEndpoint::new(url, config));
        let endpoints = endpoints.collect::<Result<_, _>>();
        Ok(Self {
            endpoints: endpoints
                .map_err(|error| Error::Internal(format!("schema registry: {error}")))?,
            current: AtomicUsize::new(0),
            readable_id: AtomicU64::new(0),
            context: context_of_url(config.urls.first().map_or("", String::as_str)),
            timeout: config.timeout,
            metrics,
        })
    }

    pub(super) async fn get(&self, query: &SchemaQuery) -> Result<SchemaDocument, SchemaError> {
        match query {
            SchemaQuery::Id(SchemaId::Number(id)) => {
                let mut document = self.get_by_id((*id).into()).await?;
                document.id = Some(*id);
                Ok(document)
            }
            SchemaQuery::Id(SchemaId::Global(id)) => {
                self.get_by_id(self.content_id(*id).await?).await
            }
            SchemaQuery::Id(SchemaId::Guid(guid)) => {
                let path = format!("schemas/guids/{guid}");
                self.send(Call::GetIfSupported(&path)).await
            }
            SchemaQuery::Version(subject, version) => {
                let version = version.map_or("latest".to_owned(), |it| it.to_string());
                let path = format!("subjects/{}/versions/{version}", path_segment(subject));
                self.send(Call::Get(&path)).await
            }
        }
    }

    async fn get_by_id(&self, id: u64) -> Result<SchemaDocument, SchemaError> {
        let document = self.send(Call::GetSchema(id)).await?;
        self.readable_id.store(id, Ordering::Relaxed);
        Ok(document)
    }

    /// Returns a version of a subject, also after a soft delete: records outlive their subjects.
    pub(super) async fn get_even_if_deleted(
        &self,
        subject: &str,
        version: u32,
    ) -> Result<SchemaDocument, SchemaError> {
        let subject = path_segment(subject);
        let path = format!("subjects/{subject}/versions/{version}?deleted=true");
        self.send(Call::Get(&path)).await
    }

    /// Returns the schema that this id has in the context of a subject.
    pub(super) async fn get_in_subject(
        &self,
        id: SchemaId,
        subject: &str,
    ) -> Result<SchemaDocument, SchemaError> {
        let path = format!("schemas/ids/{id}?subject={}", path_segment(subject));
        self.send(Call::GetIfSupported(&path)).await
    }

    /// Returns the number of the subject's version that has this id, if there is one.
    pub(super) async fn version_in_subject(
        &self,
        id: SchemaId,
        subject: &str,
    ) -> Result<Option<u32>, SchemaError> {
        let SchemaId::Number(number) = id else {
            // Registries list the subjects only of a number.
            let document = self.get(&SchemaQuery::Id(id)).await?;
            let type_name = document.type_name().to_owned();
            let schema = SchemaDefinition {
                text: document.schema,
                references: document.references.unwrap_or_default(),
            };
            let version = self.find_version(subject, &type_name, &schema).await?;
            return Ok(version.and_then(|document| document.version));
        };
        let path = format!("schemas/ids/{number}/versions");
        let versions: Vec<SubjectVersion> = self.send(Call::Get(&path)).await?;
        let of_subject = versions.iter().filter(|it| it.subject() == subject);
        Ok(of_subject.map(|it| it.version).max())
    }

    /// Returns the subjects that have this id, also after a soft delete.
    pub(super) async fn subjects_of(&self, id: SchemaId) -> Result<Vec<String>, SchemaError> {
        let number = match id {
            SchemaId::Number(number) => Some(number.into()),
            SchemaId::Global(id) => if_found(self.content_id(id).await)?,
            SchemaId::Guid(guid) => {
                let path = format!("schemas/guids/{guid}/ids");
                let ids: Option<Vec<Value>> = if_found(self.send(Call::Get(&path)).await)?;
                // Ids are unique only within a context.
                let id = ids
                    .iter()
                    .flatten()
                    .find(|id| id["context"] == self.context);
                id.and_then(|id| id["id"].as_u64())
            }
        };
        let Some(number) = number else {
            return Ok(Vec::new());
        };
        let path = format!("schemas/ids/{number}/versions?deleted=true");
        let versions: Option<Vec<SubjectVersion>> = if_found(self.send(Call::Get(&path)).await)?;
        let subjects = versions.iter().flatten().map(|it| it.subject().to_owned());
        Ok(subjects.collect())
    }

    /// Returns the version of a subject that has this schema, if there is one.
    pub(super) async fn find_version(
        &self,
        subject: &str,
        type_name: &str,
        schema: &SchemaDefinition,
    ) -> Result<Option<SchemaDocument>, SchemaError> {
        let path = format!("subjects/{}", path_segment(subject));
        let body = schema_body(type_name, schema);
        if_found(self.send(Call::Post(&path, &body)).await)
    }

    /// If the schema breaks the compatibility rule of the subject, the error is
    /// [`SchemaError::Unusable`].
    pub(super) async fn check_compatibility(
        &self,
        subject: &str,
        schema_type: &SchemaType,
        schema: &SchemaDefinition,
    ) -> Result<(), SchemaError> {
        #[derive(Deserialize)]
        struct Verdict {
            is_compatible: bool,
            messages: Option<Vec<String>>,
        }

        let versions = format!("compatibility/subjects/{}/versions", path_segment(subject));
        let body = schema_body(schema_type.registry_name, schema);
        let mut verdict: Option<Verdict> = None;
        // Without a version, Apicurio compares with all of them, whatever the rule is.
        if self.has_transitive_rule(subject).await? {
            let path = format!("{versions}?verbose=true");
            verdict = if_found(self.send(Call::PostIfSupported(&path, &body)).await)?;
        }
        if verdict.is_none() {
            let path = format!("{versions}/latest?verbose=true");
            verdict = if_found(self.send(Call::Post(&path, &body)).await)?;
        }
        // A subject without versions accepts any schema.
        let Some(refusal) = verdict.filter(|verdict| !verdict.is_compatible) else {
            return Ok(());
        };
        let mut reason = vec!["it is not compatible with the earlier versions".to_owned()];
        reason.extend(refusal.messages.unwrap_or_default());
        Err(SchemaError::Unusable(shorten(reason.join("; "))))
    }

    async fn has_transitive_rule(&self, subject: &str) -> Result<bool, SchemaError> {
        let path = format!("config/{}?defaultToGlobal=true", path_segment(subject));
        let config: Option<Value> = if_found(self.send(Call::GetIfSupported(&path)).await)?;
        let config = config.unwrap_or_default();
        let level = config["compatibilityLevel"].as_str();
        Ok(level.is_some_and(|level| level.ends_with("_TRANSITIVE")))
    }

    /// Returns the id that Confluent's API has for a global id of Apicurio 3.
    async fn content_id(&self, global_id: u32) -> Result<u64, SchemaError> {
        let path = format!("search/versions?globalId={global_id}");
        let found: Value = self.send(Call::GetFromApicurio(&path)).await?;
        let version = Some(&found["versions"][0]).filter(|it| it["globalId"] == global_id);
        let id = version.and_then(|version| version["contentId"].as_u64());
        id.ok_or(SchemaError::NotFound)
    }

    /// Returns the id of the schema, which is a new version of the subject unless it is one already.
    /// If the registry refuses it, the error is [`SchemaError::Unusable`].
    pub(super) async fn register(
        &self,
        subject: &str,
        schema_type: &SchemaType,
        schema: &SchemaDefinition,
    ) -> Result<SchemaId, SchemaError> {
        let path = format!("subjects/{}/versions", path_segment(subject));
        let body = schema_body(schema_type.registry_name, schema);
        let response: Value = self.send(Call::Post(&path, &body)).await?;
        let id = response["id"].as_u64().and_then(|id| id.try_into().ok());
        let no_id = || SchemaError::Unavailable("its response has no id".to_owned());
        id.and_then(SchemaId::new).ok_or_else(no_id)
    }

    /// Returns how long a request may take that tries all addresses.
    pub(super) fn max_duration(&self) -> Duration {
        self.timeout * u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX)
    }

    /// Tries the addresses in turn, beginning with the one that answered last.
    async fn send<T: DeserializeOwned>(&self, call: Call<'_>) -> Result<T, SchemaError> {
        let first = self.current.load(Ordering::Relaxed);
        let mut failure = String::new();
        for step in 0..self.endpoints.len() {
            let at = (first + step) % self.endpoints.len();
            let endpoint = &self.endpoints[at];
            let response = match endpoint.request(call).await {
                Err(SchemaError::Forbidden) if !self.returns_other_schemas(endpoint).await => {
                    let reason = "status 403, and it returns no other schema either";
                    Err(SchemaError::Unavailable(reason.to_owned()))
                }
                response => response,
            };
            match response {
                Err(SchemaError::Unavailable(reason)) => {
                    let reason = format!("{}: {reason}", endpoint.name);
                    self.count("failed");
                    tracing::debug!(reason, "the schema registry does not respond");
                    failure = reason;
                }
                responded => {
                    self.current.store(at, Ordering::Relaxed);
                    self.count(match &responded {
                        Ok(_) => "ok",
                        Err(_) => "not_found",
                    });
                    return responded;
                }
            }
        }
        Err(SchemaError::Unavailable(failure))
    }

    /// Redpanda with ACLs responds 403 for an unknown id. So does a registry that has revoked our
    /// access, and then records must wait instead of arriving as base64. Another id tells them apart.
    async fn returns_other_schemas(&self, endpoint: &SchemaRegistryEndpoint) -> bool {
        let known = self.readable_id.load(Ordering::Relaxed);
        if known != 0 && endpoint.returns_schema(known).await {
            return true;
        }
        // The node may have just started, or the known schema may be deleted.
        let Some(found) = endpoint.find_any_id().await else {
            return false;
        };
        self.readable_id.store(found, Ordering::Relaxed);
        endpoint.returns_schema(found).await
    }

    fn count(&self, outcome: &str) {
        self.metrics.requests.with_label_values(&[outcome]).inc();
    }
}

impl SchemaRegistryEndpoint {
    /// # Errors
    /// Returns the reason why the URL or the settings of the schema registry cannot be used.
    fn new(url: &str, config: &SchemaRegistryConfig) -> Result<Self, String> {
        let parsed = Url::parse(url).map_err(|error| error.to_string())?;
        let mut http = http_client_builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(config.timeout)
            // Proxies from the environment are ignored and redirects are not followed, so that the
            // credentials are sent only to the schema registry.
            .no_proxy()
            .redirect(Policy::none());
        if let Some(pem) = &config.certificates {
            let trust = Trust::ca_file(pem).map_err(|reason| format!("the ca_file {reason}"))?;
            http = trust.apply(http);
        } else if parsed.scheme() == "http" {
            // HTTP needs no CA certificates, and some machines have none.
            http = http.tls_certs_only([]);
        }
        let host = parsed.host_str().unwrap_or_default();
        let port = parsed.port_or_known_default().unwrap_or_default();
        Ok(Self {
            name: format!("{host}:{port}"),
            url: url.trim_end_matches('/').to_owned(),
            http: http.build().map_err(|error| error.to_string())?,
            credentials: config.credentials.clone(),
        })
    }

    async fn returns_schema(&self, id: u64) -> bool {
        let response = self.request::<SchemaDocument>(Call::GetSchema(id)).await;
        response.is_ok()
    }

    /// Returns the id of the latest version of the first subject that the registry lists for us.
    async fn find_any_id(&self) -> Option<u64> {
        let subjects: Vec<String> = self.request(Call::Get("subjects")).await.ok()?;
        let path = format!(
            "subjects/{}/versions/latest",
            path_segment(subjects.first()?)
        );
        let latest: SchemaDocument = self.request(Call::Get(&path)).await.ok()?;
        latest.id.map(u64::from)
    }

    async fn request<T: DeserializeOwned>(&self, call: Call<'_>) -> Result<T, SchemaError> {
        let url = &self.url;
        let request = match call {
            Call::Get(path) | Call::GetIfSupported(path) => self.http.get(format!("{url}/{path}")),
            Call::GetSchema(id) => self.http.get(format!("{url}/schemas/ids/{id}")),
            Call::GetFromApicurio(path) => {
                let (base, _) = url.split_once("/ccompat/").ok_or(SchemaError::NotFound)?;
                self.http.get(format!("{base}/registry/v3/{path}"))
            }
            Call::Post(path, body) | Call::PostIfSupported(path, body) => {
                self.http.post(format!("{url}/{path}")).json(body)
            }
        };
        let (status, body) = self.exchange(request).await?;
        if status.is_success() {
            let invalid = |error| format!("its response cannot be read: {error}");
            let response = serde_json::from_slice(&body);
            return response.map_err(|error| SchemaError::Unavailable(shorten(invalid(error))));
        }
        let fault: Fault = serde_json::from_slice(&body).unwrap_or_default();
        let message = shorten(fault.message.unwrap_or_default());
        Err(match (call, status.as_u16()) {
            (Call::Post(..) | Call::PostIfSupported(..), 400 | 409 | 413 | 422) => {
                SchemaError::Unusable(message)
            }
            (Call::PostIfSupported(..), 404 | 405) => SchemaError::NotFound,
            (Call::GetIfSupported(_) | Call::GetFromApicurio(_), 404) => SchemaError::NotFound,
            (Call::GetSchema(_), 403) => SchemaError::Forbidden,
            _ if NOT_FOUND_CODES.contains(&fault.error_code) => SchemaError::NotFound,
            (_, status) => SchemaError::Unavailable(format!("status {status} {message}")),
        })
    }

    async fn exchange(
        &self,
        request: RequestBuilder,
    ) -> Result<(StatusCode, Vec<u8>), SchemaError> {
        let request = match &self.credentials {
            Some(SchemaRegistryCredentials::Basic { user, password }) => {
                request.basic_auth(user, Some(password))
            }
            Some(SchemaRegistryCredentials::Bearer(token)) => request.bearer_auth(token),
            None => request,
        };
        let failed = |error: reqwest::Error| SchemaError::Unavailable(root_cause(&error));
        let mut response = request.send().await.map_err(failed)?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() <= MAX_RESPONSE_BYTES {
                body.extend_from_slice(&chunk);
            } else if status.is_success() {
                let reason = format!("it has more than {MAX_RESPONSE_BYTES} bytes");
                return Err(SchemaError::Unusable(reason));
            } else {
                break;
            }
        }
        Ok((status, body))
    }
}

fn schema_body(type_name: &str, schema: &SchemaDefinition) -> Value {
    // Apicurio would register an Avro schema with comments, but never return it for its id.
    let is_avro = type_name == AVRO.registry_name;
    let stripped = is_avro.then(|| without_comments(&schema.text)).flatten();
    json!({
        "schemaType": type_name,
        "schema": stripped.as_ref().unwrap_or(&schema.text),
        "references": schema.references,
    })
}

fn if_found<T>(response: Result<T, SchemaError>) -> Result<Option<T>, SchemaError> {
    match response {
        Err(SchemaError::NotFound) => Ok(None),
        response => response.map(Some),
    }
}

/// Returns the context of a URL as the registry names it. A URL can also have `:.name:`, or only `name`.
fn context_of_url(url: &str) -> String {
    let (_, name) = url.rsplit_once("/contexts/").unwrap_or_default();
    let name = name.trim_matches(['/', ':']);
    format!(".{}", name.strip_prefix('.').unwrap_or(name))
}

fn path_segment(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED_CHARS).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_names_the_context() {
        for (path, context) in [
            ("", "."),
            ("/contexts/.staging/", ".staging"),
            ("/contexts/:.a:", ".a"),
            ("/contexts/a", ".a"),
        ] {
            assert_eq!(
                context_of_url(&format!("https://registry:8081{path}")),
                context
            );
        }
    }

    #[test]
    fn a_subject_is_one_part_of_a_path() {
        assert_eq!(path_segment("a/b c?d#e%-é"), "a%2Fb%20c%3Fd%23e%25-%C3%A9");
    }
}
