//! Lets the benchmarks run Kafka's Java client, from the jars of the brokers.

use std::process::Command;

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
}
