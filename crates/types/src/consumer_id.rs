//! Defines the ids of sessions, and the names by which their clients know them.
//!
//! ```text
//! worker-0                    a session, without enforced access rules
//! worker-0@billing            a session of the principal `billing`
//! worker-0:shipping@billing   an instance of the REST Proxy's API, in the group `shipping`
//! sluice.consume.<UUID>       a session that several clients share
//! ```

use std::borrow::Cow;

use uuid::Uuid;

use crate::id::{is_url_safe, text_id};
use crate::{GroupId, PrincipalName};

const BEFORE_GROUP: char = ':';
const BEFORE_PRINCIPAL: char = '@';

text_id! {
    /// The `consumer_id` that a client chooses for its session: 1 to 64 characters of
    /// `A-Z a-z 0-9 . _ -`. A URL path can contain it without escaping.
    pub struct ConsumerName(max 64, check_url_safe);
}

text_id! {
    /// The name of a consumer instance of the REST Proxy's API: 1 to 249 characters without control
    /// characters.
    pub struct InstanceName(max 249, check_printable);
}

text_id! {
    /// The full id of a session, which is unique in the cluster: its name, then `:GROUP` for a
    /// consumer instance, and `@PRINCIPAL` if it was created under enforced access rules.
    pub struct ConsumerId(max 2000, check_printable);
}

impl ConsumerName {
    /// Makes a random name, a version 4 UUID.
    pub fn random() -> Self {
        Self(Uuid::new_v4().to_string().into())
    }
}

impl From<ConsumerName> for ConsumerId {
    fn from(name: ConsumerName) -> Self {
        Self(name.0)
    }
}

impl ConsumerId {
    /// The prefix of the id of every session that several clients share. Clients cannot choose such
    /// an id.
    pub const SHARED_PREFIX: &str = "sluice.consume.";

    /// Makes a random id without a principal.
    pub fn random() -> Self {
        ConsumerName::random().into()
    }

    /// Returns the id, without a principal, of the consumer instance with this name in this group.
    pub fn of_instance(group: &GroupId, name: &InstanceName) -> Self {
        // The first `:` ends the name, and the first `@` ends the group.
        let name = escape(name.as_str()).replace(BEFORE_GROUP, "%3A");
        let group = escape(group.as_str());
        Self(format!("{name}{BEFORE_GROUP}{group}").into())
    }

    /// Adds a principal to an id that has none.
    pub fn with_principal(&self, principal: &PrincipalName) -> Self {
        Self(format!("{self}{BEFORE_PRINCIPAL}{principal}").into())
    }

    /// Derives the id of a shared session from these parts: [`SHARED_PREFIX`](Self::SHARED_PREFIX)
    /// and a version 5 UUID. The same parts always give the same id, and other parts give another
    /// one.
    pub fn derived(namespace: Uuid, parts: &[&str]) -> Self {
        // Each part has its length in front, so that "a", "bc" and "ab", "c" give different names.
        let name: String = parts
            .iter()
            .map(|part| format!("{}:{part}", part.len()))
            .collect();
        let id = Uuid::new_v5(&namespace, name.as_bytes());
        Self(format!("{}{id}", Self::SHARED_PREFIX).into())
    }

    /// Returns whether several clients share the session with this id.
    pub fn is_shared(&self) -> bool {
        // The name of a consumer instance may have any prefix.
        self.0.starts_with(Self::SHARED_PREFIX) && !self.0.contains(BEFORE_GROUP)
    }

    /// Returns the name by which the client knows the session.
    pub fn name(&self) -> Cow<'_, str> {
        let end = self.0.find([BEFORE_GROUP, BEFORE_PRINCIPAL]);
        unescape(&self.0[..end.unwrap_or(self.0.len())])
    }

    /// Returns whether a text is the full id or the [name](Self::name).
    pub fn is_named(&self, text: &str) -> bool {
        self.as_str() == text || self.name() == text
    }

    /// Returns the session's `group.instance.id` in Kafka, which allows only 249 characters of
    /// `A-Z a-z 0-9 . _ -`. An id that is more than a name becomes the name and a hash of the id, so
    /// that two sessions with one name do not fence each other.
    pub fn group_instance_id(&self) -> String {
        if self.0.parse::<ConsumerName>().is_ok() {
            return self.to_string();
        }
        let name: String = self
            .name()
            .chars()
            .filter(|character| is_url_safe(*character))
            .take(ConsumerName::MAX_LEN)
            .collect();
        let hash = Uuid::new_v5(&Uuid::NAMESPACE_URL, self.0.as_bytes());
        format!("{name}.{hash}")
    }
}

