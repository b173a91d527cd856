//! Explains why the access rules give a principal a right or refuse it.

use std::fmt;

use sluice_types::{Principal, PrincipalName, Right, RoleName};
use toml::Value;
use toml::de::{DeTable, DeValue};

use crate::{RoleList, Rules};

/// The reason why a principal has a right or lacks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Explanation {
    /// This entry of a role grants the right.
    Allowed(RoleEntry),
    /// This entry of a role denies the right, whatever the other roles say.
    Denied(RoleEntry),
    /// This role allows to read only the records that match its filter.
    Filtered(RoleName),
    /// This entry grants the right, but the topic is named like dead letters, and a role has a `deny`.
    /// So it depends on the queues.
    DeadLetters(RoleEntry),
    /// The principal is a Kafka login whose roles leave this to Kafka's ACLs.
    LeftToAcls,
    /// No role grants the right.
    NotAllowed,
}

/// One value of a role that allows or denies a request: `[role.billing] read = "orders"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleEntry {
    pub role: RoleName,
    /// The key of the role, such as `read`.
    pub key: &'static str,
    pub value: String,
}

impl Rules {
    /// Explains whether a principal has a right. The decision is that of
    /// [`Rights::missing`](crate::Rights::missing).
    pub fn explain(&self, principal: &Principal, right: &Right) -> Explanation {
        let roles = self.roles_of(principal);
        let roles = Vec::from_iter(
            roles.map(|(name, role)| (name, role.filled_in(principal, &self.value_rule))),
        );
        // The first role with an entry under this key that includes the name.
        let find = |key, patterns: RoleList, name: &str| {
            roles.iter().find_map(|(role, rights)| {
                let including = patterns(rights).find_entry(|pattern| match key {
                    "read" | "write" | "manage_topics" => pattern.grants_topic(name),
                    _ => pattern.matches(name),
                })?;
                Some(RoleEntry::new(role, key, including))
            })
        };
        let denial = |topic| find("deny", |rights| &rights.deny, topic);
        let managing = |queue| find("manage_queues", |rights| &rights.manage_queues, queue);
        let registering = |subject| find("register_schemas", |it| &it.register_schemas, subject);
        let (denied, allowed) = match right {
            Right::Read(topic) => {
                let topic = topic.as_str();
                (denial(topic), find("read", |rights| &rights.read, topic))
            }
            Right::Write(topic) => {
                let topic = topic.as_str();
                (denial(topic), find("write", |rights| &rights.write, topic))
            }
            Right::Group(group) => {
                let group = group.as_str();
                (None, find("groups", |rights| &rights.groups, group))
            }
            Right::ViewQueue(queue) => {
                let viewing = find("view_queues", |rights| &rights.view_queues, queue.as_str());
                (None, viewing.or_else(|| managing(queue.as_str())))
            }
            Right::ManageQueue(queue) => (None, managing(queue.as_str())),
            Right::PushQueue(queue) => (
                None,
                find("push_queues", |it| &it.push_queues, queue.as_str()),
            ),
            Right::ViewSchema(subject) => {
                let viewing = find("view_schemas", |rights| &rights.view_schemas, subject);
                (None, viewing.or_else(|| registering(subject)))
            }
            Right::RegisterSchema(subject) => (None, registering(subject)),
            Right::ManageTopic(topic) => {
                let managing = find("manage_topics", |it| &it.manage_topics, topic.as_str());
                (denial(topic.as_str()), managing)
            }
            Right::Admin(required) => {
                let allowed = roles.iter().find_map(|(role, rights)| {
                    let admin = rights.admin.filter(|admin| admin >= required)?;
                    Some(RoleEntry::new(role, "admin", admin.as_str().to_owned()))
                });
                (None, allowed)
            }
        };
        let identity = self.identify(principal.clone());
        let depends_on_queues = match right {
            Right::Read(topic) => identity.rights().may_hold_denied_records(topic),
            _ => false,
        };
        let required = [right].into_iter().collect();
        let is_left_to_acls =
            identity.is_left_to_acls && identity.rights().missing(&required).is_empty();
        match (denied, allowed) {
            (Some(entry), _) => Explanation::Denied(entry),
            (None, Some(entry)) if depends_on_queues => Explanation::DeadLetters(entry),
            (None, Some(entry)) => Explanation::Allowed(entry),
            (None, None) if is_left_to_acls => Explanation::LeftToAcls,
            (None, None) => {
                let filtering = roles.into_iter().find(|(_, rights)| {
                    let mut rules = rights.read_where.iter();
                    matches!(right, Right::Read(topic) if rules.any(|rule| rule.topics.grants_topic(topic)))
                });
                filtering.map_or(Explanation::NotAllowed, |(role, _)| {
                    Explanation::Filtered(role.clone())
                })
            }
        }
    }

