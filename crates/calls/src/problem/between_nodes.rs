//! An owner sends its error to the entry node, which can run another release. So the code travels
//! by its name, together with what a node that does not know the name needs to decide on a retry.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::{Applied, Code, Problem};

#[derive(Serialize, Deserialize)]
struct Sent<'a> {
    code: Cow<'a, str>,
    detail: Cow<'a, str>,
    members: Cow<'a, Map<String, Value>>,
    applied: Applied,
    is_logged: bool,
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let sent = Sent {
            code: self.code.info().code.into(),
            detail: Cow::Borrowed(&self.detail),
            members: Cow::Borrowed(&self.extensions),
            applied: self.code.applied(),
            is_logged: self.is_logged,
        };
        sent.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Problem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let sent = Sent::deserialize(deserializer)?;
        let code = Code::from_name(&sent.code).unwrap_or_else(|| nearest_code(sent.applied));
        Ok(Self {
            extensions: sent.members.into_owned(),
            is_logged: sent.is_logged,
            ..Self::new(code, sent.detail.into_owned())
        })
    }
}

/// Returns the code that stands in for one that only a newer node has.
fn nearest_code(applied: Applied) -> Code {
    match applied {
        Applied::No | Applied::NotHere => Code::OwnerUnavailable,
        Applied::CutOff => Code::NoQuorum,
        Applied::Unknown => Code::OutcomeUnknown,
        Applied::Refused | Applied::Failed => Code::Internal,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_error_has_the_form_that_the_first_release_reads_and_writes() {
        let sent = json!({
            "code": "queue_not_found",
            "detail": "There is none.",
            "members": {"queue": "mail"},
            "applied": "Refused",
            "is_logged": false,
        });
        let problem = Problem::new(Code::QueueNotFound, "There is none.").with("queue", "mail");
        assert_eq!(json!(problem), sent);
        assert_eq!(serde_json::from_value::<Problem>(sent).unwrap(), problem);
    }

    #[test]
    fn an_unknown_code_still_says_whether_the_call_may_have_been_applied() {
        for code in Code::ALL {
            let mut sent = json!(Problem::new(code, "From a newer node."));
            sent["code"] = json!("not_invented_yet");
            let read: Problem = serde_json::from_value(sent).unwrap();
            assert_eq!(
                read.code.applied().is_temporary_refusal(),
                code.applied().is_temporary_refusal(),
                "{code:?} is read as {:?}",
                read.code
            );
        }
    }
}
