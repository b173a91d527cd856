//! Writes the log: as JSON, or as readable text on a terminal.
//!
//! The variable `SLUICE_LOG` sets the filter (default: `info` for Sluice's own modules).
//! `SLUICE_LOG_FORMAT` is `json` or `text`. The log of librdkafka is included: it arrives through
//! the `log` crate.
//!
//! Logging never blocks, because a thread writes the lines (`output.rs`). Repeated warnings are
//! limited (`repeat_limiter.rs`). Lines that are left out are counted.
//! `span_fields.rs` keeps the fields of requests and sessions for the lines about them.
//!
//! `traces/` exports OpenTelemetry traces.

mod dropped_lines;
mod output;
mod repeat_limiter;
mod span_fields;
pub mod traces;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal, Write, stderr};
use std::os::fd::AsFd;
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use dropped_lines::LogObserver;
pub use dropped_lines::register;
pub use output::{LogOutput, OutputObserver};
use repeat_limiter::REPEAT_LIMITER;
pub use repeat_limiter::RecentLines;
use span_fields::SpanFields;

/// The default filter. The levels of these crates do not fit: actix logs an error if a client
/// disconnects or does not send HTTP, and it logs its own start. openraft logs every step, and
/// every peer that does not respond; Sluice logs the important ones itself. rdkafka logs an error
/// if a consumer that was fenced cannot be closed cleanly.
const DEFAULT_FILTER: &str =
    "info,actix_http=off,actix_server=warn,openraft=off,rdkafka::consumer=off";

/// The maximum size of all lines that wait to be written, in bytes. This is enough for some
/// thousand lines.
const MAX_QUEUED_BYTES: usize = 1024 * 1024;

/// How long the end of the process waits until the last lines are written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a panic waits until it is written, because the process may end after it.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

/// The output for all lines of the process.
static OUTPUT: OnceLock<LogOutput> = OnceLock::new();

/// Writes plain text to standard error, whether logging has started or not. Waits only for a short
/// time, because the output may not be read.
pub fn write_plain_text(text: &str) {
    output().push(format!("{text}\n").as_bytes());
    output().flush(EXIT_FLUSH_TIMEOUT);
}

/// Waits a short time until the last spans are sent, and the last lines of the node's log are
/// written. Call it before the process ends.
pub fn flush() {
    traces::flush();
    if let Some(output) = OUTPUT.get() {
        output.flush(EXIT_FLUSH_TIMEOUT);
    }
}

fn output() -> &'static LogOutput {
    OUTPUT.get_or_init(|| {
        // A separate file handle, so that other writers to standard error do not wait for a log
        // line.
        let duplicate = stderr().as_fd().try_clone_to_owned().map(File::from);
        let out: Box<dyn Write + Send> = match duplicate {
            Ok(file) => Box::new(file),
            Err(_) => Box::new(stderr()),
        };
        LogOutput::start("log", MAX_QUEUED_BYTES, out, LogObserver)
    })
}

/// Starts the log of the process, and the export of traces. Later calls do nothing.
pub fn init(env: &BTreeMap<String, String>) {
    let requested = env.get("SLUICE_LOG").map_or("", String::as_str);
    let (filter, wrong) = match filter(requested) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(DEFAULT_FILTER), Some(error)),
    };
    let form = env.get("SLUICE_LOG_FORMAT").map_or("", String::as_str);
    let is_terminal = stderr().is_terminal();
    let (json, unknown) = match form {
        "json" => (true, false),
        "text" => (false, false),
        other => (!is_terminal, !other.is_empty()),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Errors of the log itself would be printed to standard error, which may panic. The panic
        // would be logged again.
        .log_internal_errors(false)
        .with_writer(|| output().clone());
    // Fails only if logging has already been started, for example by a test.
    let started = if json {
        builder
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .fmt_fields(SpanFields)
            .finish()
            .with(&*REPEAT_LIMITER)
            .try_init()
    } else {
        let builder = builder.with_ansi(is_terminal);
        builder.finish().with(&*REPEAT_LIMITER).try_init()
    };
    if started.is_err() {
        return;
    }
    if let Some(mistake) = wrong {
        tracing::warn!(
            mistake,
            "the filter in SLUICE_LOG is invalid, logging at info"
        );
    }
    if unknown {
        tracing::warn!(form, "unknown SLUICE_LOG_FORMAT, use json or text");
    }
    traces::start(env);
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string);
        let cause = panic.payload_as_str().unwrap_or("without a message");
        tracing::error!(cause, place, "panic");
        output().flush(PANIC_FLUSH_TIMEOUT);
    }));
}

/// Returns the default filter, extended by the requested one. A single word must be a level. The
/// library would accept a misspelt level as the name of a module, and turn everything else off.
fn filter(requested: &str) -> Result<EnvFilter, String> {
    let mut filter = DEFAULT_FILTER.to_owned();
    for part in requested
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let is_module = part.contains(['=', '[', ':', '_']);
        if !is_module && LevelFilter::from_str(part).is_err() {
            return Err(format!(
                "{part:?} is not a level: use off, error, warn, info, debug or trace"
            ));
        }
        filter.push(',');
        filter.push_str(part);
    }
    EnvFilter::try_new(filter).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_text(requested: &str) -> Result<String, String> {
        filter(requested).map(|filter| filter.to_string())
    }

    #[test]
    fn the_requested_filter_extends_the_default() {
        let default = filter_text("").unwrap();
        for part in DEFAULT_FILTER.split(',') {
            assert!(default.contains(part), "{default}");
        }
        let quiet = filter_text("warn, openraft=info").unwrap();
        assert!(quiet.contains("openraft=info") && !quiet.contains("openraft=off"));
        assert!(quiet.contains("warn") && quiet.contains("actix_http=off"));
        let one = filter_text("sluice_actors=debug").unwrap();
        assert!(
            one.contains("sluice_actors=debug") && one.contains("info"),
            "{one}"
        );
        assert_eq!(filter_text(" ").unwrap(), default);
    }

    #[test]
    fn a_misspelt_level_is_an_error() {
        for wrong in ["inof", "debug,wran", "=,,=!"] {
            assert!(filter_text(wrong).is_err(), "{wrong}");
        }
        assert!(
            filter_text("inof")
                .unwrap_err()
                .contains("\"inof\" is not a level")
        );
        for right in ["sluice_node", "sluice_node::app", "WARN", "trace"] {
            assert!(filter_text(right).is_ok(), "{right}");
        }
    }
}
