//! Reads the `OTEL_*` variables of OpenTelemetry's specification.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use super::TraceContext;

/// Says where and how spans are sent. It has no `Debug`, because headers can be secret.
pub(super) struct Settings {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
    pub(super) uses_gzip: bool,
    pub(super) ca_file: Option<String>,
    /// The files with the client's certificate and with its key.
    pub(super) identity_files: Option<(String, String)>,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) sampler: Sampler,
    pub(super) delay: Duration,
    pub(super) max_queued_spans: usize,
    pub(super) max_batch_spans: usize,
}

/// Decides which traces are recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sampler {
    /// Whether the client decides, if it sends a `traceparent`.
    follows_parent: bool,
    ratio: f64,
}

impl Sampler {
    pub(super) fn samples(self, trace_id: u128, parent: Option<TraceContext>) -> bool {
        match parent {
            Some(parent) if self.follows_parent => parent.is_sampled,
            // The last 56 bits of the id are random (W3C Trace Context, level 2).
            _ => {
                let random = trace_id as u64 % (1 << 56);
                random < (self.ratio * (1_u64 << 56) as f64) as u64
            }
        }
    }
}

/// A variable that is set: its name and its value.
type Variable<'a> = (&'a str, &'a str);

impl Settings {
    /// Returns `None` if export is off.
    ///
    /// # Errors
    /// The first variable with a wrong value, and what is allowed.
    pub(super) fn read(env: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let get = |name: &str| {
            let (name, value) = env.get_key_value(&format!("OTEL_{name}"))?;
            Some((name.as_str(), value.trim())).filter(|(_, value)| !value.is_empty())
        };
        let otlp = |name: &str| {
            let general = || get(&format!("EXPORTER_OTLP_{name}"));
            get(&format!("EXPORTER_OTLP_TRACES_{name}")).or_else(general)
        };
        let is_disabled = get("SDK_DISABLED").is_some_and(|it| it.1.eq_ignore_ascii_case("true"));
        let exporter = choose(get("TRACES_EXPORTER"), &["otlp", "none"])?;
        if is_disabled || !exporter.map_or(otlp("ENDPOINT").is_some(), |name| name == "otlp") {
            return Ok(None);
        }
        choose(otlp("PROTOCOL"), &["http/protobuf"])?;
        let mut resource = BTreeMap::from([
            ("service.name".to_owned(), "sluice".to_owned()),
            ("service.version".to_owned(), env!("CARGO_PKG_VERSION").to_owned()),
        ]);
        resource.extend(pairs(get("RESOURCE_ATTRIBUTES"))?);
        let service = get("SERVICE_NAME");
        resource.extend(service.map(|(_, name)| ("service.name".to_owned(), name.to_owned())));
        let file = |name| otlp(name).map(|(_, path)| path.to_owned());
        let millis = |variable, default| {
            number(variable, default).map(|millis| Duration::from_millis(millis.into()))
        };
        Ok(Some(Self {
            url: url(otlp("ENDPOINT"))?,
            headers: headers(otlp("HEADERS"))?,
            timeout: millis(otlp("TIMEOUT"), 10_000)?,
            uses_gzip: choose(otlp("COMPRESSION"), &["gzip", "none"])? == Some("gzip"),
            ca_file: file("CERTIFICATE"),
            identity_files: file("CLIENT_CERTIFICATE").zip(file("CLIENT_KEY")),
            resource,
            sampler: sampler(get("TRACES_SAMPLER"), get("TRACES_SAMPLER_ARG"))?,
            delay: millis(get("BSP_SCHEDULE_DELAY"), 5_000)?,
            max_queued_spans: number(get("BSP_MAX_QUEUE_SIZE"), 2048)? as usize,
            max_batch_spans: number(get("BSP_MAX_EXPORT_BATCH_SIZE"), 512)? as usize,
        }))
    }
}

fn choose(
    variable: Option<Variable<'_>>,
    words: &[&'static str],
) -> Result<Option<&'static str>, String> {
    let chosen = variable.map(|(name, value)| {
        let word = words.iter().find(|word| word.eq_ignore_ascii_case(value));
        let wrong = || format!("{name} must be {}, not {value}", words.join(" or "));
        word.copied().ok_or_else(wrong)
    });
    chosen.transpose()
}

fn number(variable: Option<Variable<'_>>, default: u32) -> Result<u32, String> {
    variable.map_or(Ok(default), |(name, value)| {
        let number = value.parse().map(NonZeroU32::get);
        number.map_err(|_| format!("{name} must be a positive integer, not {value}"))
    })
}

