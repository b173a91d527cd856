//! Prints the output of the node's commands. Unlike `println!`, it ignores a closed pipe, as in
//! `sluice status | head -1`, so that the exit status does not change.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write, stderr, stdin, stdout};
use std::sync::atomic::{AtomicBool, Ordering};

use super::admin_port::Failure;
use super::exit_status::{EXIT_REFUSED, EXIT_USAGE, EXIT_VOLUME};

/// Whether a part of standard output is lost, for example because the disk is full.
static HAS_LOST_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Prints text to standard output, without adding a line break. After an error, the command still
/// finishes its work, and then fails: see [`final_status`].
pub fn print_stdout(text: impl Display) {
    let mut out = stdout().lock();
    check_output(write!(out, "{text}").and_then(|()| out.flush()));
}

/// Reports the first failed write to standard output.
pub fn check_output(written: io::Result<()>) {
    if let Err(error) = written
        && error.kind() != ErrorKind::BrokenPipe
        && !HAS_LOST_OUTPUT.swap(true, Ordering::Relaxed)
    {
        print_stderr(format_args!("cannot write the output: {error}"));
    }
}

/// Returns the exit status of a command, or `EX_IOERR` if its output could not be written.
pub fn final_status<Status: From<u8>>(status: Status) -> Status {
    if HAS_LOST_OUTPUT.load(Ordering::Relaxed) {
        EXIT_VOLUME.into()
    } else {
        status
    }
}

/// Prints a line to standard error.
pub fn print_stderr(text: impl Display) {
    let _ = writeln!(stderr(), "{text}");
}

/// Replaces the last line of standard error, if that is a terminal. An empty text clears the line.
pub(super) fn show_progress(text: impl Display) {
    if stderr().is_terminal() {
        let _ = write!(stderr(), "\r\x1b[K{text}");
    }
}

/// Asks the user, unless the command has `--yes`. Without a terminal, that flag is required.
pub(super) fn confirm(question: &str, has_yes: bool) -> Result<(), Failure> {
    if has_yes {
        return Ok(());
    }
    if !stdin().is_terminal() {
        let message = format!("{question} Nothing was changed: add --yes to confirm.");
        return Err(Failure::new(EXIT_USAGE, message));
    }
    let mut reply = String::new();
    let _ = write!(stderr(), "{} [y/N] ", printable(question));
    let _ = stdin().read_line(&mut reply);
    match reply.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(EXIT_REFUSED, "Nothing was changed.")),
    }
}

/// Whether a character of a stranger's text could control the terminal, or end a line.
fn needs_escape(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}' | '\u{2029}')
}

/// Rules out most texts much faster than a look at each character, which `sluice follow` would
/// spend most of its time on. The loop has no branch, so that the compiler can use vector instructions.
fn may_need_escapes(text: &str) -> bool {
    // In UTF-8, C1 codes begin with 0xC2, and U+2028 and U+2029 with 0xE2.
    let may_begin = |byte: u8| (byte < b' ') | (byte == 0x7F) | (byte == 0xC2) | (byte == 0xE2);
    text.bytes().fold(false, |any, byte| any | may_begin(byte))
}

/// Returns a text as one line, with its control characters escaped as in JSON.
pub(super) fn printable(text: &str) -> String {
    if !may_need_escapes(text) {
        return text.to_owned();
    }
    let mut line = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            _ if needs_escape(letter) => line += &format!("\\u{:04x}", u32::from(letter)),
            _ => line.push(letter),
        }
    }
    line
}

/// Returns the same JSON as one line without control characters. The JSON of records is passed on as
/// it was stored, so it can have line breaks between its tokens, and DEL or C1 codes in its strings.
pub(super) fn printable_json(json: &str) -> String {
    if !may_need_escapes(json) {
        return json.to_owned();
    }
    printable(&json.replace(['\n', '\r', '\t'], " "))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_text_becomes_one_line_without_control_characters() {
        let text = "a\r\n\tb\u{1b}[2J\u{7f}\u{9b}\u{2028}é";
        assert_eq!(printable(text), r"a\r\n\tb\u001b[2J\u007f\u009b\u2028é");
    }

    #[test]
    fn the_quick_check_finds_each_character_that_needs_an_escape() {
        for letter in (char::MIN..=char::MAX).filter(|letter| needs_escape(*letter)) {
            assert!(may_need_escapes(&format!("a{letter}b")), "{letter:?}");
        }
    }

    #[test]
    fn json_becomes_one_line_and_keeps_its_value() {
        let json = "{\r\n\t\"a\\n\\\\\u{9b}\u{7f}\u{2029}\": 1.50}";
        let line = printable_json(json);
        assert_eq!(line, r#"{   "a\n\\\u009b\u007f\u2029": 1.50}"#);
        let parse = |text| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(parse(&line), parse(json));
    }
}
