//! Finds out under which names clients have sent requests to Kafka.

use std::collections::BTreeSet;
use std::fs;

use kacrab_protocol::generated::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequestData,
};
use serde_json::Value;

use super::kafka::TestKafka;
use super::raw_request::{send_raw, text};
use crate::Error;

/// The logger for requests that have been answered, and the text before each description.
const LOGGER: &str = "kafka.request.logger";
const LOG_PREFIX: &str = "Completed request:";

/// Kafka's number for the loggers of a broker, as a resource with settings.
const BROKER_LOGGER: i8 = 8;

impl TestKafka {
    /// Makes the brokers log all requests, for [`client_ids`](Self::client_ids).
    ///
    /// # Errors
    /// If Kafka refuses, or for an external Kafka.
    pub async fn log_requests(&self) -> Result<(), Error> {
        for broker in self.managed_brokers("log_requests")? {
            let level = AlterableConfig::default()
                .with_name(text(LOGGER))
                .with_value(Some(text("DEBUG")));
            let loggers = AlterConfigsResource::default()
                .with_resource_type(BROKER_LOGGER)
                .with_resource_name(text(broker.id().to_string()))
                .with_configs(vec![level]);
            let request =
                IncrementalAlterConfigsRequestData::default().with_resources(vec![loggers]);
            let what = format!("log the requests to broker {}", broker.id());
            send_raw(&broker.address(), &what, &request).await?;
        }
        Ok(())
    }

    /// Returns the `client.id`s with which requests of a type were sent since
    /// [`log_requests`](Self::log_requests). `request` is Kafka's name of the type, such as
    /// `PRODUCE`. A request is in the log shortly after its response.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn client_ids(&self, request: &str) -> Result<BTreeSet<String>, Error> {
        Ok(self.senders(request)?.into_iter().collect())
    }

    /// Returns how many requests of a type were sent, like [`client_ids`](Self::client_ids).
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn count_requests(&self, request: &str) -> Result<usize, Error> {
        Ok(self.senders(request)?.len())
    }

    fn senders(&self, request: &str) -> Result<Vec<String>, Error> {
        let mut client_ids = Vec::new();
        for broker in self.brokers() {
            let log = fs::read(broker.log_file()).map_err(Error::io("read a broker's log"))?;
            let log = String::from_utf8_lossy(&log);
            let headers = log.lines().filter_map(request_header);
            let headers = headers.filter(|header| header["requestApiKeyName"] == request);
            client_ids.extend(headers.filter_map(|h| Some(h["clientId"].as_str()?.to_owned())));
        }
        Ok(client_ids)
    }
}

/// Returns the header of the request that a line of a broker's log describes.
fn request_header(line: &str) -> Option<Value> {
    let (_, description) = line.split_once(LOG_PREFIX)?;
    // The last line may be incomplete.
    let mut description: Value = serde_json::from_str(description).ok()?;
    Some(description["requestHeader"].take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_descriptions_of_requests_are_read() {
        let line = r#"09:14:03.512 DEBUG logger: Completed request:{"isForwarded":false,"requestHeader":{"clientId":"billing","requestApiKeyName":"PRODUCE"}}"#;
        let header = request_header(line).unwrap();
        assert_eq!(header["clientId"], "billing");
        assert_eq!(request_header(&line[..line.len() - 1]), None);
        assert_eq!(request_header("09:14:03.512 INFO Log: started"), None);
    }
}