    /// Returns the roles that only this principal can have, so that a change affects nobody else.
    pub fn exclusive_roles(&self, name: &PrincipalName) -> Vec<RoleName> {
        let is_shared = |role: &RoleName| {
            let mut others = self.principals.iter().filter(|(other, _)| *other != name);
            let mut prefixes = self.principal_prefixes.iter();
            let mut claiming = self.issuers.iter().filter(|it| !it.roles_claims.is_empty());
            others.any(|(_, roles)| roles.contains(role))
                || prefixes.any(|(_, roles)| roles.contains(role))
                || claiming.any(|issuer| {
                    let mut mapped = issuer.role_map.values().flatten();
                    issuer.role_map.is_empty() || mapped.any(|it| it == role)
                })
        };
        // A role with placeholders is written for many, even if only one principal has it so far.
        let is_template = |role: &RoleName| {
            let role = self.roles.get(role);
            role.is_some_and(|role| role.allowing_templates().next().is_some())
        };
        let own = self.principals.get(name).into_iter().flatten();
        let exclusive = own.filter(|role| !is_shared(role) && !is_template(role));
        exclusive.cloned().collect()
    }

    pub fn role_names(&self, principal: &Principal) -> Vec<RoleName> {
        let roles = self.roles_of(principal);
        roles.map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether the access file defines a role for the callers of requests.
    pub fn has_role(&self, role: &RoleName) -> bool {
        self.roles.contains_key(role)
    }
}

impl RoleEntry {
    fn new(role: &RoleName, key: &'static str, value: String) -> Self {
        let role = role.clone();
        Self { role, key, value }
    }

    /// Returns the line of the entry in the text of a node's access file. The first line is 1.
    pub fn line_in(&self, text: &str) -> Option<usize> {
        let file = DeTable::parse(text).ok()?;
        let role = file.get_ref().get("role")?.get_ref();
        let value = role.get(self.role.as_str())?.get_ref().get(self.key)?;
        let entry = match value.get_ref() {
            DeValue::Array(entries) => entries
                .iter()
                .find(|entry| entry.get_ref().as_str() == Some(self.value.as_str()))?,
            _ => value,
        };
        let before = text.get(..entry.span().start)?;
        Some(before.matches('\n').count() + 1)
    }
}

impl fmt::Display for RoleEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let section = section_header("role", self.role.as_str());
        write!(f, "{section} {} = {}", self.key, quoted(&self.value))
    }
}

/// Returns how a section begins in a node's access file, such as `[role.billing]`.
pub fn section_header(kind: &str, name: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if name.bytes().all(is_bare) {
        format!("[{kind}.{name}]")
    } else {
        format!("[{kind}.{}]", quoted(name))
    }
}

fn quoted(text: &str) -> Value {
    Value::from(text)
}

#[cfg(test)]
mod tests {
    use sluice_types::{AdminRight, TopicName};

    use super::*;

    const FILE: &str = r#"
[principal.billing]
roles = ["billing", "auditor"]

[role.billing]
read = ["orders", "payments.*"]
groups = [
  "shared",
  "billing-*",
]

[role.auditor]
admin = "read"
deny = ["payments.cards"]
"#;

    fn billing() -> Principal {
        Principal::named("billing".parse().unwrap())
    }

