//! Defines `[schema_registry]`: the schema registry.

use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Url;
use sluice_formats::{SchemaRegistryConfig, SchemaRegistryCredentials, SchemaTopics, WorkerConfig};
use sluice_runtime::Trust;
use sluice_types::{Pattern, QueueName, TopicName};
use toml::Value;

use crate::key::Kind;
use crate::secret::Secret;
use crate::section::{SectionParser, section};
use crate::value::{TRAILING_LINE_BREAK, duration, ends_with_line_break, file, list, text};

section! {
    /// A schema registry with Confluent's API. The settings must be the same on all nodes.
    ["schema_registry"]
    pub(crate) struct SchemaRegistryKeys {
        /// The schema registry's address. For Apicurio, include the path `/apis/ccompat/v7`.
        url: Vec<Url> = urls().optional("https://registry:8081").or_empty(),
        /// The user name for basic authentication.
        username: Option<String> = username().optional("sluice"),
        /// The password for basic authentication.
        password: Option<Secret> = secret().alternative(),
        /// A file with the password, instead of `password`.
        password_file: Option<PathBuf> = file().optional("/etc/sluice/registry-password"),
        /// A bearer token, instead of user name and password.
        token: Option<Secret> = secret().alternative(),
        /// A file with the token, instead of `token`.
        token_file: Option<PathBuf> = file().optional("/etc/sluice/registry-token"),
        /// The CA certificates to trust for the schema registry, in PEM format.
        ca_file: Option<PathBuf> =
            file().computed("the CAs that the system trusts", "/etc/sluice/registry-ca.pem"),
        /// How long one URL may take to respond before the next is tried.
        timeout: Duration = duration("100ms"..="25s").without_example().default("5s"),
        /// How long the latest version of a subject is cached.
        latest_ttl: Duration = duration("1s"..="1h").without_example().default("10s"),
        /// The topics whose values must fit the subject `<topic>-value`. Plain JSON is converted.
        required_for_values: Vec<Pattern> = topics().optional(vec!["orders", "payments.*"]).or_empty(),
        /// The topics whose keys must fit the subject `<topic>-key`.
        required_for_keys: Vec<Pattern> = topics().optional(vec!["orders"]).or_empty(),
    }
}

/// An error does not show the value, which may contain a password.
fn urls() -> Kind<Vec<Url>> {
    let allowed = "one or more http or https URLs without user, query and fragment";
    list(allowed, parse_url).secret()
}

fn parse_url(value: &Value) -> Option<Url> {
    let url = Url::parse(value.as_str()?.trim()).ok()?;
    let is_http = matches!(url.scheme(), "http" | "https") && url.has_host();
    // A password in the URL would be shown together with it.
    let has_no_extras = url.username().is_empty()
        && url.password().is_none()
        && url.query().is_none()
        && url.fragment().is_none();
    (is_http && has_no_extras).then_some(url)
}

fn topics() -> Kind<Vec<Pattern>> {
    let allowed = "names of topics, each of which can end with *, but not with .dead-letters";
    list(allowed, parse_topics)
}

fn parse_topics(value: &Value) -> Option<Pattern> {
    let pattern: Pattern = value.as_str()?.trim().parse().ok()?;
    let is_topic = |name: &str| name.parse::<TopicName>().is_ok();
    let can_match = match &pattern {
        Pattern::Exact(name) => is_topic(name) && !name.ends_with(QueueName::DEAD_LETTER_SUFFIX),
        Pattern::Prefix(prefix) => prefix.is_empty() || is_topic(prefix),
    };
    can_match.then_some(pattern)
}

fn username() -> Kind<String> {
    Kind::new("a text without colons and control characters", text)
        .filter(|name| !name.contains(|letter: char| letter == ':' || letter.is_control()))
}

fn secret() -> Kind<Secret> {
    Kind::new("a text that is not empty", |value| {
        text(value).map(Secret::new)
    })
    .secret()
}

