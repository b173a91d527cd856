//! Controls `JavaClient.java`, which runs the cases with Kafka's Java client.

use std::process::Stdio;

use serde::Serialize;
use sluice_tests::{Error, TestKafka};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};

use super::load::Load;

const SOURCE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/replicated/JavaClient.java"
);

/// One measurement of the Java client.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum JavaTask<'a> {
    /// Its result is in records per second.
    Write { load: &'a Load, seconds: f64 },
    /// Its result is the median duration of a request of `load`, in milliseconds.
    Latency {
        load: &'a Load,
        beside: Option<&'a Load>,
        seconds: f64,
    },
    /// Its result is in transactions per second. `load` must have one client.
    Transactions { load: &'a Load, seconds: f64 },
    /// Its result is in records per second.
    Read { topic: &'a str, records: u64 },
}

/// A JVM that runs all tasks, so that it compiles its code only once. It ends with its input.
pub(super) struct JavaClient {
    tasks: ChildStdin,
    results: Lines<BufReader<ChildStdout>>,
}

impl JavaClient {
    pub(super) fn start(kafka: &TestKafka) -> Result<Self, Error> {
        let process = Command::from(kafka.java_command()?)
            .arg(SOURCE)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io("start the Java client"))?;
        Ok(Self {
            tasks: process.stdin.expect("it is a pipe"),
            results: BufReader::new(process.stdout.expect("it is a pipe")).lines(),
        })
    }

    /// Runs a task with the Kafka at `bootstrap`, and returns its result.
    ///
    /// # Panics
    /// If the task fails. The JVM prints the reason.
    pub(super) async fn run(&mut self, bootstrap: &str, task: JavaTask<'_>) -> f64 {
        let line = serde_json::json!({"bootstrap": bootstrap, "task": task}).to_string() + "\n";
        let sent = self.tasks.write_all(line.as_bytes()).await;
        sent.expect("the Java client runs, which needs a JDK");
        let result = self.results.next_line().await.expect("a pipe can be read");
        let result = result.expect("the Java client prints a result");
        result.parse().expect("the result is a number")
    }
}
