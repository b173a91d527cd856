//! Decides whether a principal has the rights that a request needs.

use std::sync::Arc;

use sluice_types::{
    AdminRight, Filter, GroupAcl, GroupId, KafkaUserName, Principal, QueueName, ReadFilter, Right,
    TopicName,
};

use crate::filter_rule::FilterRule;
use crate::pattern_list::PatternList;
use crate::role_limit::RoleLimit;
use crate::template::{Placeholder, Template};
use crate::value_rule::ValueRule;
use crate::{DeadLetterSources, Pattern, Rate, TokenClaimPath, TopicBounds};

/// The topics, the group and the admin right that a request needs. The default needs no right.
#[derive(Clone, Debug, Default)]
pub struct RequiredRights<'a> {
    pub read: Vec<&'a TopicName>,
    /// The filter that the request applies to every record that it returns. Without one, it needs
    /// the right to read all records of its topics.
    pub filter: Option<&'a ReadFilter>,
    /// The topics to which records are written.
    pub write: Vec<&'a TopicName>,
    /// The group in which records are consumed.
    pub group: Option<&'a GroupId>,
    /// The ACL that a Kafka login needs on the [group or queue](Self::group_or_queue).
    pub group_acl: GroupAcl,
    pub view_queue: Option<&'a QueueName>,
    /// The queue that is created, changed or deleted.
    pub manage_queue: Option<&'a QueueName>,
    /// The queue whose messages are sent to a URL.
    pub push_queue: Option<&'a QueueName>,
    /// The subject whose schemas are looked up.
    pub view_schema: Option<&'a str>,
    /// The subjects under which schemas are registered.
    pub register_schemas: Vec<&'a str>,
    /// The topic that is created, changed or deleted.
    pub manage_topic: Option<&'a TopicName>,
    pub admin: Option<AdminRight>,
}

impl<'a> RequiredRights<'a> {
    /// Returns what is needed to read these topics through this filter.
    pub fn reading(
        topics: impl IntoIterator<Item = &'a TopicName>,
        filter: &'a ReadFilter,
    ) -> Self {
        Self {
            read: topics.into_iter().collect(),
            filter: Some(filter),
            ..Self::default()
        }
    }

    /// Returns what is needed to see the schemas of a subject.
    pub fn viewing_schemas(subject: &'a str) -> Self {
        Self {
            view_schema: Some(subject),
            ..Self::default()
        }
    }

    /// Returns the group or the queue that the request is about.
    pub fn group_or_queue(&self) -> Option<&GroupId> {
        let queue = self.view_queue.or(self.manage_queue);
        self.group.or(queue.map(QueueName::group))
    }

    /// Returns whether it names something that Kafka has ACLs for. The pattern lists every field, so
    /// that a new one does not compile until somebody has decided about it.
    pub(crate) fn has_kafka_resource(&self) -> bool {
        let Self {
            read,
            write,
            group,
            view_queue,
            manage_queue,
            push_queue,
            manage_topic,
            filter: _,
            group_acl: _,
            view_schema: _,
            register_schemas: _,
            admin: _,
        } = self;
        let has_topic = !read.is_empty() || !write.is_empty() || manage_topic.is_some();
        let has_queue = view_queue.is_some() || manage_queue.is_some() || push_queue.is_some();
        has_topic || has_queue || group.is_some()
    }
}

impl<'a> FromIterator<&'a Right> for RequiredRights<'a> {
    /// Returns what a request needs for which exactly these rights are required. It can use only
    /// one group.
    fn from_iter<I: IntoIterator<Item = &'a Right>>(rights: I) -> Self {
        let mut required = Self::default();
        for right in rights {
            match right {
                Right::Read(topic) => required.read.push(topic),
                Right::Write(topic) => required.write.push(topic),
                Right::Group(group) => required.group = Some(group),
                Right::Admin(admin) => required.admin = Some(*admin),
                Right::ViewQueue(queue) => required.view_queue = Some(queue),
                Right::ManageQueue(queue) => required.manage_queue = Some(queue),
                Right::PushQueue(queue) => required.push_queue = Some(queue),
                Right::ViewSchema(subject) => required.view_schema = Some(subject),
                Right::RegisterSchema(subject) => required.register_schemas.push(subject),
                Right::ManageTopic(topic) => required.manage_topic = Some(topic),
            }
        }
        required
    }
}

