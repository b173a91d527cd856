//! Tests properties of the rights to topics and groups, with generated access files.

use std::fmt::Write as _;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use sluice_types::{AdminRight, Principal, Right};

use crate::{Explanation, Identity, Pattern, RequiredRights, Rules};

/// Names from few letters, so that patterns often include them.
const NAME: &str = "[ab]{1,3}";
const PATTERN: &str = r"[ab]{1,3}|[ab]{0,2}\*";

/// The topic patterns, group patterns and admin right of a generated role.
#[derive(Clone, Debug)]
struct GeneratedRole {
    read: Vec<String>,
    write: Vec<String>,
    groups: Vec<String>,
    view_queues: Vec<String>,
    manage_queues: Vec<String>,
    deny: Vec<String>,
    admin: Option<&'static str>,
}

fn role() -> impl Strategy<Value = GeneratedRole> {
    let patterns = || prop::collection::vec(PATTERN, 0..3);
    let admin = prop::option::of(select(vec!["metrics", "read", "write"]));
    (prop::array::uniform6(patterns()), admin).prop_map(
        |([read, write, groups, view_queues, manage_queues, deny], admin)| GeneratedRole {
            read,
            write,
            groups,
            view_queues,
            manage_queues,
            deny,
            admin,
        },
    )
}

fn roles() -> impl Strategy<Value = Vec<GeneratedRole>> {
    prop::collection::vec(role(), 1..5)
}

/// Writes an access file. Role number 2 has the name `r2`.
fn file(roles: &[GeneratedRole]) -> String {
    let mut text = String::new();
    for (number, role) in roles.iter().enumerate() {
        let GeneratedRole {
            read,
            write,
            groups,
            view_queues,
            manage_queues,
            deny,
            admin,
        } = role;
        writeln!(
            text,
            "[role.r{number}]\nread = {read:?}\nwrite = {write:?}\ngroups = {groups:?}\ndeny = {deny:?}"
        )
        .unwrap();
        writeln!(text, "view_queues = {view_queues:?}").unwrap();
        writeln!(text, "manage_queues = {manage_queues:?}").unwrap();
        if let Some(admin) = admin {
            writeln!(text, "admin = {admin:?}").unwrap();
        }
    }
    text
}

/// Returns a principal with these roles, in this order.
fn principal(numbers: impl IntoIterator<Item = usize>) -> Principal {
    let roles = numbers.into_iter().map(|number| format!("r{number}"));
    Principal {
        name: "somebody".parse().unwrap(),
        roles: roles.collect(),
        claims: Default::default(),
    }
}

fn right() -> impl Strategy<Value = Right> {
    let admin = select(AdminRight::ALL.to_vec());
    prop_oneof![
        NAME.prop_map(|name| Right::Read(name.parse().unwrap())),
        NAME.prop_map(|name| Right::Write(name.parse().unwrap())),
        NAME.prop_map(|name| Right::Group(name.parse().unwrap())),
        NAME.prop_map(|name| Right::ViewQueue(name.parse().unwrap())),
        NAME.prop_map(|name| Right::ManageQueue(name.parse().unwrap())),
        admin.prop_map(Right::Admin),
    ]
}

fn has(identity: &Identity, right: &Right) -> bool {
    let required = [right].into_iter().collect();
    identity.rights().missing(&required).is_empty()
}

