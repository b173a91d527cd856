//! Finds the rules of a data contract that a writer must run.
//!
//! Confluent's serializers run the rules in a schema's `ruleSet`, for example to encrypt a field.
//! Sluice runs none. Ignoring one would store plain text where readers expect it encrypted.

use serde::Deserialize;

use crate::schema::shorten;

/// `migrationRules` are left out, because only readers run them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RuleSet {
    domain_rules: Option<Vec<Rule>>,
    encoding_rules: Option<Vec<Rule>>,
    /// Who runs the rules. By default, clients do.
    enable_at: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Rule {
    name: Option<String>,
    r#type: Option<String>,
    mode: Option<String>,
    disabled: Option<bool>,
}

impl RuleSet {
    /// # Errors
    /// The reason why no record can be written, which names the first rule for writers.
    pub(super) fn check_writable(&self) -> Result<(), String> {
        if matches!(
            self.enable_at.as_deref(),
            Some("GATEWAY" | "SERVER" | "NONE")
        ) {
            return Ok(());
        }
        let mut rules = self
            .domain_rules
            .iter()
            .chain(&self.encoding_rules)
            .flatten();
        let Some(rule) = rules.find(|rule| rule.is_for_writers()) else {
            return Ok(());
        };
        let name = rule.name.as_deref().unwrap_or_default();
        let kind = rule.r#type.as_deref().unwrap_or("unknown");
        Err(shorten(format!(
            "writers must run its rule \"{name}\" of the type {kind}, and Sluice cannot run rules"
        )))
    }
}

impl Rule {
    fn is_for_writers(&self) -> bool {
        self.disabled != Some(true) && self.mode.as_deref() != Some("READ")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};
    use sluice_runtime::Deadline;
    use sluice_types::{Format, RecordHeaders};

    use super::*;
    use crate::tests::{CACHE_BYTES, fetch, read_value, serialize, serializer, serve_paths};
    use crate::{SchemaError, SchemaRef, SerializeError};

    fn rule(mode: &str, is_disabled: bool) -> Value {
        json!({"name": "encryptPII", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": mode,
            "tags": ["PII"], "disabled": is_disabled})
    }

    #[test]
    fn only_rules_that_a_writing_client_must_run_count() {
        for (rules, is_writable) in [
            (
                json!({"domainRules": [rule("READ", false), rule("WRITEREAD", false)]}),
                false,
            ),
            (
                json!({"encodingRules": [rule("WRITE", false)], "enableAt": "CLIENT"}),
                false,
            ),
            (
                json!({"domainRules": [rule("READ", false), rule("WRITE", true)]}),
                true,
            ),
            (
                json!({"domainRules": [rule("WRITE", false)], "enableAt": "GATEWAY"}),
                true,
            ),
            (
                json!({"domainRules": null, "migrationRules": [rule("UPGRADE", false)]}),
                true,
            ),
        ] {
            let checked = RuleSet::deserialize(&rules).unwrap().check_writable();
            assert_eq!(checked.is_ok(), is_writable, "{rules}");
        }
    }

    #[tokio::test]
    async fn a_schema_that_encrypts_a_field_is_refused_for_writing_but_still_read() {
        let rules = json!({"domainRules": [rule("WRITEREAD", false)]});
        let document = json!({"id": 1, "schema": "\"string\"", "ruleSet": rules}).to_string();
        let paths = ["/schemas/ids/1", "/subjects/t-value/versions/latest"];
        let paths = paths.map(|path| (path.to_owned(), document.clone()));
        let registry = serve_paths(paths.into(), CACHE_BYTES).await;
        let headers = RecordHeaders::empty();

        let by_id = serializer(&registry, Format::Avro, 1).await;
        let written = serialize(&by_id, "\"secret\"", headers).await.unwrap();
        let Err(SerializeError::SchemaNotFound(refusal)) = written else {
            panic!("the value must be refused: {written:?}");
        };
        let reason = refusal.reason.clone().unwrap();
        assert!(
            reason.contains("\"encryptPII\" of the type ENCRYPT"),
            "{reason}"
        );
        let subject = SchemaRef::Latest("t-value".to_owned());
        let by_subject = registry.find(&subject, Deadline::after(Duration::from_secs(60)));
        assert_eq!(by_subject.await.unwrap_err(), SchemaError::Unusable(reason));

        let value = b"\0\0\0\0\x01\x02a";
        let (_, schemas) = fetch(&registry, value, headers).await;
        assert_eq!(
            read_value(&schemas, Format::Avro, value, headers)["value"],
            "a"
        );
    }
}
