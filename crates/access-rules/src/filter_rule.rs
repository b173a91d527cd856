//! Defines the filters under which a role may read topics, and fills them in for a principal.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;

use sluice_types::{Filter, FilterField, PrincipalName, TokenClaims};

use crate::TokenClaimPath;
use crate::pattern_list::PatternList;

/// A rule that allows some records of some topics: one `[[role.NAME.read_where]]` of the access
/// file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FilterRule {
    pub(crate) topics: Arc<PatternList>,
    /// Never empty.
    pub(crate) fields: Vec<(FilterField, Vec<Template>)>,
}

/// A text with at most one placeholder, such as `user/{claim.sub}/`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Template {
    before: String,
    placeholder: Option<Placeholder>,
    after: String,
}

#[derive(Clone, Debug, PartialEq)]
enum Placeholder {
    Name,
    Claim(TokenClaimPath),
}

impl FilterRule {
    /// Returns the claims that the rule uses.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &TokenClaimPath> {
        let templates = self.fields.iter().flat_map(|(_, templates)| templates);
        templates.filter_map(|template| match &template.placeholder {
            Some(Placeholder::Claim(path)) => Some(path),
            Some(Placeholder::Name) | None => None,
        })
    }

    /// Returns the filter of a principal; `None` if a field would have no text, so that the rule
    /// allows nothing.
    pub(crate) fn fill_in(&self, name: &PrincipalName, claims: &TokenClaims) -> Option<Filter> {
        let mut filter = Filter::default();
        for (field, templates) in &self.fields {
            let texts = templates.iter();
            let texts = texts.flat_map(|template| template.fill_in(name, claims, field));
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

impl Template {
    /// As a prefix, such a text would give `al` the records of `alice`.
    pub(crate) fn ends_with_placeholder(&self) -> bool {
        self.placeholder.is_some() && self.after.is_empty()
    }

    fn fill_in(
        &self,
        name: &PrincipalName,
        claims: &TokenClaims,
        field: &FilterField,
    ) -> Vec<String> {
        let Self { before, after, .. } = self;
        let values: Vec<&str> = match &self.placeholder {
            None => return vec![before.clone()],
            Some(Placeholder::Name) => vec![name.as_str()],
            Some(Placeholder::Claim(path)) => {
                let values = claims.get(path.as_str()).into_iter().flatten();
                values.map(String::as_str).collect()
            }
        };
        // Otherwise, with `{name}:`, somebody named `alice:orders` would get records of `alice`.
        let is_prefix = *field == FilterField::KeyPrefix;
        let separator = after.chars().next().filter(|_| is_prefix);
        let values = values.into_iter();
        values
            .filter(|value| separator.is_none_or(|separator| !value.contains(separator)))
            .map(|value| format!("{before}{value}{after}"))
            // Otherwise, somebody named `null` would get all records that have no addressee.
            .filter(|text| text != "null" || !matches!(field, FilterField::Value(_)))
            .collect()
    }
}

impl FromStr for Template {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ALLOWED: &str =
            "a text with at most one {name} or {claim.PATH}, and without other braces";
        let (before, placeholder, after) = match text.split_once('{') {
            None => (text, None, ""),
            Some((before, rest)) => {
                let (inner, after) = rest.split_once('}').ok_or(ALLOWED)?;
                let placeholder = match inner.strip_prefix("claim.") {
                    Some(path) => Placeholder::Claim(path.parse().map_err(|_| ALLOWED)?),
                    None if inner == "name" => Placeholder::Name,
                    None => return Err(ALLOWED),
                };
                (before, Some(placeholder), after)
            }
        };
        if text.is_empty() || before.contains('}') || after.contains(['{', '}']) {
            return Err(ALLOWED);
        }
        Ok(Self {
            before: before.to_owned(),
            placeholder,
            after: after.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sluice_types::{Principal, ReadFilter};

    use super::*;
    use crate::{Caller, CredentialKind, RequiredRights, Rules};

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
        let principal = Principal {
            name: "corp/alice".parse().unwrap(),
            roles: vec!["user".parse().unwrap()],
        };
        let texts = |name: &str| name.parse::<TokenClaimPath>().unwrap().texts(claims);
        let claims = ["sub", "teams"].map(|name| (name.to_owned(), texts(name)));
        let rules = Rules::parse(RULES).unwrap();
        let identity = rules.identify_with_claims(principal, claims.into());
        Caller::restricted(identity, CredentialKind::Token, rules.mode())
    }

    fn filter_of(caller: &Caller, topic: &str) -> ReadFilter {
        caller.read_filter(Filter::default(), &[topic.parse().unwrap()])
    }

    fn allows(caller: &Caller, topic: &str, filter: Option<&ReadFilter>) -> bool {
        caller.has_rights(&RequiredRights {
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
        let claims = [("to".to_owned(), ["a", "null"].map(str::to_owned).into())].into();
        let field = FilterField::Value("/to".parse().unwrap());
        let texts = template.fill_in(&"corp/a".parse().unwrap(), &claims, &field);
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