fn url(variable: Option<Variable<'_>>) -> Result<Url, String> {
    let (name, value) = variable.unwrap_or(("", "http://localhost:4318"));
    let url = match name.contains("TRACES") {
        true => Url::parse(value),
        false => Url::parse(&format!("{}/v1/traces", value.trim_end_matches('/'))),
    };
    let url = url.ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or_else(|| format!("{name} must begin with http:// or https://"))
}

/// Parses `name=value,name=value`, with percent-encoding.
fn pairs(variable: Option<Variable<'_>>) -> Result<Vec<(String, String)>, String> {
    let (name, list) = variable.unwrap_or_default();
    let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    let entries = list.split(',').filter(|entry| !entry.trim().is_empty());
    let pairs = entries.map(|entry| {
        let (key, value) = entry.split_once('=')?;
        Some((decode(key), decode(value)))
    });
    let pairs: Option<_> = pairs.collect();
    pairs.ok_or_else(|| format!("{name} must be name=value,name=value"))
}

fn headers(variable: Option<Variable<'_>>) -> Result<HeaderMap, String> {
    let headers = pairs(variable)?.into_iter().map(|(name, value)| {
        HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok())
    });
    let (name, _) = variable.unwrap_or_default();
    let headers: Option<_> = headers.collect();
    headers.ok_or_else(|| format!("{name} has a header that HTTP does not allow"))
}

fn sampler(kind: Option<Variable<'_>>, argument: Option<Variable<'_>>) -> Result<Sampler, String> {
    const KINDS: [&str; 6] = [
        "parentbased_always_on",
        "parentbased_always_off",
        "parentbased_traceidratio",
        "always_on",
        "always_off",
        "traceidratio",
    ];
    let kind = choose(kind, &KINDS)?.unwrap_or(KINDS[0]);
    let ratio = match (kind.trim_start_matches("parentbased_"), argument) {
        ("always_off", _) => 0.0,
        ("traceidratio", Some((name, value))) => {
            let ratio = value.parse().ok().filter(|it| (0.0..=1.0).contains(it));
            ratio.ok_or_else(|| format!("{name} must be a number from 0 to 1, not {value}"))?
        }
        _ => 1.0,
    };
    Ok(Sampler {
        follows_parent: kind.starts_with("parentbased_"),
        ratio,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `NAME=value NAME=value`, without `OTEL_`.
    fn read(variables: &str) -> Result<Option<Settings>, String> {
        let variables = variables.split(' ').filter_map(|it| it.split_once('='));
        let env = variables.map(|(name, value)| (format!("OTEL_{name}"), value.to_owned()));
        Settings::read(&env.collect())
    }

    #[test]
    fn export_is_on_with_an_endpoint_unless_it_is_turned_off() {
        let url = |variables: &str| read(variables).unwrap().map(|it| it.url.to_string());
        assert_eq!(url("SERVICE_NAME=a"), None);
        let local = url("TRACES_EXPORTER=otlp");
        assert_eq!(local.unwrap(), "http://localhost:4318/v1/traces");
        let on = "EXPORTER_OTLP_ENDPOINT=http://a/b/";
        assert_eq!(url(on).unwrap(), "http://a/b/v1/traces");
        let exact = url(&format!("{on} EXPORTER_OTLP_TRACES_ENDPOINT=http://c/d"));
        assert_eq!(exact.unwrap(), "http://c/d");
        assert_eq!(url(&format!("{on} SDK_DISABLED=TRUE")), None);
        assert_eq!(url(&format!("{on} TRACES_EXPORTER=none")), None);
    }

    #[test]
    fn a_wrong_variable_is_named_without_its_secrets() {
        for wrong in [
            "EXPORTER_OTLP_PROTOCOL=grpc",
            "EXPORTER_OTLP_ENDPOINT=secret:4318",
            "EXPORTER_OTLP_HEADERS=secret",
            "EXPORTER_OTLP_HEADERS=a=secret%0a",
            "BSP_MAX_QUEUE_SIZE=0",
            "TRACES_SAMPLER_ARG=5 TRACES_SAMPLER=traceidratio",
        ] {
            let error = read(&format!("TRACES_EXPORTER=otlp {wrong}")).err().unwrap();
            let (name, _) = wrong.split_once('=').unwrap();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn the_parent_decides_or_else_the_ratio() {
        let sampler = |kind| sampler(Some(("", kind)), Some(("", "0.25"))).unwrap();
        let (low, high) = (u128::MAX << 56, u128::MAX);
        let ratio = sampler("parentbased_traceidratio");
        assert!(ratio.samples(low, None) && !ratio.samples(high, None));
        let parent = |is_sampled| {
            Some(TraceContext { trace_id: 1, span_id: 1, is_sampled })
        };
        assert!(ratio.samples(high, parent(true)) && !ratio.samples(low, parent(false)));
        assert!(!sampler("always_off").samples(low, parent(true)));
        assert!(sampler("always_on").samples(high, parent(false)));
    }
}
