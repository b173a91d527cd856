//! Rules a record out without parsing its value: most records that a filter rejects do not contain
//! its text at all, and a search for that is many times faster than a parser.

use std::collections::BTreeSet;

use memchr::{memchr_iter, memmem};

/// With more texts, the searches could take longer than parsing.
const MAX_TEXTS: usize = 8;

/// Returns true only if, for one of the sets, no string, number, boolean or null in the JSON can have
/// any of its texts.
pub(super) fn is_ruled_out<'t>(
    json: &[u8],
    sets: impl Iterator<Item = &'t BTreeSet<String>>,
) -> bool {
    let is_absent = |text: &String| memmem::find(json, text.as_bytes()).is_none();
    let mut text_count = 0;
    for texts in sets {
        text_count += texts.len();
        if text_count > MAX_TEXTS {
            break;
        }
        if texts.iter().all(is_absent) {
            return !may_escape(json, texts);
        }
    }
    false
}

/// Returns whether the JSON has an escape that could stand for a character of these texts.
fn may_escape(json: &[u8], texts: &BTreeSet<String>) -> bool {
    const WITH_SHORT_ESCAPE: [char; 8] = ['"', '\\', '/', '\u{8}', '\u{c}', '\n', '\r', '\t'];
    let is_ascii = texts.iter().all(|text| text.is_ascii());
    let has_short_escape = texts.iter().any(|text| text.contains(WITH_SHORT_ESCAPE));
    memchr_iter(b'\\', json).any(|at| match json[at + 1..] {
        [b'u', b'0', b'0', b'0'..=b'7', ..] => true,
        [b'u', ..] => !is_ascii,
        _ => has_short_escape,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_ruled_out_only_if_no_spelling_of_it_can_be_there() {
        for (json, text, may_be_there) in [
            (r#"{"a": "PAID"}"#, "PAID", true),
            (r#"{"a": "\u0050AID"}"#, "PAID", true),
            (r#"{"a": "Zo\u00eb"}"#, "Zoë", true),
            (r#"{"a": "\ud83c\udf81"}"#, "🎁", true),
            (r#"{"a": "b\/c"}"#, "b/c", true),
            (r#"{"a": "b\nc"}"#, "b\nc", true),
            (r#"{"a": ""}"#, "", true),
            (r#"{"a": "SENT"}"#, "PAID", false),
            (r#"{"a": "\"Zo\u00eb\"\n"}"#, "PAID", false),
            ("\\", "PAID", false),
        ] {
            let texts = BTreeSet::from([text.to_owned()]);
            let is_ruled_out = is_ruled_out(json.as_bytes(), [&texts].into_iter());
            assert_eq!(!is_ruled_out, may_be_there, "{json}");
        }
    }
}
