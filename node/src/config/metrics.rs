//! Defines `[metrics]`: the labels of the metrics.

use super::definition::{KeyDefault, KeyDefinition, SectionDefinition};
use super::section::SectionParser;
use super::value::number_within;

/// Defines the keys of the configuration section `[metrics]`.
pub(super) const METRICS: SectionDefinition = SectionDefinition {
    name: "metrics",
    description: "",
    keys: &[&MAX_GROUPS],
};

const MAX_GROUPS: KeyDefinition = KeyDefinition {
    name: "max_groups",
    default: KeyDefault::Literal("200"),
    allowed: "a number from 0 to 100000",
    description: "The maximum number of consumer groups that have their own time series, and the \
            same for queues. Further ones are counted together as `other`. A larger value creates \
            more time series.",
};

/// Holds the settings of the metrics.
#[derive(Clone, Debug)]
pub struct MetricsSettings {
    /// The maximum number of consumer groups that have their own time series, and the same for
    /// queues. Further ones are counted together as `other`.
    pub max_groups: usize,
}

impl MetricsSettings {
    /// Parses the section `[metrics]`.
    pub(super) fn parse(mut section: SectionParser<'_>) -> Self {
        let max_groups =
            section.get_or_default(&MAX_GROUPS, |value| number_within(value, 0..=100_000));
        section.reject_unknown_keys();
        Self { max_groups }
    }
}