fn escape(text: &str) -> String {
    text.replace('%', "%25").replace(BEFORE_PRINCIPAL, "%40")
}

fn unescape(name: &str) -> Cow<'_, str> {
    if !name.contains('%') {
        return name.into();
    }
    let name = name.replace("%3A", ":").replace("%40", "@");
    name.replace("%25", "%").into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::InvalidId;

    fn instance(name: &str, group: &str) -> ConsumerId {
        ConsumerId::of_instance(&group.parse().unwrap(), &name.parse().unwrap())
    }

    fn session(name: &str) -> ConsumerId {
        name.parse::<ConsumerName>().unwrap().into()
    }

    fn of_principal(id: &ConsumerId, principal: &str) -> ConsumerId {
        id.with_principal(&principal.parse().unwrap())
    }

    #[test]
    fn a_client_cannot_name_a_group_or_a_principal() {
        assert!("a.B_9-".parse::<ConsumerName>().is_ok());
        assert!("c".repeat(65).parse::<ConsumerName>().is_err());
        for character in ['/', 'é', '@', ':', '%'] {
            let refused = format!("a{character}b").parse::<ConsumerName>();
            assert_eq!(refused, Err(InvalidId::Character(character)));
        }
    }

    #[test]
    fn different_names_groups_and_principals_give_different_ids_also_in_kafka() {
        let texts = ["a", "a:a", "a@a", "a%3Aa", "a%40a", "a%2540a", "a/a", "é"];
        let mut ids = vec![session("a")];
        for name in texts {
            for group in texts {
                let id = instance(name, group);
                assert_eq!(id.name(), name);
                ids.push(id);
            }
        }
        for id in ids.clone() {
            for principal in texts {
                let qualified = of_principal(&id, principal);
                assert_eq!(qualified.name(), id.name());
                ids.push(qualified);
            }
        }
        let in_kafka: HashSet<_> = ids.iter().map(ConsumerId::group_instance_id).collect();
        assert_eq!(in_kafka.len(), ids.len());
    }

    #[test]
    fn the_longest_ids_are_valid_here_and_in_kafka() {
        for character in ["@", "a", "é"] {
            let name = character.repeat(InstanceName::MAX_LEN);
            let group = character.repeat(GroupId::MAX_LEN);
            let principal = character.repeat(PrincipalName::MAX_LEN);
            let id = of_principal(&instance(&name, &group), &principal);
            assert_eq!(id.as_str().parse().as_ref(), Ok(&id));
            let in_kafka = id.group_instance_id();
            assert!(in_kafka.len() <= 249 && in_kafka.chars().all(is_url_safe));
        }
    }

    /// The next owner of a session must join with the same one, also if it runs another release.
    #[test]
    fn the_group_instance_id_never_changes() {
        let id = session("worker-0");
        assert_eq!(id.group_instance_id(), "worker-0");
        assert_eq!(
            of_principal(&id, "billing").group_instance_id(),
            "worker-0.2a322be1-5993-54a9-b0fd-b0adc9af09e2"
        );
    }

    #[test]
    fn an_instance_is_never_shared() {
        assert!(!instance("sluice.consume.1", "g").is_shared());
    }

    #[test]
    fn derived_ids_are_repeatable_and_unique() {
        let derived = |parts: &[&str]| ConsumerId::derived(Uuid::NAMESPACE_OID, parts);
        let all = [
            derived(&["", "a", "b"]),
            derived(&["a", "", "b"]),
            derived(&["", "ab", ""]),
            derived(&["", "a1:b"]),
            derived(&["", "a", "1:b"]),
            derived(&["1:a", "b"]),
        ];
        for (at, id) in all.iter().enumerate() {
            assert_eq!(id.as_str().parse::<ConsumerId>().as_ref(), Ok(id));
            assert!(id.is_shared());
            assert!(!all[..at].contains(id), "{at}");
        }
        assert_eq!(all[0], derived(&["", "a", "b"]));
    }

    #[test]
    fn random_ids_are_valid() {
        let id = ConsumerId::random();
        assert_eq!(id.as_str().parse::<ConsumerId>(), Ok(id.clone()));
        assert_ne!(id, ConsumerId::random());
    }
}
