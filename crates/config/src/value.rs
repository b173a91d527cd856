//! Defines the kinds of values that several sections use: numbers, durations, sizes, addresses and
//! lists.
//!
//! A TOML file has typed values, the environment only text. Both are accepted.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use toml::Value;

use crate::key::Kind;

pub(crate) fn boolean() -> Kind<bool> {
    Kind::new("true or false", parse_boolean)
}

pub(crate) fn number<T: TryFrom<usize> + 'static>(range: RangeInclusive<usize>) -> Kind<T> {
    let allowed = format!("a number from {} to {}", range.start(), range.end());
    Kind::new(allowed, move |value| {
        let number = usize::try_from(integer(value)?).ok()?;
        T::try_from(number).ok().filter(|_| range.contains(&number))
    })
}

/// A duration with its unit: `"25s"`, `"500ms"`, `"1h 30min"`.
pub(crate) fn duration(range: RangeInclusive<&str>) -> Kind<Duration> {
    let allowed = match (*range.start(), range.end()) {
        ("0s", max) => format!("a duration of at most {max}"),
        (min, max) => format!("a duration from {min} to {max}"),
    };
    Kind::new(allowed, within(range, parse_duration)).with_example()
}

/// A number of bytes, or a text like `"16 MiB"`.
pub(crate) fn size<T: TryFrom<u64> + 'static>(range: RangeInclusive<&str>) -> Kind<T> {
    let allowed = format!("a size from {} to {}", range.start(), range.end());
    let bytes = within(range, parse_size);
    Kind::new(allowed, move |value| T::try_from(bytes(value)?).ok()).with_example()
}

pub(crate) fn address() -> Kind<SocketAddr> {
    Kind::new("an address to listen on", trimmed).with_example()
}

pub(crate) fn file() -> Kind<PathBuf> {
    path("the path of a file")
}

pub(crate) fn path(allowed: &str) -> Kind<PathBuf> {
    Kind::new(allowed, |value| text(value).map(PathBuf::from))
}

/// Host names without a port, in lower case.
pub(crate) fn host_names() -> Kind<Vec<String>> {
    list("host names without a port", host_name).such_as("sluice.example")
}

pub(crate) fn one_of<T: Copy + 'static, const N: usize>(
    choices: [(&'static str, T); N],
) -> Kind<T> {
    let names = choices.map(|(name, _)| format!("{name:?}"));
    Kind::new(names.join(" or "), move |value| {
        let chosen = choices
            .iter()
            .find(|(name, _)| value.as_str() == Some(name));
        chosen.map(|(_, choice)| *choice)
    })
}

/// An array, or a text with commas. An empty text is an empty list.
pub(crate) fn list<T: 'static>(allowed: &str, item: fn(&Value) -> Option<T>) -> Kind<Vec<T>> {
    Kind::new(allowed, move |value| parse_list(value, item))
}

/// Limits a parser to a range whose bounds are written like values.
fn within<T: PartialOrd>(
    range: RangeInclusive<&str>,
    parse: fn(&Value) -> Option<T>,
) -> impl Fn(&Value) -> Option<T> + use<T> {
    let bound = |text: &str| parse(&text.into()).expect("the tests parse all bounds");
    let range = bound(range.start())..=bound(range.end());
    move |value| parse(value).filter(|parsed| range.contains(parsed))
}

/// Parses a text, without the white space at its ends.
pub(crate) fn trimmed<T: FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.trim().parse().ok()
}

/// Parses a configuration value as a text that is not empty.
pub(crate) fn text(value: &Value) -> Option<String> {
    value
        .as_str()
        .filter(|text| !text.trim().is_empty())
        .map(str::to_owned)
}

/// The error message for a configuration value that ends with a line break.
pub(crate) const TRAILING_LINE_BREAK: &str = "ends with a line break, which is not part of the \
                                              value: remove it. If the value comes from a file, \
                                              write the file with `printf %s` instead of `echo`";

/// Returns whether a text ends with a line break, like one that was read from a file.
pub(crate) fn ends_with_line_break(text: &str) -> bool {
    text.ends_with(['\n', '\r'])
}

fn integer(value: &Value) -> Option<u64> {
    match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        other => trimmed(other),
    }
}

fn parse_boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| trimmed(value))
}

fn parse_duration(value: &Value) -> Option<Duration> {
    humantime::parse_duration(value.as_str()?.trim()).ok()
}

fn parse_size(value: &Value) -> Option<u64> {
    match value {
        Value::String(text) => text.parse::<ByteSize>().ok().map(|size| size.as_u64()),
        other => integer(other),
    }
}

fn parse_list<T>(value: &Value, item: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    match value {
        Value::Array(values) => values.iter().map(item).collect(),
        Value::String(text) => text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
            .map(|part| item(&Value::String(part.to_owned())))
            .collect(),
        _ => None,
    }
}

fn host_name(value: &Value) -> Option<String> {
    let name = value.as_str()?.trim().to_ascii_lowercase();
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let fixed = name.strip_prefix("*.").unwrap_or(&name);
    (!fixed.is_empty() && fixed.chars().all(is_legal)).then_some(name)
}

/// A host name or IP address with a port, like Kafka's bootstrap servers: `broker-0:9092`,
/// `[::1]:9092`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The host, without the brackets of an IPv6 address.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl FromStr for HostPort {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (host, port) = text.rsplit_once(':').ok_or(())?;
        let port = port.parse().map_err(|_| ())?;
        let bare = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').ok_or(())?,
            None if host.contains(':') => return Err(()),
            None => host,
        };
        let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
        if bare.is_empty() || !bare.chars().all(legal) {
            return Err(());
        }
        Ok(Self {
            host: bare.to_owned(),
            port,
        })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(text: &str) -> Value {
        Value::String(text.to_owned())
    }

    #[test]
    fn a_value_may_come_as_text() {
        assert_eq!(integer(&text_of(" 7 ")), Some(7));
        assert_eq!(integer(&Value::Integer(-1)), None);
        assert_eq!(parse_boolean(&text_of("true")), Some(true));
        assert_eq!(parse_boolean(&Value::Boolean(false)), Some(false));
        assert_eq!(parse_boolean(&text_of("yes")), None);
        assert_eq!(
            parse_duration(&text_of("500ms")),
            Some(Duration::from_millis(500))
        );
        assert_eq!(
            parse_duration(&text_of("10min")),
            Some(Duration::from_secs(600))
        );
        assert_eq!(parse_duration(&text_of("25")), None);
        assert_eq!(parse_size(&text_of("16MiB")), Some(16 << 20));
        assert_eq!(parse_size(&Value::Integer(1024)), Some(1024));
        assert_eq!(parse_list(&text_of("1, 2,"), integer), Some(vec![1, 2]));
    }

    #[test]
    fn a_server_has_a_host_and_a_port() {
        for good in ["kafka:9092", "127.0.0.1:1", "[::1]:9092"] {
            let parsed: HostPort = good.parse().unwrap();
            assert_eq!(parsed.to_string(), good);
        }
        for bad in [
            "kafka",
            ":9092",
            "kafka:",
            "kafka:99999",
            "::1:9092",
            "a b:1",
            "PLAIN://k:1",
        ] {
            assert!(bad.parse::<HostPort>().is_err(), "{bad} was accepted");
        }
    }
}
