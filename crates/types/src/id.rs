//! Defines the ids of consumer groups, and what all ids and names have in common.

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

pub(crate) fn is_url_safe(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}

/// Checks that a text can be part of a URL path without escaping.
pub(crate) fn check_url_safe(text: &str) -> Result<(), InvalidId> {
    match text.chars().find(|c| !is_url_safe(*c)) {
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
    /// The id of a Kafka consumer group: 1 to 249 characters without control characters.
    pub struct GroupId(max 249, check_printable);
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
    }
}
