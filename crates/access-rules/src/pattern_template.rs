//! Fills in the placeholder of a pattern, so that one role gives each principal its own names.

use std::fmt;
use std::str::FromStr;

use sluice_types::Principal;

use crate::template::Template;
use crate::value_rule::ValueRule;
use crate::{InvalidPattern, Pattern};

/// An entry in a list of a role, which can have a placeholder: `orders`, `{name}.*`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PatternTemplate {
    /// The text without the `*`.
    pub(crate) text: Template,
    is_prefix: bool,
}

/// The error for a text that is not an entry in a list of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidPatternTemplate {
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    #[error("a name with at most one {{name}} or {{claim.PATH}}, and without other braces")]
    Placeholder,
    #[error(
        "a name with a separator after its placeholder, such as \"{{name}}.*\", so that shop gets nothing of shop2"
    )]
    NoSeparator,
}

impl PatternTemplate {
    /// Returns the pattern of an entry that has no placeholder.
    pub(crate) fn fixed(&self) -> Option<Pattern> {
        match self.text.placeholder {
            None => Some(self.pattern(self.text.before.clone())),
            Some(_) => None,
        }
    }

    /// Returns the patterns that the entry allows a principal. A value against the rule gives none.
    pub(crate) fn allowed(&self, principal: &Principal, rule: &ValueRule) -> Vec<Pattern> {
        let is_usable = |value: &str| rule.conflict(value).is_none();
        let mut texts = self.text.fill_in_usable(principal, is_usable);
        // Only the author of the file can grant internal topics.
        if !self.text.before.starts_with("__") {
            texts.retain(|text| !text.starts_with("__"));
        }
        texts.into_iter().map(|text| self.pattern(text)).collect()
    }

    /// Returns the patterns that the entry denies a principal. A missing claim must not lift a denial,
    /// so it stands for any value.
    pub(crate) fn denied(&self, principal: &Principal) -> Vec<Pattern> {
        let texts = self.text.fill_in(principal);
        if texts.is_empty() {
            return vec![Pattern::Prefix(self.text.before.clone())];
        }
        texts.into_iter().map(|text| self.pattern(text)).collect()
    }

    fn pattern(&self, text: String) -> Pattern {
        if self.is_prefix {
            Pattern::Prefix(text)
        } else {
            Pattern::Exact(text)
        }
    }
}

impl FromStr for PatternTemplate {
    type Err = InvalidPatternTemplate;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pattern: Pattern = text.parse()?;
        let is_prefix = matches!(pattern, Pattern::Prefix(_));
        let (Pattern::Exact(name) | Pattern::Prefix(name)) = pattern;
        let text = if name.is_empty() {
            Template::default()
        } else {
            let parsed = name.parse::<Template>();
            parsed.map_err(|_| InvalidPatternTemplate::Placeholder)?
        };
        let is_unbounded = is_prefix && text.ends_with_placeholder();
        if is_unbounded || text.separator().is_some_and(char::is_alphanumeric) {
            return Err(InvalidPatternTemplate::NoSeparator);
        }
        Ok(Self { text, is_prefix })
    }
}

