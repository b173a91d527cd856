//! Configures and starts a node process for a test.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use rustls::ClientConfig;

use crate::certificates::PortFiles;
use crate::node_binary::node_binary;
use crate::run_dir::RunDir;
use crate::{AccessFile, Error, TestKafka, TestNode};

/// Configures a node before its start. Created by [`TestNode::builder`].
#[derive(Debug, Clone)]
#[must_use = "the node is not started before start()"]
pub struct TestNodeBuilder {
    arguments: Vec<OsString>,
    environment: BTreeMap<String, String>,
    config: Option<String>,
    binary: Option<PathBuf>,
    setup: Option<String>,
    tls: Option<ClientConfig>,
}

impl TestNodeBuilder {
    /// Creates a builder for a node (`sluice serve`) that listens on free ports of 127.0.0.1.
    pub(crate) fn new() -> Self {
        let environment = [
            ("SLUICE_HTTP__BIND", "127.0.0.1:0"),
            ("SLUICE_ADMIN__BIND", "127.0.0.1:0"),
            ("SLUICE_ADMIN__LATE_COMMIT_WINDOW", "0s"),
        ];
        Self {
            arguments: vec!["serve".into()],
            environment: environment
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            config: None,
            binary: None,
            setup: None,
            tls: None,
        }
    }

    /// Sets the Kafka cluster that the node uses.
    pub fn kafka(self, kafka: &TestKafka) -> Self {
        self.bootstrap(kafka.bootstrap())
    }

    /// Sets the address of Kafka (`host:port[,…]`), for example the address of a proxy.
    pub fn bootstrap(self, bootstrap: &str) -> Self {
        self.env("SLUICE_KAFKA__BOOTSTRAP_SERVERS", bootstrap)
    }

    /// Sets an environment variable of the node. It replaces the value that the harness sets.
    pub fn env(mut self, key: &str, value: impl ToString) -> Self {
        self.environment.insert(key.to_owned(), value.to_string());
        self
    }

    /// Uses TLS on the client port and the admin port, with these files. The clients of the node
    /// show no certificate.
    pub fn tls(mut self, files: &PortFiles) -> Self {
        self.tls = Some(files.ca().client(None));
        ["HTTP", "ADMIN"]
            .into_iter()
            .fold(self, |builder, port| builder.port_tls(port, files))
    }

    /// Uses TLS on a port, `HTTP`, `ADMIN` or `CLUSTER`, with these files.
    pub fn port_tls(self, port: &str, files: &PortFiles) -> Self {
        files
            .variables(port)
            .iter()
            .fold(self, |builder, (name, value)| builder.env(name, value))
    }

    pub fn access(self, file: &AccessFile) -> Self {
        self.env("SLUICE_ACCESS__FILE", file.path().display())
    }

    /// Writes this TOML to a config file and passes it to the node with `--config`.
    pub fn config(mut self, toml: &str) -> Self {
        self.config = Some(toml.to_owned());
        self
    }

    /// Adds an argument to the node's command line, after the subcommand.
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Runs the node binary with another subcommand instead of `serve`. Arguments that were added
    /// before are removed.
    pub fn subcommand(mut self, name: &str) -> Self {
        self.arguments = vec![name.into()];
        self
    }

    /// Starts the node and returns once it listens.
    ///
    /// # Panics
    /// If [`try_start`](Self::try_start) returns an error.
    pub async fn start(self) -> TestNode {
        match self.try_start().await {
            Ok(node) => node,
            Err(error) => panic!("{error}"),
        }
    }

    /// Starts the node and returns once it listens.
    ///
    /// # Errors
    /// If the binary cannot be built, ends, or does not log in time that it listens. The error
    /// contains the last lines of its log.
    pub async fn try_start(self) -> Result<TestNode, Error> {
        let node = self.launch().await?;
        node.wait_until_listening().await?;
        Ok(node)
    }

    /// Runs the binary until it ends, for example with an invalid configuration. Returns its exit
    /// status and its output.
    ///
    /// # Errors
    /// If it still runs at the deadline.
    pub async fn run(self, deadline: Duration) -> Result<(ExitStatus, String), Error> {
        let node = self.launch().await?;
        let status = node.wait_exit(deadline).await?;
        Ok((status, node.log()))
    }

    /// Runs the node from this binary, for example an older version, instead of the one that is
    /// built from this repository.
    pub fn binary(mut self, path: impl Into<PathBuf>) -> Self {
        self.binary = Some(path.into());
        self
    }

    /// Runs a shell command first in the process of the node, for example `ulimit -Sn 1024`.
    pub fn setup(mut self, command: &str) -> Self {
        self.setup = Some(command.to_owned());
        self
    }

    async fn launch(mut self) -> Result<TestNode, Error> {
        let run = RunDir::create("node")?;
        // Most tests need no volume, and start faster without one. An older release refuses that key.
        // A newer one must not use the state directory of the user.
        if !self.environment.contains_key("SLUICE_CLUSTER__DATA_DIR") {
            let (key, value) = match self.binary {
                None => ("SLUICE_CLUSTER__IN_MEMORY", "true".to_owned()),
                Some(_) => (
                    "STATE_DIRECTORY",
                    run.path().join("registry").display().to_string(),
                ),
            };
            self.environment.entry(key.to_owned()).or_insert(value);
        }
        let mut binary = match self.binary {
            Some(path) => path,
            None => node_binary().await?.to_owned(),
        };
        let mut arguments = self.arguments;
        if let Some(setup) = self.setup {
            let script = format!(r#"{setup} && exec "$0" "$@""#);
            arguments.splice(..0, ["-c".into(), script.into(), binary.into()]);
            binary = "sh".into();
        }
        if let Some(config) = &self.config {
            let file = run.path().join("sluice.toml");
            fs::write(&file, config).map_err(Error::io("write the node's config"))?;
            arguments.extend(["--config".into(), file.into_os_string()]);
        }
        TestNode::launch(binary, arguments, self.environment, self.tls, run)
    }
}
