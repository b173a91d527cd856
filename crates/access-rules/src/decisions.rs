//! Records what the access rules have decided about a request.

use std::sync::Arc;

use parking_lot::Mutex;
use sluice_types::Right;

use crate::RequiredRights;

/// The subject of an access decision, as a label of metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionSubject {
    Credential,
    /// The right to read topics.
    Read,
    /// The right to write to topics.
    Write,
    /// The right to use a group, or to use, view or manage a queue.
    Group,
    /// The right to use the admin port.
    Admin,
    /// Whether a session belongs to the principal.
    Session,
}

impl DecisionSubject {
    /// Everything that access control can check for a request.
    pub const ALL: [Self; 6] = [
        Self::Credential,
        Self::Read,
        Self::Write,
        Self::Group,
        Self::Admin,
        Self::Session,
    ];

    /// Returns the name of the subject, as the label of the metrics has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Credential => "credential",
            Self::Read => "read",
            Self::Write => "write",
            Self::Group => "group",
            Self::Admin => "admin",
            Self::Session => "session",
        }
    }
}

/// The decisions of the access rules about one request. Its rights may be checked several times,
/// but count once. A refusal stays.
#[derive(Debug, Default)]
pub struct Decisions {
    /// By subject. `None` if the request did not need it.
    allowed: [Option<bool>; DecisionSubject::ALL.len()],
    missing: Vec<Right>,
    exceeded: Vec<&'static str>,
}

impl Decisions {
    /// Creates the decisions about a request that begin with its credential.
    pub(crate) fn about_credential(is_valid: bool) -> Arc<Mutex<Self>> {
        let mut decisions = Self::default();
        decisions.add(DecisionSubject::Credential, is_valid);
        Arc::new(Mutex::new(decisions))
    }

    /// Adds an access decision about the request.
    pub fn add(&mut self, subject: DecisionSubject, is_allowed: bool) {
        let decided = &mut self.allowed[subject as usize];
        *decided = Some(is_allowed && decided.unwrap_or(true));
    }

    /// Adds the decision about the rights that a request needs.
    pub(crate) fn add_rights(&mut self, required: &RequiredRights<'_>, missing: &[Right]) {
        use DecisionSubject::{Admin, Group, Read, Write};
        let needed = [
            (
                Read,
                !required.read.is_empty() || required.view_schema.is_some(),
            ),
            (
                Write,
                !required.write.is_empty() || required.manage_topic.is_some(),
            ),
            (Group, required.group_or_queue().is_some()),
            (Admin, required.admin.is_some()),
        ];
        for (subject, _) in needed.into_iter().filter(|(_, is_needed)| *is_needed) {
            self.add(subject, true);
        }
        for right in missing {
            let subject = match right {
                Right::Read(_) | Right::ViewSchema(_) => Read,
                Right::Write(_) | Right::RegisterSchema(_) | Right::ManageTopic(_) => Write,
                Right::Group(_)
                | Right::ViewQueue(_)
                | Right::ManageQueue(_)
                | Right::PushQueue(_) => Group,
                Right::Admin(_) => Admin,
            };
            self.add(subject, false);
            if !self.missing.contains(right) {
                self.missing.push(right.clone());
            }
        }
    }

    /// Adds a limit that the request exceeds, by its name in the access file.
    pub(crate) fn add_exceeded(&mut self, limit: &'static str) {
        if !self.exceeded.contains(&limit) {
            self.exceeded.push(limit);
        }
    }

    /// Returns each decision about a right, and whether it allowed the request.
    pub fn iter(&self) -> impl Iterator<Item = (DecisionSubject, bool)> {
        let decided = DecisionSubject::ALL.into_iter().zip(self.allowed);
        decided.filter_map(|(subject, is_allowed)| Some((subject, is_allowed?)))
    }

    /// Returns whether the rules allow the request.
    pub fn allow_all(&self) -> bool {
        self.exceeded.is_empty() && self.iter().all(|(_, is_allowed)| is_allowed)
    }

    /// Returns the rights that the request needs and its principal lacks.
    pub fn missing(&self) -> &[Right] {
        &self.missing
    }

    /// Returns the limits that the request exceeds, by their names in the access file.
    pub fn exceeded(&self) -> &[&'static str] {
        &self.exceeded
    }

    /// Returns the rights that are missing, and the limits that the request exceeds.
    pub fn into_parts(self) -> (Vec<Right>, Vec<&'static str>) {
        (self.missing, self.exceeded)
    }

    /// Returns all that the request lacks (rights, credential, session ownership), for the log.
    pub fn missing_text(&self) -> String {
        let others = [
            (DecisionSubject::Credential, "a valid credential"),
            (DecisionSubject::Session, "ownership of the session"),
        ];
        let others = others
            .into_iter()
            .filter(|(subject, _)| self.allowed[*subject as usize] == Some(false))
            .map(|(_, text)| text.to_owned());
        let rights = self.missing.iter().map(ToString::to_string);
        let limits = self.exceeded.iter();
        let limits = limits.map(|limit| format!("a higher limit of {limit}"));
        let all = rights.chain(others).chain(limits);
        all.collect::<Vec<String>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_everything_that_is_missing() {
        let decisions = Decisions::about_credential(false);
        let mut decisions = decisions.lock();
        let orders = Right::Read("orders".parse().unwrap());
        decisions.add_rights(&RequiredRights::default(), &[orders]);
        decisions.add_exceeded("requests");
        assert_eq!(
            decisions.missing_text(),
            "read topic orders, a valid credential, a higher limit of requests"
        );
    }

    #[test]
    fn a_refusal_stays_and_counts_once() {
        let topic = "orders".parse().unwrap();
        let required = RequiredRights {
            read: vec![&topic],
            ..RequiredRights::default()
        };
        let mut decisions = Decisions::default();
        decisions.add(DecisionSubject::Credential, true);
        assert!(decisions.allow_all());
        let missing = [Right::Read(topic.clone())];
        for _ in 0..2 {
            decisions.add_rights(&required, &missing);
        }
        decisions.add_rights(&required, &[]);
        assert!(!decisions.allow_all());
        assert_eq!(decisions.missing(), missing);
        let decided: Vec<_> = decisions.iter().collect();
        let expected = [
            (DecisionSubject::Credential, true),
            (DecisionSubject::Read, false),
        ];
        assert_eq!(decided, expected);
    }
}