impl fmt::Display for PatternTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pattern(self.text.to_string()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use sluice_types::Right;

    use super::*;
    use crate::{Explanation, Rules, TokenClaimPath};

    /// Returns a principal with the role `r`, and this value in the claim `team`.
    fn member_of(team: &Value) -> Principal {
        let path: TokenClaimPath = "team".parse().unwrap();
        Principal {
            name: "corp/alice".parse().unwrap(),
            roles: vec!["r".to_owned()],
            claims: [("team".to_owned(), path.texts(&json!({ "team": team })))].into(),
        }
    }

    fn rules(role: &str) -> Rules {
        Rules::parse(&format!("[role.r]\n{role}")).unwrap()
    }

    fn has(rules: &Rules, principal: &Principal, right: &Right) -> bool {
        let identity = rules.identify(principal.clone());
        let required = [right].into_iter().collect();
        identity.rights().missing(&required).is_empty()
    }

    fn read(topic: &str) -> Right {
        Right::Read(topic.parse().unwrap())
    }

    #[test]
    fn every_list_gives_a_principal_only_its_own_names() {
        let rights_to = |name: &str| {
            [
                read(name),
                Right::Write(name.parse().unwrap()),
                Right::Group(name.parse().unwrap()),
                Right::ViewQueue(name.parse().unwrap()),
                Right::ManageQueue(name.parse().unwrap()),
                Right::PushQueue(name.parse().unwrap()),
                Right::ViewSchema(name.to_owned()),
                Right::RegisterSchema(name.to_owned()),
                Right::ManageTopic(name.parse().unwrap()),
            ]
        };
        let shop = Principal {
            name: "shop".parse().unwrap(),
            ..member_of(&json!("shop"))
        };
        for pattern in ["{name}.*", "{claim.team}.*", "{name}.a"] {
            for (own, other) in rights_to("shop.a").iter().zip(&rights_to("shop2.a")) {
                let (key, _) = own.file_entry();
                let rules = rules(&format!("{key} = ['{pattern}']"));
                assert!(has(&rules, &shop, own), "{key} {pattern}");
                assert!(!has(&rules, &shop, other), "{key} {pattern}");
                let Explanation::Allowed(entry) = rules.explain(&shop, own) else {
                    panic!("{key} {pattern} is not explained");
                };
                assert_eq!(entry.value, pattern);
            }
        }
    }

    #[test]
    fn the_topics_of_a_filter_can_have_a_placeholder() {
        let rules = rules("read_where = [{ topics = ['{claim.team}.*'], key = '{name}' }]");
        let identity = rules.identify(member_of(&json!("shop")));
        let filters = |topic: &str| identity.rights().filters(&topic.parse().unwrap()).count();
        assert_eq!(["shop.a", "shop2.a"].map(filters), [1, 0]);
    }

    #[test]
    fn each_usable_value_of_a_claim_counts_and_no_other() {
        let rules = rules("read = ['{claim.team}.*', '{claim.team}']\ngroups = ['{claim.team}-*']");
        let readable = |team: Value| {
            let identity = rules.identify(member_of(&team));
            let patterns = identity.rights().patterns(|role| &role.read);
            Vec::from_iter(patterns.map(ToString::to_string))
        };
        let several = json!(["shop", 7, "shop.eu", ""]);
        assert_eq!(readable(several), ["7.*", "shop.*", "7", "shop"]);
        for unusable in [
            json!(null),
            json!(""),
            json!([]),
            json!({"shop": "shop"}),
            json!(true),
            json!("*"),
            json!("sh*"),
            json!("shop.eu"),
            json!("shop-eu"),
            json!("__consumer_offsets"),
        ] {
            assert_eq!(readable(unusable.clone()), [""; 0], "{unusable}");
        }
    }

    #[test]
    fn no_claim_lifts_a_denial() {
        let rules = rules("read = ['*']\ndeny = ['hr.{claim.team}.*']");
        let may_read = |team: Value, topic| has(&rules, &member_of(&team), &read(topic));
        assert!(!may_read(json!("shop"), "hr.shop.a"));
        assert!(may_read(json!("shop"), "hr.shop2.a"));
        assert!(!may_read(json!("shop.eu"), "hr.shop.eu.a"));
        assert!(!may_read(json!(null), "hr.shop.a"));
        assert!(may_read(json!(null), "orders"));
    }

    #[test]
    fn an_entry_that_cannot_be_filled_in_safely_is_a_mistake() {
        for (pattern, mistake) in [
            ("{team}.*", "at most one {name} or {claim.PATH}"),
            ("{claim.}.*", "at most one"),
            ("{name", "at most one"),
            ("{name}.{claim.a}", "at most one"),
            ("{name}*", "separator"),
            ("{name}2*", "separator"),
            ("*.{name}", "can end with *"),
        ] {
            let found = Rules::parse(&format!("[role.r]\ngroups = ['{pattern}']")).unwrap_err();
            assert!(found.to_string().contains(mistake), "{pattern}: {found}");
        }
    }

    #[test]
    fn a_listed_name_with_a_separator_is_a_mistake() {
        let file = |role: &str| format!("[role.r]\n{role}\n[principal.'shop.eu']\nroles = ['r']");
        let found = Rules::parse(&file("read = ['{name}.*']")).unwrap_err();
        let expected = "principal.shop.eu: must not have '.' in its name";
        assert!(found.to_string().starts_with(expected), "{found}");
        for role in ["read = ['{name}-*']", "read = ['{claim.team}.*']"] {
            assert!(Rules::parse(&file(role)).is_ok(), "{role}");
        }
    }

    #[test]
    fn a_value_gets_no_names_that_another_role_gives_to_another_value() {
        for (own, other, team, is_usable) in [
            ("{claim.team}-*", "{name}.*", "shop.eu", false),
            ("{claim.team}.*", "{name}-*", "shop-eu", false),
            ("{claim.team}.*", "test-{name}.*", "test-shop", false),
            ("a.{claim.team}.*", "a.test-{name}.*", "test-shop", false),
            ("{claim.team}.*", "test.{name}.*", "test", false),
            ("{claim.team}.*", "test.{name}.*", "tester", true),
            ("{claim.team}.*", "test-{name}.*", "test", true),
        ] {
            let rules = rules(&format!("read = ['{own}']\n[role.s]\nread = ['{other}']"));
            let topic = own.replace("{claim.team}", team).replace('*', "a");
            let may_read = has(&rules, &member_of(&json!(team)), &read(&topic));
            assert_eq!(may_read, is_usable, "{own} {other} {team}");
        }
        let role = "[role.r]\nread = ['{name}.*', 'test-{name}.*']";
        let found = Rules::parse(&format!("{role}\n[principal.test-shop]\nroles = ['r']"));
        let found = found.unwrap_err().to_string();
        assert!(found.contains("\"test-\""), "{found}");
    }

    proptest! {
        #[test]
        fn two_teams_with_one_role_share_no_name(
            patterns in prop::collection::vec(r"([.-][a.-]?\*?)?", 1..4),
            one in "[a.-]{1,3}",
            other in "[a.-]{1,3}",
            rest in "[a.-]{0,3}",
        ) {
            let patterns = Vec::from_iter(patterns.iter().map(|it| format!("{{claim.team}}{it}")));
            let rules = rules(&format!("groups = {patterns:?}"));
            let group = Right::Group(format!("{one}{rest}").parse().unwrap());
            let may_use = |team: &String| has(&rules, &member_of(&json!(team)), &group);
            prop_assert!(one == other || !may_use(&one) || !may_use(&other));
        }
    }
}
