//! Runs child processes that end when this process ends.
//!
//! Destructors do not run for statics, and not when a process is killed. So a watchdog ends the
//! child: a shell starts the watchdog and then becomes the child itself. The watchdog reads a pipe
//! whose other end is only in this process.
//!
//! ```text
//! this process ──pipe──▶ watchdog (sh) ── kill -KILL ──▶ its parent, the child
//! ```
//!
//! The pipe is closed when this process ends, for whatever reason. Then the watchdog kills its
//! parent, which is the child. It first checks that its parent is still the same process, because
//! the process id of a dead child may be in use again.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use crate::Error;

/// `$1` is a folder that is removed when this process has ended, or empty. A line in the pipe
/// ends the watchdog without any action.
const WATCHDOG_SCRIPT: &str = r#"
data=$1; shift
exec 3<&0 </dev/null
(
  read -r _ <&3 && exit 0
  read -r _ _ _ parent _ </proc/self/stat
  [ "$parent" = "$$" ] && kill -KILL "$$"
  [ -z "$data" ] || rm -rf -- "$data"
) >/dev/null 2>&1 &
exec 3<&-
exec "$@"
"#;

/// Returns a command that runs `program` with a watchdog, and appends its output to `log`. When the
/// child's standard input is closed, the watchdog kills it and removes the folder `data`.
///
/// # Errors
/// If the log cannot be opened.
pub fn watched_command(program: &OsStr, log: &Path, data: Option<&Path>) -> Result<Command, Error> {
    let open = || {
        let file = File::options().create(true).append(true).open(log);
        file.map_err(Error::io(format!("open {}", log.display())))
    };
    let mut command = Command::new("sh");
    command
        .args(["-c", WATCHDOG_SCRIPT, "sh"])
        .arg(data.unwrap_or(Path::new("")))
        .arg(program)
        .stdin(Stdio::piped())
        .stdout(open()?)
        .stderr(open()?)
        // Ctrl-C in a terminal goes only to this process, not to the child.
        .process_group(0);
    Ok(command)
}

/// Reads the log file of a process. Bytes that are not UTF-8 are replaced.
pub fn read_log(log: &Path) -> String {
    fs::read(log).map_or_else(
        |error| format!("(cannot be read: {error})"),
        |bytes| String::from_utf8_lossy(&bytes).into_owned(),
    )
}

/// Returns the last lines of a log.
pub fn tail(log: &Path, lines: usize) -> String {
    let text = read_log(log);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Runs a program until it ends and returns its exit status and its output (stdout and stderr).
///
/// # Errors
/// If the program cannot be started.
pub fn run_command(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    let output = command.stdin(Stdio::null()).output()?;
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    Ok((output.status, text))
}

/// Runs a program that must succeed, in the same way as [`run_command`]. `name` is used in errors.
///
/// # Errors
/// If the program cannot be started, or fails.
pub fn run_to_success(name: &str, command: &mut Command) -> Result<String, Error> {
    let done = run_command(command).map_err(Error::io(format!("run {name}")));
    let (status, output) = done?;
    if status.success() {
        return Ok(output);
    }
    Err(Error::CommandFailed {
        program: name.to_owned(),
        status: status.to_string(),
        output,
    })
}
