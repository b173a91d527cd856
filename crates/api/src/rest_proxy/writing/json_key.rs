//! Writes a JSON key with the bytes of the replaced server.
//!
//! Those servers parse a key and write it again before they hash it. If we stored it as it was sent,
//! a key would move to another partition when Sluice takes over. Confluent's proxy and Strimzi's
//! bridge write it with Jackson 2, and Karapace with orjson. Neither writes spaces or sorts members.

use bytes::Bytes;
use sluice_types::RestServer;

/// Returns a valid JSON text as this server writes it.
pub(super) fn rewrite(json: &Bytes, server: RestServer) -> Bytes {
    let library = match server {
        RestServer::Confluent | RestServer::Strimzi => Library::Jackson,
        RestServer::Karapace => Library::Orjson,
    };
    let Ok(mut rest) = str::from_utf8(json) else {
        return json.clone();
    };
    let mut out = String::with_capacity(json.len());
    while !rest.is_empty() {
        let token;
        (token, rest) = rest.split_at(token_length(rest));
        let rewritten = match token.as_bytes() {
            [b'"', ..] => library.string(token),
            [b'-' | b'0'..=b'9', ..] => library.number(token),
            _ => None,
        };
        out.push_str(rewritten.as_deref().unwrap_or(token.trim_ascii()));
    }
    if out.as_bytes() == &json[..] {
        return json.clone();
    }
    out.into_boxed_str().into_boxed_bytes().into()
}

/// Returns the length of the string or the number with which `json` begins, or else of one character.
fn token_length(json: &str) -> usize {
    let bytes = json.as_bytes();
    match bytes {
        [b'"', ..] => {
            let mut length = 1;
            while let Some(next) = bytes.get(length).filter(|next| **next != b'"') {
                length += if *next == b'\\' { 2 } else { 1 };
            }
            bytes.len().min(length + 1)
        }
        [b'-' | b'0'..=b'9', ..] => {
            let is_in_number = |byte: &&u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
            bytes.iter().take_while(is_in_number).count()
        }
        _ => json.chars().next().map_or(0, char::len_utf8),
    }
}

/// The methods return `None` for a token that stays as it is.
#[derive(Clone, Copy, PartialEq)]
enum Library {
    Jackson,
    Orjson,
}

impl Library {
    fn string(self, token: &str) -> Option<String> {
        if token.is_ascii() && !token.contains('\\') {
            return None;
        }
        // This fails for an unpaired surrogate.
        let text: String = serde_json::from_str(token).ok()?;
        if self == Self::Orjson {
            return serde_json::to_string(&text).ok();
        }
        let mut out = String::from('"');
        for character in text.chars() {
            match character {
                '"' | '\\' => out.extend(['\\', character]),
                '\u{8}' => out.push_str("\\b"),
                '\u{c}' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                ' '..='\u{ffff}' => out.push(character),
                _ => {
                    let mut units = [0; 2];
                    let units = character.encode_utf16(&mut units).iter();
                    out.extend(units.map(|unit| format!("\\u{unit:04X}")));
                }
            }
        }
        out.push('"');
        Some(out)
    }

    fn number(self, token: &str) -> Option<String> {
        if token == "-0" {
            return Some("0".to_owned());
        }
        let is_integer = match self {
            Self::Jackson => !token.contains(['.', 'e', 'E']),
            Self::Orjson => token.parse::<i64>().is_ok() || token.parse::<u64>().is_ok(),
        };
        if is_integer {
            return None;
        }
        // Jackson would write "Infinity" for a larger number, which loses the key.
        let number = token.parse().ok().filter(|it: &f64| it.is_finite())?;
        let scientific = format!("{number:e}");
        let (digits, exponent) = scientific.split_once('e')?;
        let exponent: i32 = exponent.parse().ok()?;
        Some(match (self, exponent) {
            (Self::Jackson, -3..7) | (Self::Orjson, -5..16) => with_point(&number.to_string()),
            (Self::Jackson, _) => format!("{}E{exponent}", with_point(digits)),
            (Self::Orjson, _) => format!("{digits}e{exponent:+}"),
        })
    }
}

fn with_point(digits: &str) -> String {
    let fraction = if digits.contains('.') { "" } else { ".0" };
    format!("{digits}{fraction}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are the output of Jackson 2.22.1 and of orjson 3.11.7.
    #[test]
    fn a_json_key_has_the_bytes_of_the_replaced_server() {
        for (sent, jackson, orjson) in [
            (r#""m\u00fcller""#, r#""müller""#, r#""müller""#),
            (
                r#""a😀\ud83d\ude00""#,
                r#""a\uD83D\uDE00\uD83D\uDE00""#,
                r#""a😀😀""#,
            ),
            (
                r#""\u001f\u000b\b\f\t\r\n\/\"\\""#,
                r#""\u001F\u000B\b\f\t\r\n/\"\\""#,
                r#""\u001f\u000b\b\f\t\r\n/\"\\""#,
            ),
            (
                "{ \"b\" : [true, false, null],\n\"a\": \"x 2.50\" }",
                r#"{"b":[true,false,null],"a":"x 2.50"}"#,
                r#"{"b":[true,false,null],"a":"x 2.50"}"#,
            ),
            (
                "[2.50,1e2,-0,-0.0,0e0]",
                "[2.5,100.0,0,-0.0,0.0]",
                "[2.5,100.0,0,-0.0,0.0]",
            ),
            (
                "[9999999.0,12345678.9,1e15,1e16,1.5e21]",
                "[9999999.0,1.23456789E7,1.0E15,1.0E16,1.5E21]",
                "[9999999.0,12345678.9,1000000000000000.0,1e+16,1.5e+21]",
            ),
            (
                "[0.001,0.0001,0.00001,0.000001]",
                "[0.001,1.0E-4,1.0E-5,1.0E-6]",
                "[0.001,0.0001,0.00001,1e-6]",
            ),
            (
                "[18446744073709551615,18446744073709551616]",
                "[18446744073709551615,18446744073709551616]",
                "[18446744073709551615,1.8446744073709552e+19]",
            ),
        ] {
            let sent = Bytes::from(sent);
            assert_eq!(rewrite(&sent, RestServer::Confluent), jackson);
            assert_eq!(rewrite(&sent, RestServer::Strimzi), jackson);
            assert_eq!(rewrite(&sent, RestServer::Karapace), orjson);
        }
    }

    #[test]
    fn what_is_neither_text_nor_a_double_stays_as_it_was_sent() {
        let sent = Bytes::from(r#"["\ud800",1e400]"#);
        assert_eq!(rewrite(&sent, RestServer::Confluent), sent);
    }
}