/// The rights of one role for topics, groups and the admin port, and its limits.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoleRights {
    /// The topics that can be read, unless they are denied.
    pub read: PatternList,
    pub(crate) read_where: Vec<FilterRule>,
    /// The topics to which records can be written, unless they are denied.
    pub write: PatternList,
    /// The groups that can be used.
    pub groups: PatternList,
    /// The queues that can be described, besides those that can be managed.
    pub view_queues: PatternList,
    /// The queues that can be created, changed and deleted.
    pub manage_queues: PatternList,
    /// The queues whose messages can be sent to a URL.
    pub push_queues: PatternList,
    /// The subjects whose schemas can be looked up, besides those that can be registered.
    pub view_schemas: PatternList,
    /// The subjects under which schemas can be registered.
    pub register_schemas: PatternList,
    /// The topics that can be created, changed and deleted, unless they are denied.
    pub manage_topics: PatternList,
    /// The most partitions that such a topic can be given.
    pub(crate) max_partitions: Option<u32>,
    /// The settings of such a topic that can be given any value.
    pub(crate) topic_configs: Vec<Pattern>,
    /// Topics that are neither read nor written, whatever the other lists say.
    pub deny: PatternList,
    pub(crate) admin: Option<AdminRight>,
    /// The maximum number of sessions in the whole cluster.
    pub(crate) sessions: Option<RoleLimit<u32>>,
    pub(crate) requests: Option<RoleLimit<Rate>>,
    pub(crate) produce: Option<RoleLimit<Rate>>,
    pub(crate) kafka_user: Option<KafkaUserName>,
    /// Whether each principal with this role gets Kafka clients that no other principal uses.
    pub(crate) has_own_kafka_clients: bool,
}

impl RoleRights {
    /// Returns the entries with a placeholder in all lists but `deny`.
    pub(crate) fn allowing_templates(&self) -> impl Iterator<Item = &Template> {
        let lists = [
            &self.read,
            &self.write,
            &self.groups,
            &self.view_queues,
            &self.manage_queues,
            &self.push_queues,
            &self.view_schemas,
            &self.register_schemas,
            &self.manage_topics,
        ];
        let filtered = self.read_where.iter().map(|rule| &rule.topics);
        let lists = lists.into_iter().chain(filtered);
        lists.flat_map(PatternList::templates)
    }

    /// Returns the entries with a placeholder in all lists.
    fn templates(&self) -> impl Iterator<Item = &Template> {
        self.allowing_templates().chain(self.deny.templates())
    }

    /// Returns the claims that the lists and filters use.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &TokenClaimPath> {
        let of_filters = self.read_where.iter().flat_map(FilterRule::templates);
        let templates = self.templates().chain(of_filters);
        templates.filter_map(Template::claim)
    }

    /// Returns whether an entry allows something by the name of the principal.
    pub(crate) fn allows_by_name(&self) -> bool {
        self.allowing_templates()
            .any(|it| it.placeholder == Some(Placeholder::Name))
    }

    /// Returns the role with the placeholders of its lists filled in for a principal.
    pub(crate) fn filled_in(
        self: &Arc<Self>,
        principal: &Principal,
        values: &ValueRule,
    ) -> Arc<Self> {
        if self.templates().next().is_none() {
            return Arc::clone(self);
        }
        let allowed = |list: &PatternList| list.filled_in(|entry| entry.allowed(principal, values));
        let read_where = self.read_where.iter().map(|rule| FilterRule {
            topics: allowed(&rule.topics),
            fields: rule.fields.clone(),
        });
        Arc::new(Self {
            read: allowed(&self.read),
            read_where: read_where.collect(),
            write: allowed(&self.write),
            groups: allowed(&self.groups),
            view_queues: allowed(&self.view_queues),
            manage_queues: allowed(&self.manage_queues),
            push_queues: allowed(&self.push_queues),
            view_schemas: allowed(&self.view_schemas),
            register_schemas: allowed(&self.register_schemas),
            manage_topics: allowed(&self.manage_topics),
            topic_configs: self.topic_configs.clone(),
            deny: self.deny.filled_in(|entry| entry.denied(principal)),
            kafka_user: self.kafka_user.clone(),
            ..**self
        })
    }
}

