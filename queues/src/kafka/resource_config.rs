//! Reads the settings of topics and groups.

use std::collections::BTreeMap;

use kacrab_protocol::generated::{
    DescribeConfigsRequestData, describe_configs_request::DescribeConfigsResource,
};
use sluice_types::TopicName;

use super::BrokerId;
use super::client::KafkaClient;
use super::error::Error;
use super::requests::kafka_text;

/// Names the setting that says what happens to old records of a topic.
pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";

/// Names the resource type in Kafka's configuration requests: a topic or a group.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConfigResource {
    Topic = 2,
    Group = 32,
}

impl KafkaClient {
    /// Returns whether Kafka deletes records of a topic when newer ones have the same key.
    pub(crate) async fn is_compacted(&self, topic: &TopicName) -> Result<bool, Error> {
        let (kind, name) = (ConfigResource::Topic, topic.as_str());
        let config = self
            .describe_config(None, kind, name, &[CLEANUP_POLICY])
            .await?;
        let policies = config.get(CLEANUP_POLICY);
        Ok(policies.is_some_and(|policies| policies.contains("compact")))
    }

    /// Returns these settings of a topic or a group, as this broker or any other applies them.
    pub(super) async fn describe_config(
        &self,
        broker: Option<BrokerId>,
        kind: ConfigResource,
        name: &str,
        settings: &[&str],
    ) -> Result<BTreeMap<String, String>, Error> {
        let resource = DescribeConfigsResource {
            resource_type: kind as i8,
            resource_name: kafka_text(name),
            configuration_keys: Some(settings.iter().map(|name| kafka_text(name)).collect()),
            ..DescribeConfigsResource::default()
        };
        let request = DescribeConfigsRequestData {
            resources: vec![resource],
            ..DescribeConfigsRequestData::default()
        };
        let answer = match broker {
            Some(broker) => self.call_broker(broker, &request).await?,
            None => self.call(&request).await?,
        };
        let mut config = BTreeMap::new();
        for resource in answer.results {
            Error::check(resource.error_code, resource.error_message.as_ref())?;
            for entry in resource.configs {
                if let Some(value) = entry.value {
                    config.insert(entry.name.to_string(), value.to_string());
                }
            }
        }
        Ok(config)
    }
}
