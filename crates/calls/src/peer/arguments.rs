//! Decodes the arguments of a call, which can come from a node of another release.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Deserializer, Error};

use crate::problem::{Code, Problem};

/// Decodes arguments that this node understands completely. An unknown field could be a condition or
/// a filter, and without it the node would confirm something that the client has not asked for.
pub(super) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Problem> {
    decode_strictly(json).map_err(|error| {
        let detail = format!(
            "The node that must serve this request does not know it in this form ({error}): send it again when all nodes run the same version."
        );
        Problem::new(Code::RouteNotFound, detail)
    })
}

fn decode_strictly<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    let mut deserializer = Deserializer::from_slice(json);
    let mut unknown_field = None;
    let arguments = serde_ignored::deserialize(&mut deserializer, |path| {
        unknown_field = Some(path.to_string());
    })?;
    deserializer.end()?;
    match unknown_field {
        Some(path) => Err(Error::custom(format!("unknown field `{path}`"))),
        None => Ok(arguments),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Command {
        Cancel { key: u8 },
    }

    #[test]
    fn arguments_with_an_unknown_field_are_refused() {
        let known: Command = decode(br#"{"Cancel": {"key": 1}}"#).unwrap();
        assert_eq!(known, Command::Cancel { key: 1 });

        let newer = br#"{"Cancel": {"key": 1, "dry_run": true}}"#;
        let refusal = decode::<Command>(newer).unwrap_err();
        assert_eq!(refusal.code, Code::RouteNotFound);
        assert!(refusal.detail.contains("dry_run"), "{}", refusal.detail);
    }
}
