//! Keeps JSON on one line, whatever a client takes for the end of a line.

use sluice_runtime::work;

/// JSON allows these in strings, but Python's `requests` and `httpx` end a line there.
const UNICODE_LINE_BREAKS: [(&str, &str); 3] = [
    ("\u{85}", "\\u0085"),
    ("\u{2028}", "\\u2028"),
    ("\u{2029}", "\\u2029"),
];

/// Rewrites a JSON text so that it has the same value and no line break. A copy with escapes counts
/// as memory of the running [work](work::Allowance::run), which fails if that is too much.
pub fn remove_line_breaks(json: &mut Vec<u8>) {
    // This loop has no branch, so that the compiler can use vector instructions.
    let mut all_bits = 0_u8;
    for byte in json.iter_mut() {
        all_bits |= *byte;
        let is_white_space = matches!(byte, b'\n' | b'\r');
        *byte = if is_white_space { b' ' } else { *byte };
    }
    if all_bits.is_ascii() {
        return;
    }
    let text = std::str::from_utf8(json).unwrap_or_default();
    let present = UNICODE_LINE_BREAKS
        .iter()
        .filter(|(it, _)| text.contains(it));
    let added: usize = present
        .map(|(it, escape)| text.matches(it).count() * (escape.len() - it.len()))
        .sum();
    if added == 0 || work::allocate(text.len() + added).is_err() {
        return;
    }
    let mut escaped = String::with_capacity(text.len() + added);
    for character in text.split_inclusive(|_: char| true) {
        let found = UNICODE_LINE_BREAKS.iter().find(|(it, _)| *it == character);
        escaped.push_str(found.map_or(character, |(_, escape)| escape));
    }
    *json = escaped.into_bytes();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_become_spaces_or_escapes() {
        let mut json = Vec::from("{\"€\u{85}\":\r\n\"\\\\\u{2028}…\u{2029}\"}");
        remove_line_breaks(&mut json);
        assert_eq!(json, r#"{"€\u0085":  "\\\u2028…\u2029"}"#.as_bytes());
    }

    #[test]
    fn escapes_are_counted_before_they_are_written() {
        let mut json = Vec::from("\u{85}".repeat(1 << 19));
        let mut allowance = work::Allowance::POOLED;
        let result = allowance.run(|| remove_line_breaks(&mut json));
        assert!(matches!(result, Err(work::Stop::Bytes(_))), "{result:?}");
        assert_eq!(json.len(), 1 << 20);
    }
}
