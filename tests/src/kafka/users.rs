//! Manages the users of the SASL listener and their passwords.

use super::kafka::TestKafka;
use super::settings::{JAAS_CONFIG, USERS, jaas_config};
use crate::Error;

impl TestKafka {
    /// Changes the password of a Kafka user. This takes effect at the next
    /// [`restart`](Self::restart).
    ///
    /// # Errors
    /// If the settings of a broker cannot be written.
    pub fn set_password(&self, user: &str, password: &str) -> Result<(), Error> {
        let users = USERS.map(|(name, usual)| (name, if name == user { password } else { usual }));
        let login = jaas_config(&users);
        let mut brokers = self.brokers().iter();
        brokers.try_for_each(|broker| broker.set_property(JAAS_CONFIG, &login))
    }

    /// Creates a Kafka user for the SASL mechanism `SCRAM-SHA-512`. This runs Kafka's
    /// `ConfigCommand` and takes a second or two.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn add_scram_user(&self, user: &str, password: &str) -> Result<(), Error> {
        let config = format!("SCRAM-SHA-512=[password={password}]");
        let arguments = [
            "--alter",
            "--entity-type",
            "users",
            "--entity-name",
            user,
            "--add-config",
            &config,
        ];
        let arguments = arguments.map(str::to_owned).to_vec();
        let main = "org.apache.kafka.tools.ConfigCommand";
        self.run_tool("add_scram_user", main, arguments).await
    }
}
