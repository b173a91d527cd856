//! Holds what the registry knows of groups by their id. Snapshots have one entry for each group.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sluice_types::{GroupId, Since, Timestamp};

use super::remembered_groups::{RememberedGroup, RememberedGroups};
use super::response_limits::{ResponseLimit, ResponseLimits};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredGroups", into = "StoredGroups")]
pub(super) struct Groups {
    pub(super) response_limits: ResponseLimits,
    pub(super) remembered: RememberedGroups,
}

type StoredGroups = BTreeMap<GroupId, StoredGroup>;

#[derive(Serialize, Deserialize)]
struct StoredGroup {
    /// 0 if the group has no limit on its responses. In version 1, every entry has one.
    max_records: u32,
    limit_set_at: Timestamp,
    #[serde(default, with = "Since::<2>")]
    remembered: Option<RememberedGroup>,
}

impl From<Groups> for StoredGroups {
    fn from(groups: Groups) -> Self {
        let mut stored = Self::new();
        for (id, limit) in groups.response_limits.0 {
            let group = StoredGroup {
                max_records: limit.max_records.get(),
                limit_set_at: limit.set_at,
                remembered: None,
            };
            stored.insert(id, group);
        }
        for (id, remembered) in groups.remembered.0 {
            let without_limit = StoredGroup {
                max_records: 0,
                limit_set_at: Timestamp::from_millis(0),
                remembered: None,
            };
            stored.entry(id).or_insert(without_limit).remembered = Some(remembered);
        }
        stored
    }
}

impl From<StoredGroups> for Groups {
    fn from(stored: StoredGroups) -> Self {
        let mut groups = Self::default();
        for (id, group) in stored {
            if let Some(max_records) = NonZeroU32::new(group.max_records) {
                let limit = ResponseLimit {
                    max_records,
                    set_at: group.limit_set_at,
                };
                groups.response_limits.0.insert(id.clone(), limit);
            }
            if let Some(remembered) = group.remembered {
                groups.remembered.0.insert(id, remembered);
            }
        }
        groups
    }
}
