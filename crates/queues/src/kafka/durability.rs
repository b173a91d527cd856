//! The delivery log and the dead letters hold copies of records, and must be as safe as the queue's
//! topics. The brokers' defaults do not ensure that: they can be lower than a topic's own settings, and
//! a controller on a separate node applies its own `default.replication.factor`, not theirs.

use std::collections::{BTreeMap, BTreeSet};

use sluice_kafka::Error as KafkaError;
use sluice_kafka::admin::TopicSettings;
use sluice_types::{QueueName, QueueSpec, TopicName, counted};

use super::log_topic::number;
use super::topics::NewTopic;
use super::{CLEANUP_POLICY, KafkaStorage, MAX_BATCH_BYTES, RETENTION_MS};

pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
const RETENTION_BYTES: &str = "retention.bytes";
const DEFAULT_REPLICAS: &str = "default.replication.factor";
/// A broker's settings for the default retention, each with its unit in milliseconds. The first that
/// has a value applies.
const DEFAULT_RETENTION: [(&str, u64); 3] = [
    ("log.retention.ms", 1),
    ("log.retention.minutes", 60_000),
    ("log.retention.hours", 3_600_000),
];

/// Dead letters wait for a person, however soon their source deletes records. This is Kafka's default.
const MIN_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
const UNLIMITED: u64 = u64::MAX;

/// Settings by their names. There are none if Kafka's ACLs hide them.
type Configs = BTreeMap<String, String>;

/// Returns whether a topic is named like one that only has dead letters. A queue can name any topic that
/// its creator may write to, and that right must not be enough to change the retention of other data.
pub(super) fn may_raise_retention(topic: &TopicName) -> bool {
    topic.as_str().ends_with(QueueName::DEAD_LETTER_SUFFIX)
}

/// Returns a setting for which -1 means no limit.
fn limit(configs: &Configs, name: &str) -> Option<u64> {
    let value: i64 = configs.get(name)?.parse().ok()?;
    Some(u64::try_from(value).unwrap_or(UNLIMITED))
}

fn limit_to_text(limit: u64) -> String {
    i64::try_from(limit).unwrap_or(-1).to_string()
}

/// A topic as Kafka describes it.
struct DescribedTopic {
    name: TopicName,
    replicas: u64,
    /// A broker that has a partition of it.
    leader: Option<i32>,
    configs: Configs,
}

impl DescribedTopic {
    fn min_in_sync(&self) -> Option<u64> {
        Some(number(&self.configs, MIN_IN_SYNC)?.min(self.replicas))
    }

    /// `retention.ms` does not apply to a topic that is only compacted.
    fn retention_ms(&self) -> Option<u64> {
        if self.configs.get(CLEANUP_POLICY)?.contains("delete") {
            limit(&self.configs, RETENTION_MS)
        } else {
            Some(UNLIMITED)
        }
    }

    /// Says how this topic has fewer replicas than one whose records it copies.
    fn shortage_beside(&self, source: &Self) -> Option<String> {
        if self.replicas < source.replicas {
            return Some(format!(
                "{} has {}, but {} has {}",
                self.name,
                counted(self.replicas, "replica"),
                source.name,
                source.replicas
            ));
        }
        let own = self.min_in_sync()?;
        let needed = source.min_in_sync().filter(|needed| own < *needed)?;
        Some(format!(
            "{} has {MIN_IN_SYNC}={own}, but {} has {needed}",
            self.name, source.name
        ))
    }
}

/// The topics of a queue, and the defaults of a broker.
pub(super) struct Sources {
    topics: Vec<DescribedTopic>,
    defaults: Configs,
}

