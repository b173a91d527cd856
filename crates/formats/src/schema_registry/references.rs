//! Fetches the schemas that a schema references, within limits on their number and size.

use std::collections::{BTreeMap, HashMap, VecDeque};

use sluice_types::Format;

use super::SchemaError;
use super::client::SchemaRegistryClient;
use super::documents::{SchemaDefinition, SchemaReference};
use crate::schema::{Document, SchemaType, shorten};

/// The maximum number of schemas that one schema may reference, directly or not.
const MAX_REFERENCES: usize = 1000;
/// The most bytes in the texts of these schemas.
pub(super) const MAX_REFERENCE_BYTES: usize = 4 << 20;

/// Returns a schema and all that it references, the nearest first. A reference without a context
/// means the context of the subject that has it.
///
/// Avro uses only the first reference with a name, depth first. So the others are not fetched.
pub(super) async fn fetch_references(
    client: &SchemaRegistryClient,
    subject: &str,
    mut schema: SchemaDefinition,
    schema_type: &SchemaType,
) -> Result<Vec<Document>, SchemaError> {
    let mut bytes = 0;
    let mut count = |more: usize| {
        bytes += more;
        let reason = || format!("its references have more than {MAX_REFERENCE_BYTES} bytes");
        (bytes <= MAX_REFERENCE_BYTES)
            .then_some(())
            .ok_or_else(|| SchemaError::Unusable(reason()))
    };
    let mut documents = BTreeMap::new();
    let mut positions = HashMap::new();
    let mut at = 0;
    let mut waiting = VecDeque::new();
    let is_by_name = schema_type.format == Format::Avro;
    let mut current = SchemaReference {
        name: String::new(),
        subject: subject.to_owned(),
        version: 0,
    };
    loop {
        let context = context_of(&current.subject).unwrap_or_default();
        let mut references = Vec::new();
        for mut reference in schema.references {
            if context_of(&reference.subject).is_none() {
                reference.subject.insert_str(0, context);
            }
            count(size_of_val(&reference) + reference.name.len() + reference.subject.len())?;
            let next = positions.len() + 1;
            let version = (!is_by_name).then(|| (reference.subject.clone(), reference.version));
            let position = positions.entry((reference.name.clone(), version));
            references.push((*position.or_insert(next), reference));
            if positions.len() > MAX_REFERENCES {
                let reason = format!("it references more than {MAX_REFERENCES} schemas");
                return Err(SchemaError::Unusable(reason));
            }
        }
        let document = Document {
            name: current.name,
            version: current.version,
            text: schema.text,
            references: references.iter().map(|(position, _)| *position).collect(),
        };
        documents.insert(at, document);
        let added = references.len();
        waiting.extend(references);
        if is_by_name {
            waiting.rotate_right(added);
        }
        let next = std::iter::from_fn(|| waiting.pop_front())
            .find(|(position, _)| !documents.contains_key(position));
        let Some(next) = next else {
            return Ok(documents.into_values().collect());
        };
        (at, current) = next;
        schema = fetch_reference(client, &current, schema_type).await?;
        count(schema.text.len())?;
    }
}

async fn fetch_reference(
    client: &SchemaRegistryClient,
    SchemaReference {
        subject, version, ..
    }: &SchemaReference,
    schema_type: &SchemaType,
) -> Result<SchemaDefinition, SchemaError> {
    let response = client.get_even_if_deleted(subject, *version).await;
    let response = response.map_err(|error| match error {
        SchemaError::NotFound => SchemaError::Unusable(shorten(format!(
            "it references version {version} of {subject}, which does not exist"
        ))),
        SchemaError::Unusable(reason) => {
            SchemaError::Unusable(shorten(format!("it references {subject}, and {reason}")))
        }
        error @ (SchemaError::Unavailable(_) | SchemaError::Forbidden | SchemaError::TooSlow) => {
            error
        }
    })?;
    let found_type = response.type_name();
    if found_type != schema_type.registry_name {
        let reason = format!("it references {subject}, and its type is {found_type}");
        return Err(SchemaError::Unusable(shorten(reason)));
    }
    Ok(SchemaDefinition {
        text: response.schema,
        references: response.references.unwrap_or_default(),
    })
}

/// Returns the context with which a subject begins, such as `:.staging:`.
pub(super) fn context_of(subject: &str) -> Option<&str> {
    let name = subject.strip_prefix(":.").or(subject.strip_prefix(":*"))?;
    Some(name.find(':').map_or(subject, |end| &subject[..end + 3]))
}
