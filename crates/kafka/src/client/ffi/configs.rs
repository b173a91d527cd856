//! Reads and changes the settings of topics and brokers. All functions *block*.

use std::ptr;
use std::time::Duration;

use rdkafka::bindings::{
    rd_kafka_AlterConfigOpType_t as Change, rd_kafka_ConfigSource_t as Source,
    rd_kafka_ResourceType_t as Kind, rd_kafka_admin_op_t as Op,
};
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, bindings as sys};
use sluice_types::TopicName;

use super::admin::{Refusal, check_error, items, set_validate_only, unexplained};
use super::conversion::{copy_text, error_code};
use super::writer_offsets::{admin_request, c_string};
use crate::admin::{ConfigChanges, ConfigEntry, ConfigSource, ConfigValue, Configs};

/// A topic or a broker.
pub(crate) struct NamedResource {
    kind: Kind,
    /// Never empty.
    name: String,
}

impl NamedResource {
    pub(crate) fn topic(topic: &TopicName) -> Self {
        Self {
            kind: Kind::RD_KAFKA_RESOURCE_TOPIC,
            name: topic.as_str().to_owned(),
        }
    }

    pub(crate) fn broker(id: i32) -> Self {
        Self {
            kind: Kind::RD_KAFKA_RESOURCE_BROKER,
            name: id.to_string(),
        }
    }
}

/// Owns librdkafka's form of a [`NamedResource`], which is not null.
struct NativeResource(*mut sys::rd_kafka_ConfigResource_t);

impl NativeResource {
    fn new(resource: &NamedResource) -> Result<Self, Code> {
        let name = c_string(&resource.name)?;
        // SAFETY: the call copies the name. It returns null only for an empty one.
        let native = unsafe { sys::rd_kafka_ConfigResource_new(resource.kind, name.as_ptr()) };
        Ok(Self(native))
    }

    fn add_change(&mut self, name: &str, value: Option<&str>) -> Result<(), Refusal> {
        let name = c_string(name).map_err(unexplained)?;
        let value = value.map(c_string).transpose().map_err(unexplained)?;
        let change = match value {
            Some(_) => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_SET,
            None => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_DELETE,
        };
        // SAFETY: the resource copies the texts. The error is null or is destroyed once.
        unsafe {
            let error = sys::rd_kafka_ConfigResource_add_incremental_config(
                self.0,
                name.as_ptr(),
                change,
                value.as_ref().map_or(ptr::null(), |it| it.as_ptr()),
            );
            let added = check_error(error);
            sys::rd_kafka_error_destroy(error);
            added
        }
    }
}

impl Drop for NativeResource {
    fn drop(&mut self) {
        // SAFETY: the resource is valid, and requests have their own copies.
        unsafe { sys::rd_kafka_ConfigResource_destroy(self.0) }
    }
}

/// Returns the settings of one broker, or of different topics in their order, or why Kafka does not
/// show them. There must be at least one resource.
pub(crate) fn describe_configs<C: ClientContext>(
    client: &Client<C>,
    resources: &[NamedResource],
    wait: Duration,
) -> Result<Vec<Result<Configs, Code>>, Code> {
    let resources = resources.iter().map(NativeResource::new);
    let resources = resources.collect::<Result<Vec<_>, _>>()?;
    let mut asked = Vec::from_iter(resources.iter().map(|it| it.0));
    // SAFETY: the resources live through the call. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            let client = client.native_ptr();
            sys::rd_kafka_DescribeConfigs(client, asked.as_mut_ptr(), asked.len(), options, queue);
        };
        let read = |event| {
            let result = sys::rd_kafka_event_DescribeConfigs_result(event);
            let found =
                items(|count| sys::rd_kafka_DescribeConfigs_result_resources(result, count));
            Ok(found.iter().map(|it| copy_configs(*it)).collect())
        };
        admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS,
            wait,
            send,
            read,
        )
    }
}

