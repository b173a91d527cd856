//! Runs Kafka's command-line programs against a running Kafka.

use std::ffi::OsStr;
use std::process::Command;

use super::builder::run_blocking;
use super::kafka::TestKafka;
use crate::Error;

impl TestKafka {
    /// Returns the command `java` with the jars of the brokers, which include Kafka's Java client.
    ///
    /// # Errors
    /// For an external Kafka.
    pub fn java_command(&self) -> Result<Command, Error> {
        let jars = self.managed_brokers("java_command")?[0].jars();
        let mut command = Command::new(jars.java());
        command.arg("-cp").arg(jars.class_path());
        Ok(command)
    }

    /// Runs the Java class `main` with the address of Kafka and these arguments. `what` is the
    /// method that needs it.
    pub(super) async fn run_tool(
        &self,
        what: &'static str,
        main: &'static str,
        arguments: Vec<String>,
    ) -> Result<(), Error> {
        let jars = self.managed_brokers(what)?[0].jars().clone();
        let address = ["--bootstrap-server", self.bootstrap()].map(str::to_owned);
        run_blocking(move || {
            let arguments = address.iter().chain(&arguments);
            let arguments: Vec<&OsStr> = arguments.map(OsStr::new).collect();
            Ok(jars.run(main, &arguments)?)
        })
        .await?;
        Ok(())
    }
}