/// A function that selects one list of a role.
pub type RoleList = fn(&RoleRights) -> &PatternList;

/// The combined rights of all roles of a principal. A principal without a role has no rights.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rights {
    /// The roles, with their lists filled in for the principal.
    roles: Vec<Arc<RoleRights>>,
    /// The `read_where` of all roles, filled in for the principal.
    filters: Vec<(PatternList, Filter)>,
    /// `None` if no role denies a topic.
    dead_letters: Option<Arc<DeadLetterSources>>,
}

impl Rights {
    /// Combines roles, and fills in their placeholders for a principal.
    pub(crate) fn new<'a>(
        roles: impl IntoIterator<Item = &'a Arc<RoleRights>>,
        principal: &Principal,
        values: &ValueRule,
        dead_letters: &Arc<DeadLetterSources>,
    ) -> Self {
        let roles = Vec::from_iter(
            roles
                .into_iter()
                .map(|role| role.filled_in(principal, values)),
        );
        let rules = roles.iter().flat_map(|role| &role.read_where);
        let filters =
            rules.filter_map(|rule| Some((rule.topics.clone(), rule.fill_in(principal)?)));
        let filters = filters.collect();
        let has_denial = roles.iter().any(|role| role.deny.iter().next().is_some());
        Self {
            roles,
            filters,
            dead_letters: has_denial.then(|| Arc::clone(dead_letters)),
        }
    }

    /// Returns the topics that can be read under a filter, unless they are denied.
    pub fn read_where(&self) -> impl Iterator<Item = (impl Iterator<Item = &Pattern>, &Filter)> {
        let filters = self.filters.iter();
        filters.map(|(topics, filter)| (topics.iter(), filter))
    }

    /// Returns the filters under which a topic can be read. A record must match one of them.
    pub fn filters(&self, topic: &TopicName) -> impl Iterator<Item = &Filter> {
        let filters = self.filters.iter();
        filters
            .filter(|(topics, _)| topics.grants_topic(topic))
            .filter(|_| !self.denies(topic) && !self.may_hold_denied_records(topic))
            .map(|(_, filter)| filter)
    }

    /// Returns whether `applied` selects only records of the topic that can be read.
    fn can_read_under(&self, topic: &TopicName, applied: Option<&ReadFilter>) -> bool {
        let is_allowed = |filter: &Filter| self.filters(topic).any(|own| filter.is_within(own));
        let applied = applied.and_then(|applied| applied.required.get(topic));
        self.can_read(topic) || applied.is_some_and(|filters| filters.iter().all(is_allowed))
    }

    /// Returns whether all records of a topic can be read.
    pub fn can_read(&self, topic: &TopicName) -> bool {
        self.allows_topic(|role| &role.read, topic) && !self.may_hold_denied_records(topic)
    }

    /// Returns whether records can be written to a topic.
    pub fn can_write(&self, topic: &TopicName) -> bool {
        self.allows_topic(|role| &role.write, topic)
    }

    /// Returns whether a topic can be created, changed and deleted.
    pub(crate) fn can_manage_topic(&self, topic: &TopicName) -> bool {
        self.allows_topic(|role| &role.manage_topics, topic)
    }

    /// Returns the bounds of all roles together. A role that sets none changes nothing.
    pub fn topic_bounds(&self) -> TopicBounds {
        let max_partitions = self.roles.iter().filter_map(|role| role.max_partitions);
        let configs = self.roles.iter().flat_map(|role| &role.topic_configs);
        TopicBounds::new(max_partitions.max(), configs.cloned().collect())
    }

    /// Returns whether a role has `max_partitions` or `topic_configs`.
    pub(crate) fn names_topic_bounds(&self) -> bool {
        let mut roles = self.roles.iter();
        roles.any(|role| role.max_partitions.is_some() || !role.topic_configs.is_empty())
    }

    /// Returns whether a group can be used.
    pub fn can_use_group(&self, group: &GroupId) -> bool {
        self.includes(|role| &role.groups, group.as_str())
    }

    fn can_view_queue(&self, queue: &QueueName) -> bool {
        self.includes(|role| &role.view_queues, queue.as_str()) || self.can_manage_queue(queue)
    }

    fn can_manage_queue(&self, queue: &QueueName) -> bool {
        self.includes(|role| &role.manage_queues, queue.as_str())
    }

    fn can_view_schemas(&self, subject: &str) -> bool {
        self.includes(|role| &role.view_schemas, subject) || self.can_register_schemas(subject)
    }

    fn can_register_schemas(&self, subject: &str) -> bool {
        self.includes(|role| &role.register_schemas, subject)
    }

    /// Returns the rights that a request needs and that are missing. If there are none, the request
    /// is allowed.
    pub fn missing(&self, required: &RequiredRights<'_>) -> Vec<Right> {
        let read = required.read.iter().copied();
        let write = required.write.iter().copied();
        let read = read.filter(|topic| !self.can_read_under(topic, required.filter));
        let write = write.filter(|topic| !self.can_write(topic));
        let viewed = required
            .view_queue
            .filter(|queue| !self.can_view_queue(queue));
        let managed = required
            .manage_queue
            .filter(|queue| !self.can_manage_queue(queue));
        let pushed = required
            .push_queue
            .filter(|it| !self.includes(|role| &role.push_queues, it.as_str()));
        let group = required.group.filter(|group| !self.can_use_group(group));
        let admin = required.admin.filter(|admin| self.admin() < Some(*admin));
        let subject = required.view_schema.filter(|it| !self.can_view_schemas(it));
        let subjects = required.register_schemas.iter();
        let subjects = subjects.filter(|it| !self.can_register_schemas(it));
        let topic = required.manage_topic;
        let topic = topic.filter(|it| !self.can_manage_topic(it));
        let read = read.cloned().map(Right::Read);
        let write = write.cloned().map(Right::Write);
        read.chain(write)
            .chain(group.cloned().map(Right::Group))
            .chain(viewed.cloned().map(Right::ViewQueue))
            .chain(managed.cloned().map(Right::ManageQueue))
            .chain(pushed.cloned().map(Right::PushQueue))
            .chain(subject.map(|it| Right::ViewSchema(it.to_owned())))
            .chain(subjects.map(|it| Right::RegisterSchema((*it).to_owned())))
            .chain(topic.cloned().map(Right::ManageTopic))
            .chain(admin.map(Right::Admin))
            .collect()
    }

    /// Returns the patterns that all roles together have in one of their lists.
    pub fn patterns(&self, list: RoleList) -> impl Iterator<Item = &Pattern> {
        self.roles.iter().flat_map(move |role| list(role).iter())
    }

    pub fn admin(&self) -> Option<AdminRight> {
        self.roles.iter().filter_map(|role| role.admin).max()
    }

    /// Returns the maximum number of sessions in the whole cluster.
    pub fn max_sessions(&self) -> Option<u32> {
        self.most_generous(|role| role.sessions)
    }

    /// Returns the maximum number of requests.
    pub fn request_rate(&self) -> Option<Rate> {
        self.most_generous(|role| role.requests)
    }

    /// Returns how many bytes per second the principal may produce.
    pub fn produce_rate(&self) -> Option<Rate> {
        self.most_generous(|role| role.produce)
    }

    /// Returns the Kafka user as which requests are sent to Kafka; `None` for the node's own. If
    /// roles have different ones, the one whose name comes first counts: the order of the roles in
    /// a token has no meaning.
    pub fn kafka_user(&self) -> Option<&KafkaUserName> {
        let users = self
            .roles
            .iter()
            .filter_map(|role| role.kafka_user.as_ref());
        users.min()
    }

    /// Returns whether the principal has Kafka clients of its own. One role with this option is
    /// enough.
    pub fn has_own_kafka_clients(&self) -> bool {
        self.roles.iter().any(|role| role.has_own_kafka_clients)
    }

    /// Returns whether a topic is in one of these lists, and no role denies it.
    fn allows_topic(&self, allowed: RoleList, topic: &TopicName) -> bool {
        self.roles
            .iter()
            .any(|role| allowed(role).grants_topic(topic))
            && !self.denies(topic)
    }

    fn denies(&self, topic: &TopicName) -> bool {
        self.includes(|role| &role.deny, topic.as_str())
    }

    /// Returns whether a topic may hold dead letters that are copies of denied records. If no queue
    /// copies such records any more, an entry without `*` overrides that: they may have expired.
    pub(crate) fn may_hold_denied_records(&self, topic: &TopicName) -> bool {
        let Some(dead_letters) = &self.dead_letters else {
            return false;
        };
        let is_exact = |it: &Pattern| matches!(it, Pattern::Exact(name) if name == topic.as_str());
        let is_denied = |source| self.denies(source);
        if self.patterns(|role| &role.read).any(is_exact) {
            return dead_letters.current_of(topic).into_iter().any(is_denied);
        }
        // The registry does not know the sources of every deleted queue.
        let is_orphaned =
            topic.as_str().ends_with(QueueName::DEAD_LETTER_SUFFIX) && !dead_letters.has(topic);
        is_orphaned || dead_letters.all_of(topic).into_iter().any(is_denied)
    }

    fn includes(&self, list: RoleList, name: &str) -> bool {
        self.roles.iter().any(|role| list(role).includes(name))
    }

    /// Returns the highest limit of the roles that set one.
    fn most_generous<T: Ord>(
        &self,
        limit: impl Fn(&RoleRights) -> Option<RoleLimit<T>>,
    ) -> Option<T> {
        match self.roles.iter().filter_map(|role| limit(role)).max()? {
            RoleLimit::AtMost(most) => Some(most),
            RoleLimit::Unlimited => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(texts: &[&str]) -> PatternList {
        let patterns = texts.iter().map(|text| text.parse().unwrap());
        PatternList::new(patterns.collect())
    }

    fn rights<const N: usize>(roles: [RoleRights; N]) -> Rights {
        let principal = Principal::named("billing".parse().unwrap());
        let values = ValueRule::default();
        Rights::new(&roles.map(Arc::new), &principal, &values, &Arc::default())
    }

    #[test]
    fn a_denial_of_one_role_wins_over_all_others() {
        let allowing = RoleRights {
            read: patterns(&["payments.*"]),
            ..RoleRights::default()
        };
        let denying = RoleRights {
            deny: patterns(&["payments.cards"]),
            ..RoleRights::default()
        };
        let [open, secret] = ["payments.eu", "payments.cards"].map(|name| name.parse().unwrap());
        let one = rights([allowing.clone()]);
        assert!(one.can_read(&open) && one.can_read(&secret));
        let both = rights([allowing, denying]);
        assert!(both.can_read(&open) && !both.can_read(&secret));
    }

    #[test]
    fn the_highest_limit_counts_and_a_role_without_one_changes_nothing() {
        let limits = |other: &str| {
            let file = format!(
                "[principal.p]\nroles = ['team', 'other']\n[role.other]\n{other}\n\
                 [role.team]\nsessions = 5\nrequests = '50/s'\nproduce = '500/s'"
            );
            let rules = crate::Rules::parse(&file).unwrap();
            let identity = rules.identify_name("p".parse().unwrap());
            let rights = identity.rights();
            [
                rights.max_sessions().map(u64::from),
                rights.request_rate().map(Rate::per_second),
                rights.produce_rate().map(Rate::per_second),
            ]
        };
        assert_eq!(limits("read = ['shared']"), [5, 50, 500].map(Some));
        let others = "sessions = 9\nrequests = '1/s'";
        assert_eq!(limits(others), [9, 50, 500].map(Some));
        let lifting = "sessions = 'unlimited'\nproduce = 'unlimited'";
        assert_eq!(limits(lifting), [None, Some(50), None]);
        assert_eq!(Rights::default().max_sessions(), None);
    }

    #[test]
    fn every_missing_right_is_named() {
        let rights = rights([RoleRights {
            admin: Some(AdminRight::Read),
            ..RoleRights::default()
        }]);
        let topic = "orders".parse().unwrap();
        let group = "billing".parse().unwrap();
        let missing = rights.missing(&RequiredRights {
            read: vec![&topic],
            write: vec![&topic],
            group: Some(&group),
            admin: Some(AdminRight::Write),
            ..RequiredRights::default()
        });
        assert_eq!(
            missing,
            [
                Right::Read(topic.clone()),
                Right::Write(topic.clone()),
                Right::Group(group),
                Right::Admin(AdminRight::Write),
            ]
        );
        let reads_metrics = RequiredRights {
            admin: Some(AdminRight::Metrics),
            ..RequiredRights::default()
        };
        assert!(rights.missing(&reads_metrics).is_empty());
    }
}
