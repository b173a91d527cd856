//! Decides how far a principal may go with the topics that it manages. Kafka's ACLs cannot say that:
//! whoever may create a topic there may give it any size and any settings.
//!
//! Without an entry in a role, a setting can be given only values that cannot lose confirmed records,
//! and that do not keep them for ever.

use std::ops::RangeInclusive;

use crate::Pattern;

const DEFAULT_MAX_PARTITIONS: u32 = 100;
const DAY_MS: i64 = 24 * 3_600_000;
const DEFAULT_RETENTION_MS: RangeInclusive<i64> = DAY_MS..=90 * DAY_MS;
/// A cluster with this many brokers can keep its records, and accept new ones, while one is lost.
const SAFE_REPLICAS: usize = 3;
/// The entry of `topic_configs` that allows fewer replicas. It is not a setting in Kafka.
const REPLICATION_FACTOR: &str = "replication.factor";

/// The keys `max_partitions` and `topic_configs` of a principal's roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicBounds {
    pub max_partitions: u32,
    /// The settings that can be given any value.
    pub configs: Vec<Pattern>,
}

/// The value that a setting has before a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreviousValue<'a> {
    /// The request creates the topic.
    NewTopic,
    /// It is set on the topic.
    Own(&'a str),
    /// It is the brokers' default.
    Inherited(&'a str),
    /// Kafka does not show it.
    Unknown,
}

/// The error for a request that exceeds a principal's [`TopicBounds`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct OutOfBounds {
    /// The key of a role that could allow it.
    pub key: &'static str,
    detail: String,
}

impl TopicBounds {
    pub(crate) fn new(max_partitions: Option<u32>, configs: Vec<Pattern>) -> Self {
        Self {
            max_partitions: max_partitions.unwrap_or(DEFAULT_MAX_PARTITIONS),
            configs,
        }
    }

    /// # Errors
    /// If a topic may not have so many partitions.
    pub fn check_partitions(&self, count: usize) -> Result<(), OutOfBounds> {
        let max = self.max_partitions;
        if count <= max as usize {
            return Ok(());
        }
        Err(OutOfBounds {
            key: "max_partitions",
            detail: format!(
                "Your roles allow at most {max} partitions, not {count}. An operator can raise max_partitions in a role."
            ),
        })
    }

    /// # Errors
    /// If a new topic may not have so few replicas in a cluster with so many brokers.
    pub fn check_replicas(&self, replicas: usize, brokers: usize) -> Result<(), OutOfBounds> {
        let least = brokers.min(SAFE_REPLICAS);
        if replicas >= least {
            return Ok(());
        }
        let allowed = format!("at least {least} replicas, or the brokers' default");
        self.check_listed(REPLICATION_FACTOR, &allowed)
    }

    /// `wanted` is `None` if the request restores the brokers' default.
    ///
    /// # Errors
    /// If the setting may not be changed like this.
    pub fn check_config(
        &self,
        name: &str,
        previous: PreviousValue<'_>,
        wanted: Option<&str>,
    ) -> Result<(), OutOfBounds> {
        use PreviousValue::{Inherited, NewTopic, Own, Unknown};
        let is_new = previous == NewTopic;
        let old = match (previous, wanted) {
            (Inherited(_), None) => return Ok(()),
            (Own(old) | Inherited(old), Some(new)) if old == new => return Ok(()),
            (Own(old) | Inherited(old), _) => old.parse::<i64>().ok(),
            (NewTopic | Unknown, _) => None,
        };
        let new = wanted.and_then(|it| it.parse::<i64>().ok());
        // -1 stands for no limit, so every other value is lower.
        let is_raised = old
            .zip(new)
            .is_some_and(|(old, new)| (0..new).contains(&old));
        let (is_safe, allowed) = match name {
            "max.message.bytes" => return Ok(()),
            _ if name.starts_with("compression.") => return Ok(()),
            "retention.ms" => (
                (is_new || is_raised) && new.is_some_and(|it| DEFAULT_RETENTION_MS.contains(&it)),
                "only a retention.ms of 1 to 90 days, and no lower one than the topic has",
            ),
            "min.insync.replicas" => (
                is_raised || (is_new && new >= Some(2)),
                "only a min.insync.replicas from 2, and no lower one than the topic has",
            ),
            "unclean.leader.election.enable" => (
                wanted == Some("false"),
                "only unclean.leader.election.enable=false",
            ),
            "cleanup.policy" => (
                is_new && wanted == Some("delete"),
                "only cleanup.policy=delete, for a new topic",
            ),
            _ => (false, "no change of this setting"),
        };
        if is_safe {
            return Ok(());
        }
        self.check_listed(name, allowed)
    }

