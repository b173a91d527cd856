//! Checks whether common JSON parsers can read the value of a record. If they cannot, Sluice
//! returns the value as base64 instead of JSON. A parser refuses a document as a whole: one value
//! beyond its limits would make the whole response unreadable, with all its records.
//!
//! The limits are the strictest defaults of common parsers:
//!
//! | value | limit | parser |
//! |---|---|---|
//! | nested arrays and objects | 60 | .NET's `System.Text.Json`: 64, less 3 for the response; Ruby: 100 |
//! | number | within a double's range | Go's `encoding/json`, Newtonsoft, `serde_json` |
//! | | 1,000 characters | Jackson; Python accepts 4,300 digits |
//! | name of an object member | 50,000 bytes | Jackson |
//! | | does not begin with U+0000 | PHP |
//! | half of a surrogate pair | never | RFC 8259, 8.2; PHP, Ruby, `serde_json` |
//!
//! Jackson also refuses strings of more than 20,000,000 characters. Such a value is still returned
//! as JSON, because base64 would be even longer.
//!
//! Every value that is read as JSON comes through here, so one pass checks both the grammar and the
//! limits. Each `skip_` function takes the rest of the text, and returns what follows its part, or
//! `None` if that part is invalid or beyond a limit.

use serde::de::IgnoredAny;

/// The limit on the levels of nested arrays and objects in a value that is returned as JSON.
pub(crate) const MAX_DEPTH: usize = 60;
/// Most characters in a number.
const MAX_NUMBER_LEN: usize = 1_000;
/// Most bytes in the name of an object member.
const MAX_NAME_LEN: usize = 50_000;
/// A number without an exponent that has at most so many characters fits into a double.
const SAFE_NUMBER_LEN: usize = f64::MAX_10_EXP as usize;

/// Returns whether a text is JSON, and common parsers can read all of it.
pub(crate) fn is_readable(json: &str) -> bool {
    let rest = skip_value(json.as_bytes(), 0);
    rest.is_some_and(|rest| skip_white_space(rest).is_empty())
}

/// Returns whether a text is JSON, even if it is beyond the limits. The faster check decides for most.
pub fn is_json(text: &str) -> bool {
    is_readable(text) || serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Returns whether JSON parsers accept this name of an object member.
pub(crate) fn is_readable_name(name: &str) -> bool {
    name.len() <= MAX_NAME_LEN && !name.starts_with('\0')
}

/// `depth` is the number of arrays and objects around the value.
fn skip_value(json: &[u8], depth: usize) -> Option<&[u8]> {
    let json = skip_white_space(json);
    match json.split_first()? {
        (b'"', rest) => skip_string(rest),
        (b'{', rest) if depth < MAX_DEPTH => skip_list(rest, b'}', |member| {
            skip_value(skip_name(member)?, depth + 1)
        }),
        (b'[', rest) if depth < MAX_DEPTH => {
            skip_list(rest, b']', |item| skip_value(item, depth + 1))
        }
        (b't', _) => json.strip_prefix(b"true"),
        (b'f', _) => json.strip_prefix(b"false"),
        (b'n', _) => json.strip_prefix(b"null"),
        _ => skip_number(json),
    }
}

/// Skips the members of an object or the items of an array, and the bracket that closes it.
fn skip_list(
    mut json: &[u8],
    bracket: u8,
    skip_entry: impl Fn(&[u8]) -> Option<&[u8]>,
) -> Option<&[u8]> {
    if let Some(rest) = skip_white_space(json).strip_prefix(&[bracket]) {
        return Some(rest);
    }
    loop {
        let (separator, rest) = skip_white_space(skip_entry(json)?).split_first()?;
        if *separator != b',' {
            return (*separator == bracket).then_some(rest);
        }
        json = rest;
    }
}

/// Skips the name of a member, and its colon.
fn skip_name(json: &[u8]) -> Option<&[u8]> {
    let name = skip_white_space(json).strip_prefix(b"\"")?;
    let rest = skip_string(name)?;
    let length = name.len() - rest.len() - "\"".len();
    if length > MAX_NAME_LEN || name.starts_with(b"\\u0000") {
        return None;
    }
    skip_white_space(rest).strip_prefix(b":")
}

fn skip_white_space(mut json: &[u8]) -> &[u8] {
    while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = json {
        json = rest;
    }
    json
}

/// Skips a string whose opening quote has been read.
fn skip_string(mut json: &[u8]) -> Option<&[u8]> {
    loop {
        json = match skip_plain_text(json) {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', rest @ ..] => skip_escape(rest)?,
            _ => return None,
        };
    }
}

/// Skips to the first quote, backslash or control character. It tests eight bytes at a time, because
/// most strings are too short for vector instructions.
fn skip_plain_text(mut json: &[u8]) -> &[u8] {
    let repeated = |byte: u8| u64::from_le_bytes([byte; 8]);
    // Sets the highest bit of the first byte that is below the limit, and of none before it.
    let below = |word: u64, limit: u8| word.wrapping_sub(repeated(limit)) & !word & repeated(0x80);
    while let Some((word, rest)) = json.split_first_chunk() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| below(word ^ repeated(byte), 1);
        let found = equal(b'"') | equal(b'\\') | below(word, b' ');
        if found != 0 {
            return &json[(found.trailing_zeros() / u8::BITS) as usize..];
        }
        json = rest;
    }
    let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | 0..b' ');
    &json[json.iter().take_while(is_plain).count()..]
}

