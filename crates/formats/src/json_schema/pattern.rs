//! Translates the regular expressions of JavaScript for the library.

use std::sync::LazyLock;

use regex::{Captures, Regex};

/// Writes the literal characters of a pattern as the library expects them. Without the flag `u`,
/// JavaScript also accepts a hyphen beside a class escape, a brace that is no count, and a backslash
/// before a character that has no escape (ECMA 262, B.1.2).
///
/// Escapes such as `\Z` stay as they are, because they have a meaning in Java or Python.
pub(super) fn escape_literals(pattern: &str) -> String {
    const ESCAPE: &str =
        r"\\[pPux]\{[^}]*\}?|\\(?<plain>[<>CFIJLMOTYijlmoqy[^\x00-\x7f]])|\\(?s:.)";
    fn tokens(others: &str) -> Regex {
        Regex::new(&format!("{others}|{ESCAPE}")).expect("it is valid")
    }
    static OUTSIDE: LazyLock<Regex> = LazyLock::new(|| {
        tokens(r"(?<class>\[(?:\\(?s:.)|[^\]\\])*\]?)|\{[0-9]+,?[0-9]*\}|(?<bare>[{}\]])")
    });
    static IN_CLASS: LazyLock<Regex> =
        LazyLock::new(|| tokens(r"\\[dDsSwW]--|(?<set>-?(?:\\[dDsSwW]|\\[pP]\{[A-Za-z_=]*\})-?)"));
    fn replace(token: &Captures<'_>) -> String {
        let has = |name| token.name(name).is_some();
        match &token[0] {
            class if has("class") => IN_CLASS.replace_all(class, replace).into_owned(),
            set if has("set") => set.replace('-', r"\-"),
            bare if has("bare") => format!(r"\{bare}"),
            escaped if has("plain") => escaped[1..].to_owned(),
            other => other.to_owned(),
        }
    }
    OUTSIDE.replace_all(pattern, replace).into_owned()
}