/// Returns `None` if the section has no URL: then schemas cannot be used.
pub(crate) fn parse(
    section: &mut SectionParser<'_>,
    limits: &crate::LimitSettings,
) -> Option<SchemaRegistryConfig> {
    let keys = SchemaRegistryKeys::read(section);
    let password = read_secret(section, "password", keys.password, keys.password_file);
    let token = read_secret(section, "token", keys.token, keys.token_file);
    if keys.url.is_empty() && (keys.username.is_some() || password.is_some() || token.is_some()) {
        section.add_error("url", "is missing, but there are credentials for it");
    }
    let has_topics = !keys.required_for_values.is_empty() || !keys.required_for_keys.is_empty();
    if keys.url.is_empty() && has_topics {
        section.add_error("url", "is missing, but topics require their schema");
    }
    let credentials =
        credentials(keys.username, password, token).unwrap_or_else(|(key, reason)| {
            section.add_error(key, reason);
            None
        });
    let certificates = keys.ca_file.and_then(|path| {
        let pem = read_certificates(&path);
        pem.map_err(|reason| section.add_file_error("ca_file", &path, reason))
            .ok()
    });
    (!keys.url.is_empty()).then(|| SchemaRegistryConfig {
        urls: keys.url.iter().map(ToString::to_string).collect(),
        credentials,
        certificates,
        timeout: keys.timeout,
        latest_ttl: keys.latest_ttl,
        cache_bytes: limits.schema_cache_bytes(),
        text_bytes: limits.schema_text_bytes(),
        workers: WorkerConfig {
            args: &["schema-worker"],
            count: limits.schema_workers() as usize,
            memory_bytes: limits.schema_bytes,
            cpu_seconds: 5,
        },
        required_for_keys: SchemaTopics(keys.required_for_keys),
        required_for_values: SchemaTopics(keys.required_for_values),
    })
}

/// Returns the secret of `key`, or the content of the file that `<key>_file` names, without the
/// white space at its ends.
fn read_secret(
    section: &mut SectionParser<'_>,
    key: &str,
    inline: Option<Secret>,
    path: Option<PathBuf>,
) -> Option<String> {
    let inline = inline.map(|secret| secret.reveal().to_owned());
    if inline.as_deref().is_some_and(ends_with_line_break) {
        section.add_error(key, TRAILING_LINE_BREAK);
    }
    let Some(path) = path else { return inline };
    let file_key = format!("{key}_file");
    if inline.is_some() {
        section.add_error(&file_key, format!("must not be set together with {key}"));
    }
    let reason = match std::fs::read_to_string(&path) {
        Ok(content) if !content.trim().is_empty() => return Some(content.trim().to_owned()),
        Ok(_) => "is empty".to_owned(),
        Err(error) => format!("cannot be read: {error}"),
    };
    section.add_file_error(&file_key, &path, reason);
    None
}

/// An error is the key and what is wrong with it.
fn credentials(
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
) -> Result<Option<SchemaRegistryCredentials>, (&'static str, &'static str)> {
    use SchemaRegistryCredentials::{Basic, Bearer};
    match (user, password, token) {
        (Some(user), Some(password), None) => Ok(Some(Basic { user, password })),
        (None, None, token) => Ok(token.map(Bearer)),
        (Some(_), None, None) => Err((
            "password",
            "is missing: schema_registry.username requires it",
        )),
        (None, Some(_), None) => Err((
            "username",
            "is missing: schema_registry.password requires it",
        )),
        (_, _, Some(_)) => Err((
            "token",
            "must not be set together with schema_registry.username or password",
        )),
    }
}

fn read_certificates(path: &Path) -> Result<Vec<u8>, String> {
    let pem = std::fs::read(path).map_err(|error| format!("cannot be read: {error}"))?;
    Trust::ca_file(&pem)?;
    Ok(pem)
}