pub(crate) fn alter_configs<C: ClientContext>(
    client: &Client<C>,
    resource: &NamedResource,
    changes: &ConfigChanges,
    is_validate_only: bool,
    wait: Duration,
) -> Result<(), Refusal> {
    let mut resource = NativeResource::new(resource).map_err(unexplained)?;
    for (name, value) in changes {
        resource.add_change(name, value.as_deref())?;
    }
    // SAFETY: the resource lives through the call. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            set_validate_only(options, is_validate_only);
            let client = client.native_ptr();
            sys::rd_kafka_IncrementalAlterConfigs(client, &mut resource.0, 1, options, queue);
        };
        let read = |event| {
            let result = sys::rd_kafka_event_IncrementalAlterConfigs_result(event);
            let altered = items(|count| {
                sys::rd_kafka_IncrementalAlterConfigs_result_resources(result, count)
            });
            let altered = altered.first().ok_or(Code::BadMessage)?;
            Ok(check_resource(*altered))
        };
        let op = Op::RD_KAFKA_ADMIN_OP_INCREMENTALALTERCONFIGS;
        admin_request(client, op, wait, send, read).map_err(unexplained)?
    }
}

/// # Safety
/// `resource` is valid, or null if the response lacks it.
unsafe fn check_resource(resource: *const sys::rd_kafka_ConfigResource_t) -> Result<(), Refusal> {
    if resource.is_null() {
        return Err(unexplained(Code::BadMessage));
    }
    // SAFETY: as promised by the caller.
    unsafe {
        let reason = copy_text(sys::rd_kafka_ConfigResource_error_string(resource));
        let error = error_code(sys::rd_kafka_ConfigResource_error(resource));
        error.map_or(Ok(()), |code| Err((code, reason)))
    }
}

/// # Safety
/// As for [`check_resource`].
unsafe fn copy_configs(resource: *const sys::rd_kafka_ConfigResource_t) -> Result<Configs, Code> {
    // SAFETY: a valid resource has as many entries as it says, and they have as many synonyms.
    unsafe {
        check_resource(resource).map_err(|(code, _)| code)?;
        let mut configs = Configs::new();
        for entry in items(|count| sys::rd_kafka_ConfigResource_configs(resource, count)) {
            let synonyms = items(|count| sys::rd_kafka_ConfigEntry_synonyms(*entry, count));
            let copy = ConfigEntry {
                current: copy_value(*entry),
                is_read_only: sys::rd_kafka_ConfigEntry_is_read_only(*entry) == 1,
                is_sensitive: sys::rd_kafka_ConfigEntry_is_sensitive(*entry) == 1,
                synonyms: synonyms.iter().map(|it| copy_value(*it)).collect(),
            };
            configs.insert(copy.current.name.clone(), copy);
        }
        Ok(configs)
    }
}

unsafe extern "C" {
    /// librdkafka passes on the broker's number, which need not be a value of the binding's enum.
    #[link_name = "rd_kafka_ConfigEntry_source"]
    fn source_number(entry: *const sys::rd_kafka_ConfigEntry_t) -> u32;
}

const SOURCES: [(Source, ConfigSource); 5] = [
    (
        Source::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG,
        ConfigSource::Topic,
    ),
    (
        Source::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_BROKER_CONFIG,
        ConfigSource::Broker,
    ),
    (
        Source::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_DEFAULT_BROKER_CONFIG,
        ConfigSource::Cluster,
    ),
    (
        Source::RD_KAFKA_CONFIG_SOURCE_STATIC_BROKER_CONFIG,
        ConfigSource::BrokerFile,
    ),
    (
        Source::RD_KAFKA_CONFIG_SOURCE_DEFAULT_CONFIG,
        ConfigSource::Default,
    ),
];

/// # Safety
/// `entry` is valid.
unsafe fn copy_value(entry: *const sys::rd_kafka_ConfigEntry_t) -> ConfigValue {
    // SAFETY: as promised by the caller. The value can be null.
    unsafe {
        let value = sys::rd_kafka_ConfigEntry_value(entry);
        let number = source_number(entry);
        let source = SOURCES.iter().find(|(known, _)| *known as u32 == number);
        ConfigValue {
            name: copy_text(sys::rd_kafka_ConfigEntry_name(entry)),
            value: (!value.is_null()).then(|| copy_text(value)),
            source: source.map_or(ConfigSource::Unknown, |(_, source)| *source),
        }
    }
}
