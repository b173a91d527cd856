//! Runs the client libraries and the commands, each in a process of its own.
//!
//! The programs for the libraries are in `clients/bench`. They read their task from standard input.
//! Each line of their output is the number of records since the line before it, and the first one
//! says that they have loaded their code.

use std::process::Stdio;

use serde::Serialize;
use serde_json::json;
use sluice_tests::node_binary::node_binary;
use sluice_tests::{Error, workspace};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::task::{CLIENTS, OrderCounter, SINGLE_RECORD_CLIENTS, Task};

/// Where `make bench-interfaces` installs what the Python library needs.
const PYTHON: &str = ".cache/tools/bench/bin/python";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Library {
    Python,
    TypeScript,
}

/// A method of a library's client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    Produce,
    Consume,
    Stream,
    Work,
    Transform,
}

/// A running client.
struct Program {
    process: Child,
    pid: u32,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Program {
    fn start(command: &mut Command) -> Result<Self, Error> {
        let what = format!("start {command:?}");
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command
            .kill_on_drop(true)
            .spawn()
            .map_err(Error::io(what))?;
        let output = process.stdout.take().expect("it is a pipe");
        Ok(Self {
            pid: process.id().expect("nobody has waited for it"),
            input: process.stdin.take(),
            output: BufReader::with_capacity(1 << 16, output),
            process,
        })
    }

    async fn write(&mut self, text: &str) -> Result<(), Error> {
        let input = self.input.as_mut().expect("the input is open");
        let written = input.write_all(text.as_bytes()).await;
        written.map_err(Error::io("write to a client"))
    }

    fn close_input(&mut self) {
        self.input = None;
    }

    async fn expect_success(mut self) -> Result<(), Error> {
        let status = self.process.wait().await;
        let status = status.map_err(Error::io("wait for a client"))?;
        assert!(status.success(), "the client succeeds, but has {status}");
        Ok(())
    }
}

impl Library {
    fn command(self) -> Command {
        let root = workspace::root();
        match self {
            Self::Python => {
                let mut command = Command::new(root.join(PYTHON));
                command.arg(root.join("clients/bench/interfaces.py"));
                command.env("PYTHONPATH", root.join("clients/python"));
                command
            }
            Self::TypeScript => {
                let mut command = Command::new("node");
                command.arg(root.join("clients/bench/interfaces.js"));
                command
            }
        }
    }

    /// `target` is the queue of `work`, or the topic to which `transform` writes.
    pub(super) async fn run(self, call: Call, task: &Task<'_>, target: &str) -> Result<(), Error> {
        let settings = json!({
            "call": call,
            "url": task.client.base_url(),
            "topic": task.topic,
            "target": target,
            "group": sluice_tests::unique("group"),
            "records": task.records,
            "batch": task.size.batch(),
            "writers": CLIENTS,
            "concurrency": SINGLE_RECORD_CLIENTS,
            "orders": Vec::from_iter(task.orders.iter().map(|order| &order.json)),
        });
        let mut program = Program::start(&mut self.command())?;
        program.write(&settings.to_string()).await?;
        program.close_input();
        let mut lines = (&mut program.output).lines();
        while let Some(line) = lines.next_line().await.map_err(Error::io("read a line"))? {
            task.meter.start_with_client(program.pid);
            task.meter.count(line.parse().expect("a line is a number"));
        }
        program.expect_success().await
    }
}

async fn start_command(task: &Task<'_>, name: &str, options: &[&str]) -> Result<Program, Error> {
    let mut command = Command::new(node_binary().await?);
    command.args([name, task.topic, "--url", task.client.base_url()]);
    let program = Program::start(command.args(options))?;
    task.meter.start_with_client(program.pid);
    Ok(program)
}

/// Runs `sluice produce`.
pub(super) async fn produce(task: &Task<'_>) -> Result<(), Error> {
    let lines = task.orders.iter();
    let lines = lines.map(|order| format!("{}\t{}\n", order.key, order.json));
    let input: String = Vec::from_iter(lines).concat();
    let options = ["--key-separator", "\t", "--value-format", "json"];
    let mut program = start_command(task, "produce", &options).await?;
    // It confirms no single record, so the rate runs from its start to its end.
    task.meter.count(1);
    for _ in 0..task.records / task.orders.len() {
        program.write(&input).await?;
    }
    program.close_input();
    let mut output = Vec::new();
    let ended = program.output.read_to_end(&mut output).await;
    ended.map_err(Error::io("read the output of a command"))?;
    task.meter.count(task.records - 1);
    program.expect_success().await
}

/// Runs `sluice follow`.
pub(super) async fn follow(task: &Task<'_>) -> Result<(), Error> {
    let mut program = start_command(task, "follow", &["--until", "latest"]).await?;
    let mut counter = OrderCounter::new(task.format);
    loop {
        let part = program.output.fill_buf().await;
        let part = part.map_err(Error::io("read the output of a command"))?;
        if part.is_empty() {
            return program.expect_success().await;
        }
        task.meter.count(counter.count(part));
        let length = part.len();
        program.output.consume(length);
    }
}
