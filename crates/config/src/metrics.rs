//! Defines `[metrics]`: the labels of the metrics, and how often queues are checked.

use std::time::Duration;

use crate::section::section;
use crate::value::{duration, number};

section! {
    ["metrics"]
    pub struct MetricsSettings {
        /// How many consumer groups, and how many queues, have their own time series. The rest are
        /// counted as `other`.
        pub max_groups: usize = number(0..=100_000).default(200),
        /// How many principals have their own time series on a node. The heaviest get them, and the rest
        /// are counted as `other`.
        pub max_principals: usize = number(0..=5_000).default(200),
        /// The same for the topics that clients write to.
        pub max_topics: usize = number(0..=5_000).default(200),
        /// How often the cluster asks Kafka for the lag of groups and the depth of queues.
        pub lag_interval: Duration = duration("1s"..="10min").default("30s"),
    }
}
