//! Parses values by topic and partition, such as `{"orders":{"0":10}}` and `{"orders":[0,1]}`.

use serde_json::Map;
use sluice_types::{PartitionMap, Partitions, TopicPartition};

use crate::prelude::*;

const MAX_PARTITIONS: usize = 10_000;

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> Vec<FieldError>)]
pub struct ByPartition<T>(pub PartitionMap<T>);

impl<T: Deserr<FieldErrors>> ByPartition<T> {
    fn parse(value: Value) -> Result<Self, Vec<FieldError>> {
        let mut map = PartitionMap::new();
        let expected = "an object with an object of partition numbers for each topic";
        let errors = for_each_topic(value, expected, |topic, path, partitions, errors| {
            let Value::Object(partitions) = partitions else {
                return errors.add(path, must_be("an object of partition numbers", &partitions));
            };
            for (number, value) in partitions {
                let path = format!("{path}.{number}");
                let partition = parse_text(&number).map_err(|message| errors.add(&path, message));
                if let (Ok(partition), Some(value)) = (partition, errors.parse(&path, value)) {
                    let topic = topic.clone();
                    map.insert(&TopicPartition { topic, partition }, value);
                }
            }
        })?;
        errors.into_field(Self(map))
    }
}

/// At least one partition.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> Vec<FieldError>)]
pub struct ListedPartitions(pub Partitions);

impl ListedPartitions {
    fn parse(value: Value) -> Result<Self, Vec<FieldError>> {
        if value.as_object().is_some_and(Map::is_empty) {
            return Err(FieldError::of_value("must name at least one topic"));
        }
        let mut partitions = Partitions::new();
        let expected = "an object with an array of partition numbers for each topic";
        let errors = for_each_topic(value, expected, |topic, path, numbers, errors| {
            let Some(numbers) = numbers.as_array().filter(|numbers| !numbers.is_empty()) else {
                return errors.add(
                    path,
                    must_be("an array of at least one partition number", &numbers),
                );
            };
            for (index, number) in numbers.iter().enumerate() {
                match ApiPartition::parse(number) {
                    Ok(ApiPartition(partition)) => {
                        let topic = topic.clone();
                        partitions.insert(TopicPartition { topic, partition });
                    }
                    Err(message) => errors.add(format!("{path}[{index}]"), message),
                }
            }
        })?;
        errors.into_field(Self(partitions))
    }
}

/// Calls `parse` with each topic of an object, its path and its value.
fn for_each_topic(
    value: Value,
    expected: &str,
    mut parse: impl FnMut(TopicName, String, Value, &mut FieldErrors),
) -> Result<FieldErrors, Vec<FieldError>> {
    let Value::Object(topics) = value else {
        return Err(FieldError::of_value(must_be(expected, &value)));
    };
    if let Some(message) = check_counts(&topics) {
        return Err(FieldError::of_value(message));
    }
    let mut errors = FieldErrors::default();
    for (name, partitions) in topics {
        let path = format!(".{name}");
        match parse_text(&name) {
            Ok(topic) => parse(topic, path, partitions, &mut errors),
            // The name may be long, so the error is not repeated for each partition.
            Err(message) => errors.add(path, message),
        }
    }
    Ok(errors)
}

/// Returns an error message if a request has too many topics or partitions. Each of them takes many
/// times the memory of its text, and Kafka may have to be asked about each topic.
fn check_counts(topics: &Map<String, Value>) -> Option<String> {
    let count = |partitions: &Value| match partitions {
        Value::Array(numbers) => numbers.len(),
        Value::Object(numbers) => numbers.len(),
        _ => 0,
    };
    let partitions: usize = topics.values().map(count).sum();
    let is_too_many = topics.len() > MAX_SESSION_TOPICS || partitions > MAX_PARTITIONS;
    is_too_many.then(|| {
        let named = topics.len();
        format!(
            "must name at most {MAX_SESSION_TOPICS} topics and {MAX_PARTITIONS} partitions, not {named} and {partitions}"
        )
    })
}
