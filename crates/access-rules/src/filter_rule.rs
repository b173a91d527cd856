//! Defines the filters under which a role may read topics, and fills them in for a principal.

use std::collections::BTreeSet;

use sluice_types::{Filter, FilterField, Principal};

use crate::pattern_list::PatternList;
use crate::template::Template;

/// A rule that allows some records of some topics: one `[[role.NAME.read_where]]` of the access
/// file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FilterRule {
    pub(crate) topics: PatternList,
    /// Never empty.
    pub(crate) fields: Vec<(FilterField, Vec<Template>)>,
}

impl FilterRule {
    /// Returns the texts of all fields.
    pub(crate) fn templates(&self) -> impl Iterator<Item = &Template> {
        self.fields.iter().flat_map(|(_, templates)| templates)
    }

    /// Returns the filter of a principal; `None` if a field would have no text, so that the rule
    /// allows nothing.
    pub(crate) fn fill_in(&self, principal: &Principal) -> Option<Filter> {
        let mut filter = Filter::default();
        for (field, templates) in &self.fields {
            let texts = templates.iter();
            let texts = texts.flat_map(|template| texts_of_field(field, template, principal));
            let texts: BTreeSet<String> = texts.collect();
            if texts.is_empty() {
                return None;
            }
            for text in texts {
                filter.add(field.clone(), text);
            }
        }
        Some(filter)
    }
}

fn texts_of_field(field: &FilterField, template: &Template, principal: &Principal) -> Vec<String> {
    match field {
        // Otherwise, with `{name}:`, somebody named `alice:orders` would get records of `alice`.
        FilterField::KeyPrefix => {
            let separator = template.separator();
            template.fill_in_usable(principal, |value| !value.contains(separator.as_slice()))
        }
        FilterField::Value(_) if template.placeholder.is_some() => {
            let mut texts = template.fill_in(principal);
            // Otherwise, somebody named `null` would get all records that have no addressee.
            texts.retain(|text| text != "null");
            texts
        }
        FilterField::Key | FilterField::Header(_) | FilterField::Value(_) => {
            template.fill_in(principal)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sluice_types::ReadFilter;

    use super::*;
    use crate::{Caller, CredentialKind, RequiredRights, Rules, TokenClaimPath};

    const RULES: &str = r#"
        [role.user]
        read = ["news"]
        deny = ["own.secret"]

        [[role.user.read_where]]
        topics = ["own.*", "news"]
        key_prefix = "{claim.sub}:"

        [[role.user.read_where]]
        topics = ["own.teams"]
        header.team = ["{claim.teams}", "all"]
        value."/to" = "{name}"
    "#;

    fn user(claims: &serde_json::Value) -> Caller {
        let texts = |name: &str| name.parse::<TokenClaimPath>().unwrap().texts(claims);
        let claims = ["sub", "teams"].map(|name| (name.to_owned(), texts(name)));
        let rules = Rules::parse(RULES).unwrap();
        let identity = rules.identify(Principal {
            name: "corp/alice".parse().unwrap(),
            roles: vec!["user".parse().unwrap()],
            claims: claims.into(),
        });
        Caller::restricted(identity, CredentialKind::Token, rules.mode())
    }

    fn filter_of(caller: &Caller, topic: &str) -> ReadFilter {
        caller.read_filter(Filter::default(), &[topic.parse().unwrap()])
    }

    fn allows(caller: &Caller, topic: &str, filter: Option<&ReadFilter>) -> bool {
        caller.is_granted(&RequiredRights {
            read: vec![&topic.parse().unwrap()],
            filter,
            ..RequiredRights::default()
        })
    }

    #[test]
    fn a_topic_is_allowed_only_under_a_filter_that_is_at_least_as_strict() {
        let alice = user(&json!({"sub": "alice", "teams": ["a", 7]}));
        let filter = filter_of(&alice, "own.teams");
        let expected = json!({"own.teams": [
            [["key_prefix", ["alice:"]]],
            [[{"header": "team"}, ["7", "a", "all"]], [{"value": "/to"}, ["corp/alice"]]],
        ]});
        assert_eq!(json!(filter.required), expected);
        assert!(allows(&alice, "own.teams", Some(&filter)));
        assert!(!allows(&alice, "own.teams", None));
        assert!(!allows(&alice, "own.other", Some(&filter)));
        assert!(filter_of(&alice, "news").is_empty());
        let denied = filter_of(&alice, "own.secret");
        assert!(!allows(&alice, "own.secret", Some(&denied)));

        let more = user(&json!({"sub": "alice", "teams": ["a", "b", 7]}));
        let fewer = user(&json!({"sub": "alice", "teams": "a"}));
        assert!(allows(&more, "own.teams", Some(&filter)));
        assert!(!allows(&fewer, "own.teams", Some(&filter)));
    }

    #[test]
    fn a_claim_that_is_missing_or_ambiguous_allows_nothing() {
        for sub in [
            json!(null),
            json!(""),
            json!([]),
            json!({}),
            json!("alice:orders"),
        ] {
            let caller = user(&json!({ "sub": sub }));
            let filter = filter_of(&caller, "own.orders");
            assert!(!allows(&caller, "own.orders", Some(&filter)), "{sub}");
        }
    }

    #[test]
    fn a_claim_does_not_match_the_null_in_a_value() {
        let template: Template = "{claim.to}".parse().unwrap();
        let principal = Principal {
            claims: [("to".to_owned(), ["a", "null"].map(str::to_owned).into())].into(),
            ..Principal::named("corp/a".parse().unwrap())
        };
        let field = FilterField::Value("/to".parse().unwrap());
        let texts = texts_of_field(&field, &template, &principal);
        assert_eq!(texts, ["a"]);
    }

    #[test]
    fn a_rule_that_would_allow_too_much_is_a_mistake() {
        for (rule, mistake) in [
            ("topics = ['t']", "needs a key, key_prefix, header or value"),
            ("topics = ['t']\nheader = {}", "needs a key"),
            ("key = 'a'", "topics"),
            ("topics = ['t']\nkey = []", "must have texts in quotes"),
            ("topics = ['t']\nkey_prefix = ''", "at most one {name}"),
            ("topics = ['t']\nkey = '{sub}'", "at most one {name}"),
            ("topics = ['t']\nkey_prefix = 'u/{name}'", "separator"),
            ("topics = ['t']\nvalue.to = 'a'", "JSON Pointer"),
            (
                "topics = ['t']\nkey = 'a'\nheaders.b = 'c'",
                "is not a key here",
            ),
        ] {
            let found = Rules::parse(&format!("[[role.r.read_where]]\n{rule}")).unwrap_err();
            assert!(found.to_string().contains(mistake), "{rule}: {found}");
        }
    }
}
