//! Controls `SpringClient.java`, which sends requests with Spring's `ReplyingKafkaTemplate`.

use std::process::Stdio;

use sluice_tests::{Error, TestKafka, workspace};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};

use super::{Topics, VALUE};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/request/SpringClient.java");

/// A JVM that ends with its input.
pub(super) struct SpringClient {
    counts: ChildStdin,
    results: Lines<BufReader<ChildStdout>>,
}

impl SpringClient {
    pub(super) async fn start(kafka: &TestKafka, topics: &Topics) -> Result<Self, Error> {
        let process = Command::new("java")
            .args(["--class-path", &download_spring().await?, SOURCE])
            .args([kafka.bootstrap(), &topics.requests, &topics.replies, VALUE])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io("start Spring's client"))?;
        Ok(Self {
            counts: process.stdin.expect("it is a pipe"),
            results: BufReader::new(process.stdout.expect("it is a pipe")).lines(),
        })
    }

    /// Sends one request after another, and returns their median duration in milliseconds.
    ///
    /// # Panics
    /// If a request fails. The JVM prints the reason.
    pub(super) async fn median_ms(&mut self, requests: usize) -> f64 {
        let line = format!("{requests}\n");
        let sent = self.counts.write_all(line.as_bytes()).await;
        sent.expect("Spring's client runs, which needs a JDK");
        let result = self.results.next_line().await.expect("a pipe can be read");
        let result = result.expect("Spring's client prints a result");
        result.parse().expect("the result is a number")
    }
}

/// Returns the class path of the libraries that `make replies` uses.
async fn download_spring() -> Result<String, Error> {
    let folder = tempfile::tempdir().map_err(Error::io("create a folder"))?;
    let file = folder.path().join("libraries");
    let status = Command::new("mvn")
        .args(["--batch-mode", "--quiet", "dependency:build-classpath"])
        .arg(format!("-Dmdep.outputFile={}", file.display()))
        .current_dir(workspace::root().join("tests/checks/replies"))
        .status()
        .await
        .map_err(Error::io("start Maven"))?;
    assert!(status.success(), "Maven cannot download Spring");
    std::fs::read_to_string(file).map_err(Error::io("read Spring's class path"))
}