proptest! {
    #[test]
    fn a_denial_wins_whatever_the_order_of_the_roles(
        roles in roles(),
        order in Just((0..5).collect::<Vec<usize>>()).prop_shuffle(),
        topic in NAME,
    ) {
        let rules = Rules::parse(&file(&roles)).unwrap();
        let order = order.into_iter().filter(|number| *number < roles.len());
        let identity = rules.identify(principal(order));
        let matches = |pattern: &String| pattern.parse::<Pattern>().unwrap().matches(&topic);
        let is_denied = roles.iter().any(|role| role.deny.iter().any(matches));
        let topic = topic.parse().unwrap();
        if is_denied {
            prop_assert!(!identity.rights().can_read(&topic));
            prop_assert!(!identity.rights().can_write(&topic));
        }
        let in_order = rules.identify(principal(0..roles.len()));
        prop_assert_eq!(identity.rights().can_read(&topic), in_order.rights().can_read(&topic));
        prop_assert_eq!(identity.rights().can_write(&topic), in_order.rights().can_write(&topic));
    }

    #[test]
    fn a_further_role_without_denials_takes_no_right_away(
        mut roles in roles(),
        right in right(),
    ) {
        let last = roles.len() - 1;
        roles[last].deny.clear();
        let rules = Rules::parse(&file(&roles)).unwrap();
        let before = has(&rules.identify(principal(0..last)), &right);
        let after = has(&rules.identify(principal(0..=last)), &right);
        prop_assert!(after || !before);
    }

    #[test]
    fn nothing_is_missing_exactly_if_every_single_right_is_there(
        roles in roles(),
        read in prop::collection::vec(NAME, 0..3),
        write in prop::collection::vec(NAME, 0..3),
        group in prop::option::of(NAME),
        admin in prop::option::of(select(vec![AdminRight::Metrics, AdminRight::Write])),
    ) {
        let rules = Rules::parse(&file(&roles)).unwrap();
        let identity = rules.identify(principal(0..roles.len()));
        let read: Vec<_> = read.iter().map(|name| name.parse().unwrap()).collect();
        let write: Vec<_> = write.iter().map(|name| name.parse().unwrap()).collect();
        let group = group.map(|name| name.parse().unwrap());
        let missing = identity.rights().missing(&RequiredRights {
            read: read.iter().collect(),
            write: write.iter().collect(),
            group: group.as_ref(),
            admin,
            ..RequiredRights::default()
        });
        let single = read.into_iter().map(Right::Read)
            .chain(write.into_iter().map(Right::Write))
            .chain(group.map(Right::Group))
            .chain(admin.map(Right::Admin));
        let single: Vec<Right> = single.filter(|right| !has(&identity, right)).collect();
        prop_assert_eq!(missing, single);
    }

    #[test]
    fn an_explanation_says_what_the_node_decides(roles in roles(), right in right()) {
        let text = file(&roles);
        let rules = Rules::parse(&text).unwrap();
        let principal = principal(0..roles.len());
        let is_allowed = has(&rules.identify(principal.clone()), &right);
        match rules.explain(&principal, &right) {
            Explanation::Allowed(entry) => {
                prop_assert!(is_allowed);
                prop_assert!(entry.line_in(&text).is_some());
            }
            Explanation::Denied(entry) => {
                prop_assert!(!is_allowed);
                prop_assert!(entry.line_in(&text).is_some());
            }
            _ => {
                prop_assert!(!is_allowed);
            }
        }
    }

    #[test]
    fn a_pattern_includes_exactly_its_name_or_the_names_that_begin_like_it(
        pattern in PATTERN,
        name in NAME,
    ) {
        let parsed: Pattern = pattern.parse().unwrap();
        prop_assert_eq!(parsed.to_string(), pattern.clone());
        let is_included = match pattern.strip_suffix('*') {
            Some(begin) => name.get(..begin.len()) == Some(begin),
            None => name == pattern,
        };
        prop_assert_eq!(parsed.matches(&name), is_included);
    }

    #[test]
    fn each_mistake_names_its_key(
        roles in roles(),
        wrong in subsequence(
            vec!["read", "write", "groups", "deny", "admin", "sessions", "own_kafka_clients"],
            1..=7,
        ),
    ) {
        let mut text = file(&roles);
        text.push_str("[role.wrong]\n");
        for key in &wrong {
            // No key takes a number below 1.
            writeln!(text, "{key} = 0").unwrap();
        }
        let mistakes = Rules::parse(&text).unwrap_err().0;
        let mut keys: Vec<String> = mistakes.into_iter().map(|mistake| mistake.key).collect();
        let mut expected: Vec<String> = wrong.iter().map(|key| format!("role.wrong.{key}")).collect();
        keys.sort();
        expected.sort();
        prop_assert_eq!(keys, expected);
    }
}