impl Sources {
    /// Returns the settings for a new topic, in the order in which they are tried. Each asks for less
    /// than the one before, because managed services refuse some settings.
    pub(super) fn settings_for(&self, topic: &NewTopic<'_>) -> Vec<TopicSettings> {
        let replicas = self.highest(|it| Some(it.replicas)).unwrap_or(1);
        let most_replicas = replicas.max(number(&self.defaults, DEFAULT_REPLICAS).unwrap_or(1));
        let min_in_sync = self.highest(DescribedTopic::min_in_sync);
        let most_in_sync = min_in_sync.max(number(&self.defaults, MIN_IN_SYNC));
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let settings = |replicas: u64, min_in_sync: Option<u64>, mut configs: Configs| {
            if let Some(count) = min_in_sync {
                configs.insert(MIN_IN_SYNC.to_owned(), count.min(replicas).to_string());
            }
            configs.extend(topic.required.iter().map(owned));
            TopicSettings {
                partitions: topic.partitions,
                replicas: i32::try_from(replicas).ok(),
                configs,
                ..TopicSettings::default()
            }
        };
        let mut preferred = self.retention();
        preferred.extend(self.optional_configs());
        preferred.extend(topic.preferred.iter().map(owned));
        vec![
            settings(most_replicas, most_in_sync, preferred),
            settings(replicas, min_in_sync, self.retention()),
            settings(replicas, None, Configs::new()),
        ]
    }

    fn highest(&self, value: impl Fn(&DescribedTopic) -> Option<u64>) -> Option<u64> {
        self.topics.iter().filter_map(value).max()
    }

    fn retention(&self) -> Configs {
        let mut configs = Configs::new();
        if let Some(ms) = self.highest(DescribedTopic::retention_ms) {
            let in_ms = |(name, unit)| Some(limit(&self.defaults, name)?.saturating_mul(unit));
            let default_ms = DEFAULT_RETENTION.into_iter().find_map(in_ms);
            let ms = ms.max(default_ms.unwrap_or(0)).max(MIN_RETENTION_MS);
            configs.insert(RETENTION_MS.to_owned(), limit_to_text(ms));
            // The size of a source's partition says nothing about that of its dead letters.
            configs.insert(RETENTION_BYTES.to_owned(), limit_to_text(UNLIMITED));
        }
        configs
    }

    fn optional_configs(&self) -> Configs {
        let mut configs = Configs::new();
        // A copy has more headers than its record, and may be compressed less well.
        if let Some(bytes) = self.highest(|it| number(&it.configs, MAX_BATCH_BYTES)) {
            let bytes = (2 * bytes).clamp(2 << 20, i32::MAX as u64);
            configs.insert(MAX_BATCH_BYTES.to_owned(), bytes.to_string());
        }
        let elects_cleanly = |configs: &Configs| {
            configs
                .get(UNCLEAN_ELECTION)
                .is_some_and(|it| it == "false")
        };
        let is_needed = self.topics.iter().any(|it| elects_cleanly(&it.configs));
        if is_needed && !elects_cleanly(&self.defaults) {
            configs.insert(UNCLEAN_ELECTION.to_owned(), "false".to_owned());
        }
        configs
    }
}

impl KafkaStorage {
    pub(super) async fn describe_sources(&self, spec: &QueueSpec) -> Result<Sources, KafkaError> {
        let topics = self.describe_topics(&spec.topics).await?;
        let mut defaults = Configs::new();
        if let Some(broker) = topics.iter().find_map(|it| it.leader) {
            let mut names = vec![DEFAULT_REPLICAS, MIN_IN_SYNC, UNCLEAN_ELECTION];
            names.extend(DEFAULT_RETENTION.map(|(name, _)| name));
            // This needs an ACL on the cluster, and the sources alone are enough to be safe.
            let shown = self.admin().broker_settings(broker, &names).await;
            defaults = shown.unwrap_or_default();
        }
        Ok(Sources { topics, defaults })
    }

    /// See [`OwnerStorage::replica_shortage`](crate::OwnerStorage::replica_shortage).
    pub(super) async fn compare_replicas(
        &self,
        spec: &QueueSpec,
    ) -> Result<Option<String>, KafkaError> {
        if self.is_embedded() {
            return Ok(None);
        }
        let mut names = spec.topics.clone();
        names.extend([self.topic.clone(), spec.dead_letter_topic.clone()]);
        let all = self.describe_topics(&names).await?;
        let (sources, copies): (Vec<_>, Vec<_>) =
            all.iter().partition(|it| spec.topics.contains(&it.name));
        let shortages = copies.iter().filter_map(|copy| {
            sources
                .iter()
                .find_map(|source| copy.shortage_beside(source))
        });
        let shortages = Vec::from_iter(shortages);
        Ok((!shortages.is_empty()).then(|| shortages.join("; ")))
    }

