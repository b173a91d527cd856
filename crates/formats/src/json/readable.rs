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

use std::ops::Range;

/// The limit on the levels of nested arrays and objects in a value that is returned as JSON.
pub(crate) const MAX_DEPTH: usize = 60;
/// Most characters in a number.
const MAX_NUMBER_LEN: usize = 1_000;
/// Most bytes in the name of an object member.
const MAX_NAME_LEN: usize = 50_000;
/// Number of bytes that are checked together in vector registers.
const BLOCK_SIZE: usize = 64;

/// Returns whether common parsers can read all of `json`, which must be valid JSON.
pub(crate) fn is_readable(json: &str) -> bool {
    let has_escapes = json.contains('\\');
    if has_escapes && !has_complete_surrogates(json) {
        return false;
    }
    // Most JSON is far below every limit, and these checks show that faster than a full scan.
    let bytes = json.as_bytes();
    let may_exceed = has_many_brackets(bytes)
        || has_large_number(bytes)
        || has_long_string(bytes)
        || (has_escapes && json.contains("\"\\u0000"));
    !may_exceed || is_within_limits(bytes)
}

/// Returns whether JSON parsers accept this name of an object member.
pub(crate) fn is_readable_name(name: &str) -> bool {
    name.len() <= MAX_NAME_LEN && !name.starts_with('\0')
}

/// Checks each token of valid JSON against the limits.
fn is_within_limits(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        at += match byte {
            b'"' => {
                let text = string_at(&json[at + 1..]);
                let rest = json[at + text.len() + 2..].trim_ascii_start();
                let is_name = rest.first() == Some(&b':');
                if is_name && (text.len() > MAX_NAME_LEN || text.starts_with(b"\\u0000")) {
                    return false;
                }
                text.len() + 2
            }
            b'-' | b'0'..=b'9' => {
                let number = number_around(json, at);
                if is_large(&json[number.clone()]) {
                    return false;
                }
                number.len()
            }
            b'[' | b'{' => {
                depth += 1;
                if depth > MAX_DEPTH {
                    return false;
                }
                1
            }
            b']' | b'}' => {
                depth -= 1;
                1
            }
            _ => 1,
        };
    }
    true
}

/// Whether there are enough arrays and objects to be nested too deeply.
fn has_many_brackets(json: &[u8]) -> bool {
    // `[` and `{` differ in one bit.
    let count = |block: &[u8]| {
        block
            .iter()
            .fold(0, |sum, byte| sum + u8::from(byte | 0x20 == b'{'))
    };
    let (blocks, rest) = json.as_chunks::<BLOCK_SIZE>();
    let all = blocks.iter().map(|block| usize::from(count(block)));
    all.sum::<usize>() + usize::from(count(rest)) > MAX_DEPTH
}

/// Returns the part of a JSON string before its closing quote.
fn string_at(json: &[u8]) -> &[u8] {
    let mut is_escaped = false;
    let end = json.iter().position(|byte| {
        let is_end = *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_end
    });
    &json[..end.unwrap_or(json.len())]
}

/// Whether a string may be longer than a name is allowed to be. If there is one, a chunk of half
/// that length has no unescaped quote.
fn has_long_string(json: &[u8]) -> bool {
    const HALF: usize = MAX_NAME_LEN / 2;
    let has_quote = |part: &[u8]| {
        let mut before = b'\\';
        part.iter().any(|byte| {
            let is_quote = *byte == b'"' && before != b'\\';
            before = *byte;
            is_quote
        })
    };
    json.len() > MAX_NAME_LEN && !json.chunks_exact(HALF).all(has_quote)
}

/// Whether anything looks like a number beyond the limits, even within a string. Such a number is
/// long, or its exponent has at least three digits.
fn has_large_number(json: &[u8]) -> bool {
    /// Distance between the places that are checked. A longer number covers one of them.
    const STEP: usize = 128;
    let is_long = (0..json.len())
        .step_by(STEP)
        .any(|at| is_large(&json[number_around(json, at)]));
    is_long || has_large_exponent(json)
}

