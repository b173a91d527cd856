//! Says what the rules refuse a caller. They allow a Kafka login everything, so what they do not refuse
//! can still be hidden by Kafka's ACLs.

use sluice_types::TopicName;

use crate::{Caller, RequiredRights, Rights};

/// The rules for one caller. Unlike [`Caller::check`], these methods report nothing.
#[derive(Clone, Copy, Debug)]
pub struct RulesOnly<'a>(pub(crate) &'a Caller);

impl RulesOnly<'_> {
    /// Returns whether they refuse one of these rights.
    pub fn refuse(self, required: &RequiredRights<'_>) -> bool {
        self.refuse_unless(|rights| rights.missing(required).is_empty())
    }

    /// Returns whether they refuse reading a topic without a filter.
    pub fn refuse_reading(self, topic: &TopicName) -> bool {
        self.refuse_unless(|rights| rights.can_read(topic))
    }

    pub fn refuse_writing(self, topic: &TopicName) -> bool {
        self.refuse_unless(|rights| rights.can_write(topic))
    }

    /// Returns whether they hide every record of a topic.
    pub fn hide_records(self, topic: &TopicName) -> bool {
        self.refuse_reading(topic)
            && self.refuse_unless(|rights| rights.filters(topic).next().is_some())
    }

    /// Returns whether they hide a topic, because the caller may not read, write or manage it.
    pub fn hide_topic(self, topic: &TopicName) -> bool {
        self.hide_records(topic)
            && self.refuse_writing(topic)
            && self.refuse_unless(|rights| rights.can_manage_topic(topic))
    }

    fn refuse_unless(self, allows: impl FnOnce(&Rights) -> bool) -> bool {
        !self.0.is_allowed(|identity| allows(identity.rights()))
    }
}