    #[test]
    fn the_entry_that_decides_is_named_with_its_line() {
        let rules = Rules::parse(FILE).unwrap();
        let explain = |right: Right| match rules.explain(&billing(), &right) {
            Explanation::Allowed(entry) => format!("yes: {entry}, {:?}", entry.line_in(FILE)),
            Explanation::Denied(entry) => format!("denied: {entry}, {:?}", entry.line_in(FILE)),
            _ => "no".to_owned(),
        };
        let read = |topic: &str| explain(Right::Read(topic.parse().unwrap()));
        assert_eq!(
            read("payments.eu"),
            r#"yes: [role.billing] read = "payments.*", Some(6)"#
        );
        assert_eq!(
            read("payments.cards"),
            r#"denied: [role.auditor] deny = "payments.cards", Some(14)"#
        );
        assert_eq!(read("events"), "no");
        assert_eq!(
            explain(Right::Group("billing-1".parse().unwrap())),
            r#"yes: [role.billing] groups = "billing-*", Some(9)"#
        );
        assert_eq!(
            explain(Right::Admin(AdminRight::Metrics)),
            r#"yes: [role.auditor] admin = "read", Some(13)"#
        );
        assert_eq!(explain(Right::Admin(AdminRight::Write)), "no");
    }

    #[test]
    fn a_name_with_other_characters_is_quoted() {
        assert_eq!(section_header("role", "a_b-1"), "[role.a_b-1]");
        for name in ["payments.eu", "corp/alice", "a \"b\""] {
            let text = format!(
                "{}\nroles = []\n[issuer.corp]\nurl = 'https://id.example.com'\naudience = 'sluice'",
                section_header("principal", name)
            );
            let rules = Rules::parse(&text).unwrap();
            let names: Vec<&str> = rules.principals.keys().map(|name| name.as_str()).collect();
            assert_eq!(names, [name]);
        }
    }

    #[test]
    fn only_a_pattern_with_two_underscores_grants_an_internal_topic() {
        let topic: TopicName = "__consumer_offsets".parse().unwrap();
        for (role, is_allowed) in [
            ("read = ['*', '_*']", false),
            ("read_where = [{topics = ['*'], key = 'a'}]", false),
            ("read = ['*', '__*']", true),
            ("read = ['__consumer_offsets']", true),
            ("read = ['__*']\ndeny = ['*']", false),
        ] {
            let file = format!("[principal.billing]\nroles = ['r']\n[role.r]\n{role}");
            let rules = Rules::parse(&file).unwrap();
            let caller = crate::Caller::for_tests("billing", role);
            let is_hidden = crate::RulesOnly(&caller).hide_records(&topic);
            assert_eq!(!is_hidden, is_allowed, "{role}");
            let explanation = rules.explain(&billing(), &Right::Read(topic.clone()));
            let grants = matches!(
                explanation,
                Explanation::Allowed(_) | Explanation::Filtered(_)
            );
            assert_eq!(grants, is_allowed, "{role}");
        }
    }

    #[test]
    fn a_role_is_exclusive_only_if_nobody_else_can_get_it() {
        let issuer = "[issuer.corp]\nurl = 'https://id.example.com'\naudience = 'sluice'";
        for (rest, expected) in [
            (String::new(), 2),
            ("[principal.shop]\nroles = ['auditor']".to_owned(), 1),
            (
                format!("{issuer}\n[principal.'corp/*']\nroles = ['auditor']"),
                1,
            ),
            (
                format!("{issuer}\nroles = 'groups'\nrole_map.it = ['auditor']"),
                1,
            ),
            (format!("{issuer}\nroles = 'groups'"), 0),
            ("read = ['{name}.*']".to_owned(), 1),
        ] {
            let rules = Rules::parse(&format!("{FILE}{rest}")).unwrap();
            let exclusive = rules.exclusive_roles(&billing().name);
            assert_eq!(exclusive.len(), expected, "{rest}");
        }
    }

    #[test]
    fn roles_of_the_credential_count_if_the_file_defines_them() {
        let rules = Rules::parse(FILE).unwrap();
        let roles = ["auditor", "unknown"].map(|role| role.parse::<RoleName>().unwrap());
        let principal = Principal {
            name: "corp/alice".parse().unwrap(),
            roles: roles.iter().map(ToString::to_string).collect(),
            claims: Default::default(),
        };
        assert_eq!(rules.role_names(&principal), roles[..1]);
        assert!(rules.has_role(&roles[0]) && !rules.has_role(&roles[1]));
        let metrics = Right::Admin(AdminRight::Metrics);
        let explanation = rules.explain(&principal, &metrics);
        assert!(
            matches!(explanation, Explanation::Allowed(_)),
            "{explanation:?}"
        );
    }
}
