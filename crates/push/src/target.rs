//! Checks the URL of a push against the configuration, and reads its secret.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use reqwest::{ClientBuilder, Identity, Url};
use serde::Deserialize;
use sluice_access::webhook::Secret;
use sluice_access_rules::{Mode, Rules};
use sluice_config::{PushSettings, UrlPrefix};
use sluice_runtime::Trust;
use sluice_types::{PushSpec, RoleName, SecretName};
use tokio::task::spawn_blocking;

pub(crate) const MAX_TOKEN_BYTES: usize = 4096;

/// Reserved header prefixes.
const RESERVED_HEADER_PREFIXES: [&str; 6] = [
    "host",
    "connection",
    "transfer-",
    "content-",
    "ce-",
    "webhook-",
];

/// Why a push cannot use its URL or its secret. It has nothing of a secret but its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidTarget {
    /// `push.url` or `push.secret`.
    pub field: &'static str,
    /// The rest of a sentence that begins with the field.
    pub message: String,
}

/// A URL that may be called, with the credentials for it.
pub(crate) struct Target {
    /// The URL, with the query of the secret.
    pub(crate) url: Url,
    pub(crate) credentials: Credentials,
}

#[derive(Default)]
pub(crate) struct Credentials {
    /// A request has a signature for each, so that a receiver can change its key at any time.
    pub(crate) signing_keys: Vec<Secret>,
    pub(crate) headers: HeaderMap,
    query: Option<String>,
    pub(crate) tls: Tls,
}

/// The PEM texts of a secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    ca: Option<String>,
    /// The client certificate and its key.
    identity: Option<String>,
}

/// The file of a secret. Its paths can be relative to its folder.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretFile {
    urls: Vec<String>,
    #[serde(default)]
    roles: Vec<RoleName>,
    #[serde(default)]
    signing_keys: Vec<String>,
    bearer_token: Option<String>,
    bearer_token_file: Option<PathBuf>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    query: Option<String>,
    ca_file: Option<PathBuf>,
    certificate_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

/// The push that asks for a secret.
struct User {
    url: Url,
    /// The roles of its principal; `None` if no rules are enforced.
    roles: Option<Vec<RoleName>>,
}

/// Checks that this node may call the URL of a push, and that its principal may use its secret.
///
/// # Errors
/// What is wrong, and what is allowed.
pub async fn check_target(
    settings: &PushSettings,
    rules: Option<&Rules>,
    push: &PushSpec,
) -> Result<(), InvalidTarget> {
    Target::resolve(settings, rules, push).await.map(drop)
}

impl Target {
    pub(crate) async fn resolve(
        settings: &PushSettings,
        rules: Option<&Rules>,
        push: &PushSpec,
    ) -> Result<Self, InvalidTarget> {
        let invalid = |field| move |message| InvalidTarget { field, message };
        let mut url =
            allowed_url(&settings.allowed_urls, &push.url).map_err(invalid("push.url"))?;
        let credentials = match (push.secret.clone(), settings.secrets_dir.clone()) {
            (None, _) => Ok(Credentials::default()),
            (Some(_), None) => Err("needs the setting push.secrets_dir on the nodes".to_owned()),
            (Some(name), Some(folder)) => {
                let enforced = rules.filter(|rules| rules.mode() == Mode::Enforce);
                let roles = enforced.map(|rules| {
                    Vec::from_iter(push.principal.iter().flat_map(|it| rules.role_names(it)))
                });
                let user = User {
                    url: url.clone(),
                    roles,
                };
                let reading = spawn_blocking(move || credentials(&folder, &name, &user));
                reading.await.unwrap_or_else(|it| Err(it.to_string()))
            }
        };
        let credentials = credentials.map_err(invalid("push.secret"))?;
        url.set_query(credentials.query.as_deref());
        Ok(Self { url, credentials })
    }

    /// Returns the texts that an endpoint's response must not pass on.
    pub(crate) fn secret_texts(&self) -> Vec<&str> {
        let headers = self.credentials.headers.iter();
        let headers = headers.filter_map(|(name, value)| {
            let text = value.to_str().ok()?;
            let after_scheme = text.split_once(' ').filter(|_| name == AUTHORIZATION);
            Some(after_scheme.map_or(text, |(_, credential)| credential))
        });
        let texts = headers.chain(self.url.query());
        texts.filter(|text| !text.is_empty()).collect()
    }
}

