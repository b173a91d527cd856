//! Finds the principal that an alert about a group names.

use std::collections::HashMap;

use sluice_api_types::admin::{Alert, Event};
use sluice_types::{GroupId, PrincipalName};

use crate::Monitor;

impl Monitor {
    /// Names the principal in alerts that are about whole groups.
    pub(crate) fn with_principals(&self, mut alerts: Vec<Alert>) -> Vec<Alert> {
        let principals = self.group_principals();
        for alert in &mut alerts {
            if let Some(group) = &alert.group_id {
                alert.principal = principals.get(group).cloned();
            }
        }
        alerts
    }

    /// Returns the principal of each group that has had a session with one. Of several that have
    /// sessions, it is the first by name, so that it does not change while their sessions come and go.
    /// In a group without such sessions, it is the principal whose session has ended last.
    fn group_principals(&self) -> HashMap<GroupId, PrincipalName> {
        let mut principals = HashMap::<GroupId, PrincipalName>::new();
        for session in self.registry().list(None, None, usize::MAX) {
            let Some(principal) = &session.spec.principal else {
                continue;
            };
            let name = &principal.name;
            let group = session.spec.group_id.clone();
            if principals.get(&group).is_none_or(|first| name < first) {
                principals.insert(group, name.clone());
            }
        }
        let (ends, _) = self.events().select(0, Event::is_end);
        // A session whose subscribe request has failed has no reading.
        for end in ends.iter().rev().filter(|end| end.reading.is_some()) {
            if let (Some(group), Some(name)) = (&end.group_id, &end.principal) {
                let entry = principals.entry(group.clone());
                entry.or_insert_with(|| name.clone());
            }
        }
        principals
    }
}