fn has_large_exponent(json: &[u8]) -> bool {
    let begins = |digit: u8, sign: u8| digit.is_ascii_digit() & (sign | 0x20 == b'e');
    let has_any = |digits: &[u8], signs: &[u8]| {
        let pairs = digits.iter().zip(signs);
        pairs.fold(0, |any, (digit, sign)| {
            any | u8::from(begins(*digit, *sign))
        }) != 0
    };
    let has_digits = |exponent: &[u8]| {
        let digits = exponent.strip_prefix(b"+").unwrap_or(exponent).get(..3);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
    };
    let signs = json.get(1..).unwrap_or_default();
    // The end of the last number that was checked. A string can contain many exponents, and each
    // would otherwise cause a scan of the same text.
    let mut seen = 0;
    let mut is_beyond = |at: usize| {
        if at < seen || !begins(json[at], signs[at]) || !has_digits(&signs[at + 1..]) {
            return false;
        }
        let number = number_around(json, at);
        seen = number.end;
        is_large(&json[number])
    };
    let (blocks, rest) = signs.as_chunks::<BLOCK_SIZE>();
    let in_blocks = blocks.iter().enumerate().any(|(index, block)| {
        let start = index * BLOCK_SIZE;
        has_any(&json[start..start + BLOCK_SIZE], block)
            && (start..start + BLOCK_SIZE).any(&mut is_beyond)
    });
    in_blocks || (signs.len() - rest.len()..signs.len()).any(is_beyond)
}

/// Returns the range of the number at this index, or of text that looks like one. The range may be
/// incomplete if it exceeds the length limit.
fn number_around(json: &[u8], at: usize) -> Range<usize> {
    let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
    let (before, behind) = json.split_at(at);
    let behind = behind.iter().take(MAX_NUMBER_LEN + 1).take_while(is_part);
    let end = at + behind.count();
    if end == at {
        return at..at;
    }
    let before = before
        .iter()
        .rev()
        .take(MAX_NUMBER_LEN + 1)
        .take_while(is_part);
    at - before.count()..end
}

/// Whether a number is too long, or too large for a double. Text that is not a number can only be
/// too long.
fn is_large(number: &[u8]) -> bool {
    let value = || std::str::from_utf8(number).ok()?.parse::<f64>().ok();
    number.len() > MAX_NUMBER_LEN || value().is_some_and(f64::is_infinite)
}

/// Whether all surrogate pairs are complete. Half a pair, such as `"\ud83d"`, is allowed by the
/// grammar of JSON, but many parsers refuse it.
fn has_complete_surrogates(json: &str) -> bool {
    let mut rest = json;
    let mut awaits_other_half = false;
    while let Some(at) = rest.find('\\') {
        let unit = code_unit(&rest[at + 1..]);
        let is_second = matches!(unit, Some(0xDC00..=0xDFFF));
        if is_second != awaits_other_half || (is_second && at > 0) {
            return false;
        }
        awaits_other_half = matches!(unit, Some(0xD800..=0xDBFF));
        let escape = if unit.is_some() { 6 } else { 2 };
        rest = rest.get(at + escape..).unwrap_or_default();
    }
    !awaits_other_half
}

/// Returns the value of an escape with `u` and four hex digits, given without its backslash.
fn code_unit(escape: &str) -> Option<u16> {
    let digits = escape.strip_prefix('u')?.get(..4)?;
    u16::from_str_radix(digits, 16).ok()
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

    /// A string full of text that looks like numbers is scanned once, not once for each number.
    #[test]
    fn a_text_full_of_exponents_is_looked_at_once() {
        let run = "1e111".repeat(200);
        let text = format!("\"{}\"", [run.as_str(); 2_000].join(" "));
        assert!(is_readable(&text));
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

    proptest! {
        /// The quick checks and the full check must give the same result.
        #[test]
        fn the_quick_check_agrees_with_the_full_one(
            parts in prop::collection::vec(
                "-?[1-9][0-9]{0,3}(\\.[0-9]{1,3})?([eE][+-]?[0-9]{1,4})?|[1-9][0-9]{290,330}(e[0-9]{1,2})?|\"[0-9a-f]{0,80}\"",
                0..12,
            ),
        ) {
            let json = format!("[{}]", parts.join(","));
            prop_assert_eq!(is_readable(&json), is_within_limits(json.as_bytes()));
        }
    }
}