impl Tls {
    /// The error continues a sentence about the secret's file.
    pub(crate) fn configure(&self, client: ClientBuilder) -> Result<ClientBuilder, String> {
        let trust = self.ca.as_ref().map(|pem| Trust::ca_file(pem.as_bytes()));
        let trust = trust
            .transpose()
            .map_err(|_| "needs a certificate in PEM in its ca_file")?;
        let configured = match (trust, self.identity.as_ref().map(String::as_bytes)) {
            (None, None) => Some(client),
            (Some(trust), None) => Some(trust.apply(client)),
            (Some(trust), Some(pem)) => trust.apply_with_identity(client, pem).ok(),
            (None, Some(pem)) => Identity::from_pem(pem).ok().map(|it| client.identity(it)),
        };
        let wrong = "needs a certificate and a key in PEM in its certificate_file and key_file";
        configured.ok_or_else(|| wrong.to_owned())
    }
}

pub(crate) fn allowed_url(allowed: &[UrlPrefix], text: &str) -> Result<Url, String> {
    if allowed.is_empty() {
        return Err(
            "is not allowed: push is off until the nodes have push.allowed_urls".to_owned(),
        );
    }
    let url = UrlPrefix::parse_url(text)?;
    if allowed.iter().any(|prefix| prefix.includes(&url)) {
        Ok(url)
    } else {
        Err(format!(
            "must begin with one of push.allowed_urls: {}",
            listed(allowed)
        ))
    }
}

/// A secret for other URLs or roles is reported like one that does not exist.
fn credentials(folder: &Path, name: &SecretName, user: &User) -> Result<Credentials, String> {
    let found = read_file(folder, name.as_str(), user);
    let found = found.and_then(|file| file.map(|file| file.load(folder)).transpose());
    let found = found.map_err(|reason| format!("is {name}, whose file {reason}"))?;
    found.ok_or_else(|| {
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        let mut names: Vec<String> = files
            .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".toml")?.to_owned()))
            .filter(|name| matches!(read_file(folder, name, user), Ok(Some(_))))
            .collect();
        names.sort();
        let wanted = match user.roles {
            Some(_) => "for this URL and a role of the principal",
            None => "for this URL",
        };
        if names.is_empty() {
            format!("is {name}, but the nodes have no secret {wanted}")
        } else {
            format!("must be a secret {wanted}, not {name}: {}", listed(&names))
        }
    })
}