/// Skips an escape whose backslash has been read. Half a surrogate pair, such as `"\ud83d"`, is
/// allowed by the grammar of JSON, but many parsers refuse it.
fn skip_escape(json: &[u8]) -> Option<&[u8]> {
    let (letter, rest) = json.split_first()?;
    if *letter != b'u' {
        return br#""\/bfnrt"#.contains(letter).then_some(rest);
    }
    match split_code_unit(rest)? {
        (0xD800..=0xDBFF, rest) => match split_code_unit(rest.strip_prefix(b"\\u")?)? {
            (0xDC00..=0xDFFF, rest) => Some(rest),
            _ => None,
        },
        (0xDC00..=0xDFFF, _) => None,
        (_, rest) => Some(rest),
    }
}

/// Returns the value of four hex digits, and what follows them.
fn split_code_unit(json: &[u8]) -> Option<(u32, &[u8])> {
    let (digits, rest) = json.split_first_chunk::<4>()?;
    let mut unit = 0;
    for digit in digits {
        unit = 16 * unit + char::from(*digit).to_digit(16)?;
    }
    Some((unit, rest))
}

fn skip_number(json: &[u8]) -> Option<&[u8]> {
    let mut rest = match json.strip_prefix(b"-").unwrap_or(json) {
        [b'0', rest @ ..] => rest,
        digits => skip_digits(digits)?,
    };
    if let [b'.', fraction @ ..] = rest {
        rest = skip_digits(fraction)?;
    }
    match rest {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => {
            rest = skip_digits(exponent)?;
        }
        _ if json.len() - rest.len() <= SAFE_NUMBER_LEN => return Some(rest),
        _ => {}
    }
    let number = &json[..json.len() - rest.len()];
    (number.len() <= MAX_NUMBER_LEN && fits_into_double(number)).then_some(rest)
}

/// Skips one digit or more.
fn skip_digits(json: &[u8]) -> Option<&[u8]> {
    let count = json.iter().take_while(|byte| byte.is_ascii_digit()).count();
    (count > 0).then(|| &json[count..])
}