    /// `allowed` says what is allowed without the entry.
    fn check_listed(&self, name: &str, allowed: &str) -> Result<(), OutOfBounds> {
        if self.configs.iter().any(|pattern| pattern.matches(name)) {
            return Ok(());
        }
        Err(OutOfBounds {
            key: "topic_configs",
            detail: format!(
                "Your roles do not list \"{name:.100}\" in topic_configs, so they allow {allowed}. An operator can add it to a role."
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::PreviousValue::{Inherited, NewTopic, Own, Unknown};
    use super::*;
    use crate::Caller;

    const DAY: &str = "86400000";
    const WEEK: &str = "604800000";

    fn bounds(role: &str) -> TopicBounds {
        let caller = Caller::for_tests("shop", role);
        caller.identity().unwrap().rights().topic_bounds()
    }

    #[test]
    fn the_default_allows_only_what_keeps_records_safe() {
        let default = bounds("manage_topics = ['*']");
        let safe = [
            ("retention.ms", NewTopic, Some(DAY)),
            ("retention.ms", Own(DAY), Some(WEEK)),
            ("retention.ms", Own("-1"), Some("-1")),
            ("retention.ms", Inherited(WEEK), None),
            ("min.insync.replicas", NewTopic, Some("2")),
            ("min.insync.replicas", Inherited("1"), Some("2")),
            ("unclean.leader.election.enable", Unknown, Some("false")),
            ("cleanup.policy", NewTopic, Some("delete")),
            ("compression.type", Own("lz4"), None),
        ];
        for (name, previous, wanted) in safe {
            let checked = default.check_config(name, previous, wanted);
            assert_eq!(checked, Ok(()), "{name}: {previous:?} to {wanted:?}");
        }
        let risky = [
            ("retention.ms", NewTopic, Some("1000")),
            ("retention.ms", NewTopic, Some("-1")),
            ("retention.ms", Own(DAY), Some("9223372036854775807")),
            ("retention.ms", Inherited(WEEK), Some(DAY)),
            ("retention.ms", Own("-1"), Some(WEEK)),
            ("retention.ms", Own(WEEK), None),
            ("retention.ms", Unknown, Some(WEEK)),
            ("retention.bytes", NewTopic, Some("1024")),
            ("min.insync.replicas", NewTopic, Some("1")),
            ("min.insync.replicas", Own("3"), Some("2")),
            ("unclean.leader.election.enable", NewTopic, Some("true")),
            ("unclean.leader.election.enable", Own("false"), None),
            ("cleanup.policy", NewTopic, Some("compact")),
            ("cleanup.policy", Own("compact"), Some("delete")),
        ];
        for (name, previous, wanted) in risky {
            let change = format!("{name}: {previous:?} to {wanted:?}");
            let refused = default.check_config(name, previous, wanted);
            assert!(refused.is_err(), "the default must refuse {change}");
            let listing = bounds(&format!("topic_configs = ['{name}']"));
            assert_eq!(
                listing.check_config(name, previous, wanted),
                Ok(()),
                "{change}"
            );
        }
    }

    #[test]
    fn a_role_bounds_partitions_and_replicas() {
        let default = bounds("");
        assert_eq!(default.check_partitions(100), Ok(()));
        assert_eq!(
            default.check_partitions(101).unwrap_err().key,
            "max_partitions"
        );
        assert!(bounds("max_partitions = 4").check_partitions(5).is_err());
        assert_eq!(bounds("max_partitions = 300").check_partitions(300), Ok(()));

        assert_eq!(default.check_replicas(1, 1), Ok(()));
        assert_eq!(default.check_replicas(3, 9), Ok(()));
        assert_eq!(
            default.check_replicas(2, 3).unwrap_err().key,
            "topic_configs"
        );
        assert_eq!(bounds("topic_configs = ['*']").check_replicas(1, 3), Ok(()));
    }
}
