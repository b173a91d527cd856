//! Defines the ids of sessions and of consumer groups.

use uuid::Uuid;

/// The reason why a text is not a valid id or name, such as the id of a session or a consumer
/// group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidId {
    /// The text is empty or too long.
    #[error("must have {min} to {max} characters, not {got}")]
    Length {
        /// The minimum length, in characters.
        min: usize,
        /// The maximum length, in characters.
        max: usize,
        /// The length of the refused text, in characters.
        got: usize,
    },
    /// The text has a character that is not allowed.
    #[error("may contain only A-Z a-z 0-9 . _ -, not {0:?}")]
    Character(char),
    #[error("may not contain control characters, but has {0:?}")]
    ControlCharacter(char),
}

/// Checks that an id or a name, such as a group id, has 1 to `max` characters.
pub(crate) fn check_length(text: &str, max: usize) -> Result<(), InvalidId> {
    let got = text.chars().count();
    if got == 0 || got > max {
        return Err(InvalidId::Length { min: 1, max, got });
    }
    Ok(())
}

/// Checks that a text can be part of a URL path without escaping.
pub(crate) fn check_url_safe(text: &str) -> Result<(), InvalidId> {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    match text.chars().find(|c| !is_safe(*c)) {
        Some(character) => Err(InvalidId::Character(character)),
        None => Ok(()),
    }
}

/// Checks that an id or a name, such as a group id, has no control characters.
pub(crate) fn check_printable(text: &str) -> Result<(), InvalidId> {
    match text.chars().find(|c| c.is_control()) {
        Some(character) => Err(InvalidId::ControlCharacter(character)),
        None => Ok(()),
    }
}

/// Defines an id or a name: a text of 1 to `$max` characters. `$check` is the function of this
/// module that checks them.
macro_rules! text_id {
    ($(#[$doc:meta])* pub struct $name:ident(max $max:literal, $check:ident);) => {
        $(#[$doc])*
        #[derive(
            Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
        )]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(std::sync::Arc<str>);

        impl $name {
            /// The limit on the number of characters of the id or name, such as that of a topic.
            pub const MAX_LEN: usize = $max;

            /// Returns the id or name, such as that of a topic, as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::id::InvalidId;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                $crate::id::check_length(text, Self::MAX_LEN)?;
                $crate::id::$check(text)?;
                Ok(Self(text.into()))
            }
        }

        $crate::id::text_conversions!($name);
    };
}

/// Implements the conversions of a text that is checked when it is parsed.
macro_rules! text_conversions {
    ($name:ident) => {
        impl TryFrom<String> for $name {
            type Error = <Self as std::str::FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(text: $name) -> Self {
                text.0.as_ref().to_owned()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
    };
}

pub(crate) use text_conversions;
pub(crate) use text_id;

text_id! {
    /// The id of a session (`consumer_id`): 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    ///
    /// It is also the session's `group.instance.id` in Kafka. A URL path can contain it without
    /// escaping.
    pub struct ConsumerId(max 64, check_url_safe);
}

text_id! {
    /// The id of a Kafka consumer group: 1 to 249 characters without control characters.
    pub struct GroupId(max 249, check_printable);
}

impl ConsumerId {
    /// The prefix of the id of every session that several clients share. Clients cannot choose such
    /// an id.
    pub const SHARED_PREFIX: &str = "sluice.consume.";

    /// The prefix of the id of every session whose client knows it by another name. Clients cannot
    /// choose such an id.
    pub const NAMED_PREFIX: &str = "sluice.instance.";

    /// Derives the id of the session that has this name in this group.
    pub fn named(group: &GroupId, name: &str) -> Self {
        let derived = Self::derived(Uuid::NAMESPACE_URL, &[group.as_str(), name]);
        let id = derived.0.replace(Self::SHARED_PREFIX, Self::NAMED_PREFIX);
        Self(id.into())
    }

    /// Makes a random session id, a version 4 UUID.
    pub fn random() -> Self {
        Self(Uuid::new_v4().to_string().into())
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
        self.0.starts_with(Self::SHARED_PREFIX)
    }
}

text_id! {
    /// The name of a client that numbers its transactions: 1 to 64 characters of
    /// `A-Z a-z 0-9 . _ -`.
    pub struct WriterName(max 64, check_url_safe);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_id_is_made_of_url_safe_characters() {
        assert!("a.B_9-".parse::<ConsumerId>().is_ok());
        assert_eq!("a/b".parse::<ConsumerId>(), Err(InvalidId::Character('/')));
        assert_eq!("é".parse::<ConsumerId>(), Err(InvalidId::Character('é')));
    }

    #[test]
    fn lengths_are_counted_in_characters() {
        assert!("é".repeat(249).parse::<GroupId>().is_ok());
        let refused = "g".repeat(250).parse::<GroupId>();
        assert_eq!(
            refused,
            Err(InvalidId::Length {
                min: 1,
                max: 249,
                got: 250
            })
        );
        assert!("".parse::<GroupId>().is_err());
        assert!("c".repeat(65).parse::<ConsumerId>().is_err());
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