    /// Describes those of these topics that exist.
    async fn describe_topics(
        &self,
        names: &BTreeSet<TopicName>,
    ) -> Result<Vec<DescribedTopic>, KafkaError> {
        let admin = self.admin();
        let (topics, mut configs) = tokio::try_join!(
            admin.partitions(names.iter().cloned().collect()),
            admin.configs_of_topics(names),
        )?;
        let described = topics.into_iter().filter_map(|(name, partitions)| {
            // A partition that is being reassigned has additional replicas.
            let replicas = partitions.iter().map(|it| it.replicas.len()).min()?;
            Some(DescribedTopic {
                replicas: replicas as u64,
                leader: partitions.iter().find_map(|it| it.leader),
                configs: configs.remove(&name).unwrap_or_default(),
                name,
            })
        });
        Ok(described.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    fn topic(name: &str, replicas: u64, settings: &[(&str, &str)]) -> DescribedTopic {
        let mut all = configs(&[(CLEANUP_POLICY, "delete")]);
        all.extend(configs(settings));
        DescribedTopic {
            name: name.parse().unwrap(),
            replicas,
            leader: None,
            configs: all,
        }
    }

    fn attempts(topics: Vec<DescribedTopic>, defaults: &[(&str, &str)]) -> Vec<TopicSettings> {
        let defaults = configs(defaults);
        Sources { topics, defaults }.settings_for(&NewTopic {
            name: &"copies".parse().unwrap(),
            partitions: None,
            required: &[],
            preferred: &[],
        })
    }

    #[test]
    fn the_number_of_replicas_is_never_left_to_the_controller() {
        for (of_source, default, expected) in [
            (2, "2", [2, 2, 2]),
            (1, "", [1, 1, 1]),
            (3, "1", [3, 3, 3]),
            (1, "3", [3, 1, 1]),
        ] {
            let sources = vec![topic("small", 1, &[]), topic("jobs", of_source, &[])];
            let attempts = attempts(sources, &[(DEFAULT_REPLICAS, default)]);
            let sent = Vec::from_iter(attempts.iter().map(|it| it.replicas));
            assert_eq!(sent, expected.map(Some), "{of_source} and {default:?}");
        }
    }

    #[test]
    fn a_copy_needs_as_many_replicas_in_sync_as_its_source_even_if_other_settings_are_refused() {
        let settings = [(MIN_IN_SYNC, "2"), (UNCLEAN_ELECTION, "false")];
        let defaults = [(MIN_IN_SYNC, "1"), (UNCLEAN_ELECTION, "true")];
        let attempts = attempts(vec![topic("jobs", 3, &settings)], &defaults);

        assert_eq!(attempts[0].configs, configs(&settings));
        assert_eq!(attempts[1].configs, configs(&[(MIN_IN_SYNC, "2")]));
    }

    #[test]
    fn dead_letters_stay_as_long_as_their_source_the_brokers_default_and_a_week() {
        for (policy, of_source, default_hours, expected) in [
            ("delete", "-1", "168", "-1"),
            ("compact", "1000", "168", "-1"),
            ("delete", "2592000000", "168", "2592000000"),
            ("delete", "1000", "720", "2592000000"),
            ("delete", "1000", "-1", "-1"),
            ("delete", "1000", "1", "604800000"),
        ] {
            let settings = [(CLEANUP_POLICY, policy), (RETENTION_MS, of_source)];
            let defaults = [
                ("log.retention.ms", ""),
                ("log.retention.hours", default_hours),
            ];
            let attempts = attempts(vec![topic("jobs", 1, &settings)], &defaults);
            let retention = &attempts[0].configs[RETENTION_MS];
            assert_eq!(retention, expected, "{settings:?} and {default_hours} h");
        }
    }

    #[test]
    fn a_copy_with_fewer_replicas_than_its_source_is_named() {
        let source = topic("jobs", 3, &[(MIN_IN_SYNC, "2")]);
        let shortage = |replicas, min_in_sync| {
            topic("log", replicas, &[(MIN_IN_SYNC, min_in_sync)]).shortage_beside(&source)
        };

        assert_eq!(shortage(3, "2"), None);
        assert_eq!(
            shortage(1, "2").unwrap(),
            "log has 1 replica, but jobs has 3"
        );
        assert_eq!(
            shortage(3, "1").unwrap(),
            "log has min.insync.replicas=1, but jobs has 2"
        );
    }
}
