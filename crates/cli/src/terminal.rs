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

/// Replaces control characters, with which a text from a stranger could control the terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}
