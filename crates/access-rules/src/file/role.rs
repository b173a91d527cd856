//! Reads a role, which grants rights to topics and groups: `[role.billing]`.

use sluice_types::{AdminRight, FilterField};
use toml::Value;

use super::reader::TableReader;
use crate::filter_rule::FilterRule;
use crate::pattern_list::PatternList;
use crate::rights::RoleRights;
use crate::role_limit::{RoleLimit, UNLIMITED};
use crate::template::Template;

/// Reads a role's limits and its rights, such as the topics that it may read.
pub(super) fn parse(mut role: TableReader<'_>) -> RoleRights {
    let rights = RoleRights {
        read: patterns(&mut role, "read"),
        read_where: role
            .tables("read_where")
            .into_iter()
            .map(filter_rule)
            .collect(),
        write: patterns(&mut role, "write"),
        groups: patterns(&mut role, "groups"),
        view_queues: patterns(&mut role, "view_queues"),
        manage_queues: patterns(&mut role, "manage_queues"),
        push_queues: patterns(&mut role, "push_queues"),
        view_schemas: patterns(&mut role, "view_schemas"),
        register_schemas: patterns(&mut role, "register_schemas"),
        manage_topics: patterns(&mut role, "manage_topics"),
        max_partitions: role.value("max_partitions", "a number from 1", positive),
        topic_configs: role.list("topic_configs"),
        deny: patterns(&mut role, "deny"),
        admin: role.value("admin", "\"metrics\", \"read\" or \"write\"", |value| {
            AdminRight::from_name(value.as_str()?)
        }),
        sessions: count_limit(&mut role, "sessions"),
        requests: role.text("requests"),
        produce: role.text("produce"),
        kafka_user: role.text("kafka"),
        has_own_kafka_clients: role
            .value("own_kafka_clients", "true or false", Value::as_bool)
            .unwrap_or_default(),
    };
    role.finish();
    rights
}

/// Reads one `[[role.NAME.read_where]]`.
fn filter_rule(mut rule: TableReader<'_>) -> FilterRule {
    if !rule.has("topics") {
        rule.report(
            "topics",
            "is missing, for example topics = [\"notifications\"]",
        );
    }
    let topics = patterns(&mut rule, "topics");
    let mut fields = Vec::new();
    if let Some(keys) = rule.texts("key") {
        fields.push((FilterField::Key, keys));
    }
    if let Some(prefixes) = rule.texts::<Template>("key_prefix") {
        if prefixes.iter().any(Template::ends_with_placeholder) {
            let message = "must have a separator after its placeholder, such as \"{claim.sub}:\". \
                Otherwise the user al could read the records of alice";
            rule.report("key_prefix", message);
        }
        fields.push((FilterField::KeyPrefix, prefixes));
    }
    let headers = rule.texts_by_name("header").into_iter();
    fields.extend(headers.map(|(name, texts)| (FilterField::Header(name), texts)));
    let values = rule.texts_by_name("value").into_iter();
    fields.extend(values.map(|(pointer, texts)| (FilterField::Value(pointer), texts)));
    if fields.is_empty() {
        rule.report_table("needs a key, key_prefix, header or value, such as key = \"{name}\"");
    }
    rule.finish();
    FilterRule { topics, fields }
}

fn patterns(role: &mut TableReader<'_>, key: &'static str) -> PatternList {
    PatternList::new(role.list(key))
}

fn count_limit(role: &mut TableReader<'_>, key: &'static str) -> Option<RoleLimit<u32>> {
    role.value(
        key,
        "a number from 1, or \"unlimited\"",
        |value| match value.as_str() {
            Some(UNLIMITED) => Some(RoleLimit::Unlimited),
            _ => positive(value).map(RoleLimit::AtMost),
        },
    )
}

fn positive(value: &Value) -> Option<u32> {
    let number = u32::try_from(value.as_integer()?).ok()?;
    (number > 0).then_some(number)
}