/// Returns `None` if there is no such secret for this user. Errors quote nothing of the file.
fn read_file(folder: &Path, name: &str, user: &User) -> Result<Option<SecretFile>, String> {
    let text = match fs::read_to_string(folder.join(format!("{name}.toml"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| format!("cannot be read: {error}"))?,
    };
    let file: SecretFile = toml::from_str(&text).map_err(|_| {
        "must be TOML with the list urls. It can also have the lists roles and signing_keys, the \
         table headers, and the texts query, bearer_token, bearer_token_file, ca_file, \
         certificate_file and key_file"
    })?;
    let urls = file.urls.iter().map(|text| text.parse::<UrlPrefix>());
    let urls: Result<Vec<_>, _> = urls.collect();
    let urls = urls.map_err(|rule| format!("has an entry in urls that {rule}"))?;
    let has_role = |roles: &Vec<RoleName>| roles.iter().any(|role| file.roles.contains(role));
    let is_allowed = urls.iter().any(|prefix| prefix.includes(&user.url))
        && user.roles.as_ref().is_none_or(has_role);
    Ok(is_allowed.then_some(file))
}

impl SecretFile {
    /// Reads the files that the secret names. The error continues a sentence about its own file.
    fn load(self, folder: &Path) -> Result<Credentials, String> {
        let read = |key: &str, path: &Option<PathBuf>| {
            let text = path
                .as_ref()
                .map(|path| fs::read_to_string(folder.join(path)));
            let unreadable = |error| format!("has a {key} that cannot be read: {error}");
            text.transpose().map_err(unreadable)
        };
        let keys = self.signing_keys.iter().map(|text| text.parse::<Secret>());
        let keys: Result<Vec<_>, _> = keys.collect();
        let signing_keys = keys.map_err(|error| format!("has an invalid signing key: {error}"))?;

        let of_file = read("bearer_token_file", &self.bearer_token_file)?;
        let tokens = self.bearer_token.as_deref().into_iter();
        let tokens = tokens.chain(of_file.as_deref().map(str::trim));
        let tokens = tokens.map(|token| (AUTHORIZATION.as_str(), "Bearer ", token));
        let others = self
            .headers
            .iter()
            .map(|(name, text)| (&**name, "", &**text));
        let mut headers = HeaderMap::new();
        for (name, scheme, text) in tokens.chain(others) {
            let is_own = |name: &HeaderName| {
                RESERVED_HEADER_PREFIXES
                    .iter()
                    .any(|it| name.as_str().starts_with(it))
            };
            let name = HeaderName::try_from(name).ok().filter(|name| !is_own(name));
            let name = name.ok_or_else(|| {
                format!(
                    "needs valid names in headers, which do not begin with {}",
                    listed(&RESERVED_HEADER_PREFIXES)
                )
            })?;
            let value = HeaderValue::try_from(format!("{scheme}{text}")).ok();
            let mut value = value
                .filter(|_| text.is_ascii() && (1..=MAX_TOKEN_BYTES).contains(&text.len()))
                .ok_or_else(|| {
                    format!("needs 1 to {MAX_TOKEN_BYTES} ASCII characters in one line for {name}")
                })?;
            value.set_sensitive(true);
            if headers.insert(&name, value).is_some() {
                return Err(format!("sets the header {name} twice"));
            }
        }

        let certificate = read("certificate_file", &self.certificate_file)?;
        let identity = match (certificate, read("key_file", &self.key_file)?) {
            (Some(certificate), Some(key)) => Some(format!("{certificate}\n{key}")),
            (None, None) => None,
            _ => return Err("needs both certificate_file and key_file, or neither".to_owned()),
        };
        let tls = Tls {
            ca: read("ca_file", &self.ca_file)?,
            identity,
        };
        tls.configure(ClientBuilder::new()).map(drop)?;
        if signing_keys.is_empty()
            && headers.is_empty()
            && self.query.is_none()
            && tls == Tls::default()
        {
            return Err("has no credential, such as signing_keys or a bearer_token".to_owned());
        }
        Ok(Credentials {
            signing_keys,
            headers,
            query: self.query,
            tls,
        })
    }
}

fn listed(items: &[impl Display]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_compared_as_the_endpoint_will_see_it() {
        let allowed = ["https://example.com/hooks", "http://*.shop.example:8080"];
        let allowed = allowed.map(|prefix| prefix.parse().unwrap());
        for url in [
            "https://example.com/hooks",
            "https://EXAMPLE.com:443/hooks/a/../b?c=../d",
            "http://a.b.shop.example:8080/",
        ] {
            assert!(allowed_url(&allowed, url).is_ok(), "{url}");
            assert!(allowed_url(&[], url).is_err(), "{url}");
        }
        for url in [
            "http://example.com/hooks",
            "https://example.com:444/hooks",
            "https://example.com.other.example/hooks",
            "https://example.com@other.example/hooks",
            "https://user@example.com/hooks",
            "https://example.com/hooks-admin",
            "https://example.com/hooks/../admin",
            "https://example.com/hooks/%2E%2e/admin",
            "https://example.com/hooks\\..\\admin",
            "https://example.com/hooks/..;/admin",
            "https://example.com/hooks/%2e%2e%2Fadmin",
            "https://example.com/hooks/%252e%252e/admin",
            "http://myshop.example:8080/",
            "http://shop.example:8080/",
            "file:///hooks",
        ] {
            assert!(allowed_url(&allowed, url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_secret_is_only_for_its_urls_and_no_error_quotes_it() {
        let folder = tempfile::tempdir().unwrap();
        let files = [
            (
                "a",
                "urls = ['https://example.com/a']\nbearer_token = 'hidden'",
            ),
            (
                "b",
                "urls = ['https://example.com/b']\nbearer_token = 'hidden'",
            ),
            ("syntax", "bearer_token = hidden"),
            ("type", "urls = []\nsigning_keys = 'hidden'"),
            (
                "key",
                "urls = ['https://example.com']\nsigning_keys = ['hidden']",
            ),
            (
                "line",
                "urls = ['https://example.com']\nbearer_token = \"hidden\\n\"",
            ),
            ("empty", "urls = ['https://example.com']"),
            (
                "host",
                "urls = ['https://example.com']\nheaders.Host = 'hidden'",
            ),
            (
                "twice",
                "urls = ['https://example.com']\nbearer_token = 'hidden'\nheaders.Authorization = 'hidden'",
            ),
            (
                "missing",
                "urls = ['https://example.com']\nbearer_token_file = 'hidden'",
            ),
            ("ca", "urls = ['https://example.com']\nca_file = 'a.toml'"),
            (
                "half",
                "urls = ['https://example.com']\nkey_file = 'a.toml'",
            ),
        ];
        for (name, text) in files {
            fs::write(folder.path().join(format!("{name}.toml")), text).unwrap();
        }
        let url = "https://example.com/a".parse().unwrap();
        let user = User { url, roles: None };
        let read = |name: &str| credentials(folder.path(), &name.parse().unwrap(), &user);
        assert_eq!(read("a").unwrap().headers[AUTHORIZATION], "Bearer hidden");
        for (name, _) in &files[1..] {
            assert!(!read(name).err().unwrap().contains("hidden"), "{name}");
        }
        for name in ["b", "unknown"] {
            let expected = format!("must be a secret for this URL, not {name}: a, ca,");
            assert!(read(name).err().unwrap().starts_with(&expected));
        }
    }
}
