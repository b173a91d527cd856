//! Reads a role, which grants rights to topics and groups: `[role.billing]`.

use sluice_types::AdminRight;
use toml::Value;

use super::reader::TableReader;
use crate::Pattern;
use crate::pattern_list::PatternList;
use crate::rights::RoleRights;

/// Reads a role's limits and its rights, such as the topics that it may read.
pub(super) fn parse(mut role: TableReader<'_>) -> RoleRights {
    let rights = RoleRights {
        read: patterns(&mut role, "read"),
        write: patterns(&mut role, "write"),
        groups: patterns(&mut role, "groups"),
        view_queues: patterns(&mut role, "view_queues"),
        manage_queues: patterns(&mut role, "manage_queues"),
        view_schemas: patterns(&mut role, "view_schemas"),
        register_schemas: patterns(&mut role, "register_schemas"),
        deny: patterns(&mut role, "deny"),
        admin: role.value("admin", "\"metrics\", \"read\" or \"write\"", |value| {
            AdminRight::from_name(value.as_str()?)
        }),
        sessions: role.value("sessions", "a number from 1", positive),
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

fn patterns(role: &mut TableReader<'_>, key: &'static str) -> PatternList {
    role.list::<Pattern>(key).into()
}

fn positive(value: &Value) -> Option<u32> {
    let number = u32::try_from(value.as_integer()?).ok()?;
    (number > 0).then_some(number)
}