fn fits_into_double(number: &[u8]) -> bool {
    let text = str::from_utf8(number).unwrap_or_default();
    text.parse().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check(json: &str, expected: bool) {
        let is_json = serde_json::from_str::<&serde_json::value::RawValue>(json).is_ok();
        assert!(is_json, "{json:.100}");
        // The result must not depend on the place in the document or on its neighbours.
        for filler in [0, 1, 63, 64, 255, 256, 40_000] {
            let filler = "x".repeat(filler);
            let within = format!("[\"{filler}\",{json} , {{\"{filler}\":[true]}}]");
            assert_eq!(is_readable(&within), expected, "{within:.100}");
        }
        assert_eq!(is_readable(json), expected, "{json:.100}");
    }

    #[test]
    fn half_of_a_surrogate_pair_is_not_readable() {
        for whole in [
            r#""""#,
            r#"{"a\\": "\\ud83d"}"#,
            r#"["\ud83d\ude00", "\u00e4\n"]"#,
            r#""\uD83D\uDE00\uD83D\uDE00""#,
        ] {
            check(whole, true);
            assert!(serde_json::from_str::<serde_json::Value>(whole).is_ok());
        }
        for half in [
            r#"{"name": "cut \ud83d"}"#,
            r#""\ude00""#,
            r#""\ud83d\ud83d\ude00""#,
            r#""\ud83d \ude00""#,
            r#""\ud83d\n""#,
            r#"{"\ud83d": "\ude00"}"#,
        ] {
            check(half, false);
            assert!(serde_json::from_str::<serde_json::Value>(half).is_err());
        }
    }

    #[test]
    fn numbers_are_readable_that_a_double_holds_in_a_thousand_characters() {
        let digits = |count: usize| "1".repeat(count);
        for number in [
            "0",
            "-0",
            "1e308",
            "1.7976931348623157e308",
            "-1E+308",
            "1e-400",
            "0e999999",
            &digits(308),
            &digits(309),
            &format!("0.{}", digits(998)),
        ] {
            check(number, true);
        }
        for number in [
            "1e309",
            "-1e400",
            "1E+400",
            "1.8e308",
            &format!("{}e99", digits(250)),
            &"9".repeat(309),
            &digits(1_000),
            &digits(4_301),
            &format!("0.{}", digits(999)),
            &format!("{}e-4000", digits(4_000)),
        ] {
            check(number, false);
            let text = format!("\"{number} {number}\"");
            check(&text, true);
            check(
                &format!("{{\"\\\"\": {text}, \"{number}\": [\"\\\\\"]}}"),
                true,
            );
        }
    }

    #[test]
    fn names_are_readable_up_to_a_length_and_texts_at_any() {
        for (filler, count) in [
            ("a", MAX_NAME_LEN),
            ("\\\"", MAX_NAME_LEN / 2),
            ("\\\\", MAX_NAME_LEN / 2),
        ] {
            let long = filler.repeat(count);
            let longer = filler.repeat(count + 1);
            check(&format!("{{\"{long}\": 1}}"), true);
            check(&format!("{{\"{longer}\" \n: 1}}"), false);
            check(&format!("{{\"a\": [\"{longer}\"]}}"), true);
        }
        check(r#"{"\u0000a": 1}"#, false);
        check(r#"{"a\u0000": "\u0000"}"#, true);
        assert!(is_readable_name("a\0") && !is_readable_name("\0a"));
    }

    #[test]
    fn text_that_is_not_json_is_not_readable() {
        let texts = [
            "", " ", "[", "[1,]", "[,1]", "[1 2]", "[1}", "{]", "{1:2}", "1 2", "01", "-", "+1",
            "1.", ".5", "1e", "1e+", "tru", "nulll", "NaN", "\u{c}1", "\"a", "\"\t\"", "\"\\x\"",
        ];
        let objects = [r#"{"a"}"#, r#"{"a":}"#, r#"{"a":1,}"#, r#"{"\u+123":1}"#];
        for text in texts.into_iter().chain(objects) {
            assert!(!is_readable(text), "{text:?}");
        }
    }

    #[test]
    fn what_lies_deeper_than_parsers_follow_is_not_readable() {
        let nested = |depth: usize| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
        // `check` adds one level around the value.
        check(&nested(MAX_DEPTH - 1), true);
        assert!(is_readable(&nested(MAX_DEPTH)));
        assert!(!is_readable(&nested(MAX_DEPTH + 1)));
        assert!(!is_readable(&nested(20_000)));
        let wide = format!("[{}[]]", "[\"]\\\"[\",{}],".repeat(MAX_DEPTH));
        check(&wide, true);
    }

    /// Uses each part of the grammar.
    const SAMPLE: &str = r#" {"a":[0,-1.5e+30,2E307,true,false,null,{},[ ]], "long name with ä":"\"\\\/\b\f\n\r\t\u00e4\ud83d\ude00"} "#;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        /// For short texts, the limits are those of `serde_json`.
        #[test]
        fn a_damaged_text_is_readable_if_a_parser_reads_it(
            edits in prop::collection::vec(
                (any::<prop::sample::Index>(), 0..3_usize, "[ -~\\t\\n\\x00\\x1f\\x7fé]?"),
                0..3,
            ),
        ) {
            let mut letters = Vec::from_iter(SAMPLE.chars());
            for (index, removed, added) in edits {
                let start = index.index(letters.len());
                letters.splice(start..letters.len().min(start + removed), added.chars());
            }
            let text = String::from_iter(letters);
            let is_parsed = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(is_readable(&text), is_parsed, "{}", text);
        }
    }
}
