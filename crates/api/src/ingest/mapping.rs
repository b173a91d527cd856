//! Reads from the query and the headers of a request how its body becomes records.

use actix_web::http::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use bytes::Bytes;
use percent_encoding::percent_decode;
use sluice_access::webhook::signature_headers;
use sluice_access_rules::Signing;
use sluice_kafka::Compression;
use sluice_types::{JsonPointer, RecordHeaders};
use utoipa::IntoParams;

use crate::prelude::*;

/// Each level of a pointer costs one pass over each record.
const MAX_HEADER_POINTERS: usize = 4;

/// The headers that must not be copied, because all readers of the topic would get the credential.
const SECRET_HEADERS: [&str; 4] = [
    "authorization",
    "proxy-authorization",
    "cookie",
    "x-api-key",
];

/// With the body and its signature, every reader of the topic could send the request again.
const COPIED_SIGNATURE: &str = "cannot name a signature that is a credential for this topic";

const NDJSON_TYPES: [&str; 4] = [
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
    "application/jsonlines",
];

/// The headers that every CloudEvent in binary mode has (HTTP Protocol Binding 1.0, section 3.1).
const CLOUD_EVENT_HEADERS: [&str; 4] = ["ce-specversion", "ce-id", "ce-source", "ce-type"];

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub(super) struct IngestQuery {
    /// How the body is split into records; by default `lines` if its type is NDJSON, `array` with `array_pointer`, and otherwise `none`
    split: Option<ApiSplit>,
    /// Where the array is in the body, as a JSON Pointer such as `/alerts`; by default the body is the array
    array_pointer: Option<Pointer>,
    /// The key of all records. At most one of `key`, `key_header` and `key_pointer` can be given
    key: Option<Text<1000>>,
    /// The request header whose value is the key
    key_header: Option<CopiedHeader>,
    /// Where the key is in each record, as a JSON Pointer such as `/repository/id`. A record without a text, number or boolean there has no key
    key_pointer: Option<Pointer>,
    /// The request header with the sender's id of the delivery, such as `X-GitHub-Delivery`. A body whose id has been written is not written again, whatever its content
    id_header: Option<CopiedHeader>,
    /// Where that id is in the body, as a JSON Pointer such as `/id`. It cannot be given together with `id_header`
    id_pointer: Option<Pointer>,
    /// How batches are compressed for Kafka; by default the node's `compression.type`, and otherwise `none`
    compression: Option<ApiCompression>,
    /// The challenge of Microsoft Graph, in a request without a body. It is the response, and nothing is written
    #[deserr(rename = "validationToken")]
    #[schema(rename = "validationToken")]
    validation_token: Option<Text<1024>>,
    /// Whether a `GET` of this URL gets 200, for a sender that checks it that way. It has no effect on a `POST`
    #[allow(dead_code, reason = "it is part of the sender's only URL")]
    allow_get: Option<Flag>,
}

/// The parameters that can be repeated.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "it only describes the parameters")]
pub(super) struct HeaderParameters {
    /// A header for all records: `NAME=TEXT`
    #[param(required = false, inline)]
    header: Vec<FixedHeader>,
    /// A request header that all records get, with its name in lower case. Not one with a credential
    #[param(required = false, inline)]
    copy_header: Vec<CopiedHeader>,
    /// A header from each record: `NAME=POINTER`, such as `level=/log/level`
    #[param(required = false, max_items = 4, inline)]
    header_pointer: Vec<HeaderPointer>,
}

#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^[^=]+=")]
struct FixedHeader(());

#[derive(ToSchema)]
#[schema(value_type = String, pattern = "^[^=]+=(/([^/~]|~[01])*){1,16}$")]
struct HeaderPointer(());

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Split {
    None,
    Lines,
    Array,
}

choice! {
    /// What becomes a record: the whole body, each line that is not empty, or each item of a JSON
    /// array.
    ApiSplit(Split) as "Split" { None = "none", Lines = "lines", Array = "array" }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct Pointer(JsonPointer);

inline_schema!(Pointer = json!({"type": "string", "pattern": "^(/([^/~]|~[01])*){1,16}$"}));

impl Pointer {
    fn parse(text: &str) -> Result<Self, String> {
        let pointer = text.parse().ok().filter(|_| !text.is_empty());
        let wrong = || must_be(sluice_types::InvalidJsonPointer, &text.into());
        pointer.map(Self).ok_or_else(wrong)
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct CopiedHeader(HeaderName);

inline_schema!(
    CopiedHeader = json!({"type": "string", "pattern": "^[A-Za-z0-9!#$%&'*+.^_`|~-]+$"})
);

impl CopiedHeader {
    fn parse(text: &str) -> Result<Self, String> {
        let name = HeaderName::try_from(text).ok();
        let name = name.filter(|name| !SECRET_HEADERS.contains(&name.as_str()));
        let allowed = "the name of a request header that has no credential";
        name.map(Self).ok_or_else(|| must_be(allowed, &text.into()))
    }
}

/// Where a request has the id by which a redelivery is recognised.
#[derive(Clone)]
pub(super) enum IdSource {
    Header(HeaderName),
    Pointer(JsonPointer),
}

/// How a body is split, and which keys and headers its records get.
pub(super) struct Mapping {
    pub(super) split: Split,
    pub(super) array_pointer: Option<JsonPointer>,
    pub(super) key: Option<Bytes>,
    pub(super) key_pointer: Option<JsonPointer>,
    /// Whether keys are JSON, for a topic that converts them with their schema.
    pub(super) has_json_keys: bool,
    /// The headers that are the same for all records.
    pub(super) headers: RecordHeaders,
    pub(super) header_pointers: Vec<(String, JsonPointer)>,
    pub(super) id: Option<IdSource>,
    pub(super) compression: Option<Compression>,
    pub(super) validation_token: Option<String>,
}

/// Checks the `query` of a principal in the access file.
///
/// # Errors
/// What is wrong with its parameters.
pub fn check_ingest_query(signing: &Signing) -> Result<(), String> {
    let query = Some(signing.query.as_str());
    let signatures = signature_headers(signing.scheme);
    let parsed = Mapping::parse(
        "",
        query,
        &HeaderMap::new(),
        signatures,
        FieldErrors::default(),
    );
    parsed
        .map(drop)
        .map_err(|problem| problem.detail.into_owned())
}

impl Mapping {
    /// Leaves out the header that would name the type of the body, and not of the converted value.
    pub(super) fn remove_content_type(&mut self) {
        let headers = self.headers.iter().map(|it| (it.name, it.value));
        let others = headers.filter(|(name, _)| *name != b"content-type");
        self.headers = others.collect();
    }

    /// Returns whether a key or a header comes from the JSON of each record.
    pub(super) fn has_pointers(&self) -> bool {
        self.key_pointer.is_some() || !self.header_pointers.is_empty()
    }

    /// Returns how often the body is read: once, and again for each level of each pointer.
    pub(super) fn passes(&self) -> usize {
        let of_headers = self.header_pointers.iter().map(|(_, pointer)| pointer);
        let pointers = of_headers
            .chain(&self.key_pointer)
            .chain(&self.array_pointer);
        1 + pointers.map(|it| it.names().count()).sum::<usize>()
    }

    /// `sent` are the headers of the request, and `errors` those that it has so far. `signatures`
    /// names the headers that are a credential for its topic. With `fixed_query`, which is from the
    /// access file, only the headers that it names have an effect: no signature covers the others.
    pub(super) fn parse(
        query: &str,
        fixed_query: Option<&str>,
        sent: &HeaderMap,
        signatures: &[&str],
        mut errors: FieldErrors,
    ) -> Result<Self, Problem> {
        let mut mapping = Self {
            split: Split::None,
            array_pointer: None,
            key: None,
            key_pointer: None,
            has_json_keys: false,
            headers: RecordHeaders::default(),
            header_pointers: Vec::new(),
            id: None,
            compression: None,
            validation_token: None,
        };
        if !query.is_empty() && fixed_query.is_some_and(|fixed| fixed != query) {
            errors.add(
                "query",
                "must be left out, because a signature does not cover it: set this sender's query in the access file",
            );
        }
        let query = fixed_query.unwrap_or(query);
        let is_cloud_event = fixed_query.is_none() && sent.contains_key(CLOUD_EVENT_HEADERS[0]);
        if is_cloud_event {
            mapping.add_cloud_event(sent, &mut errors);
        }
        let is_signature = |name: &str| signatures.iter().any(|it| name.eq_ignore_ascii_case(it));
        let mut fields = Fields::<IngestQuery>::from_query(query, errors);
        for (name, given) in fields.repeated(query, &["header", "copy_header", "header_pointer"]) {
            if name == "copy_header" && is_signature(&given) {
                fields.add_error(&name, COPIED_SIGNATURE);
            } else if let Err(message) = mapping.add_header(&name, &given, sent) {
                fields.add_error(&name, message);
            }
        }
        let key_header = fields.value("key_header").and_then(Value::as_str);
        if key_header.is_some_and(is_signature) {
            fields.add_error("key_header", COPIED_SIGNATURE);
        }
        check_combinations(&mut fields, is_cloud_event);
        let query = fields.parse()?;

        let content_type = sent.get(CONTENT_TYPE).filter(|_| fixed_query.is_none());
        let media_type = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
        let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
        mapping.split = match query.split {
            Some(split) => split.0,
            None if query.array_pointer.is_some() => Split::Array,
            None if NDJSON_TYPES.contains(&&*media_type) && !is_cloud_event => Split::Lines,
            None => Split::None,
        };
        if content_type.is_some() && mapping.split == Split::None {
            mapping.copy_once(&CONTENT_TYPE, sent);
        }
        if query.key.is_some() || query.key_header.is_some() || query.key_pointer.is_some() {
            let of_header = query.key_header.and_then(|name| sent.get(name.0));
            let of_header = of_header.map(|value| Bytes::copy_from_slice(value.as_bytes()));
            mapping.key = query.key.map(|key| key.0.into()).or(of_header);
        }
        mapping.key_pointer = query.key_pointer.map(|pointer| pointer.0);
        mapping.array_pointer = query.array_pointer.map(|pointer| pointer.0);
        let id_header = query.id_header.map(|name| IdSource::Header(name.0));
        mapping.id = id_header.or(query.id_pointer.map(|pointer| IdSource::Pointer(pointer.0)));
        mapping.compression = query.compression.map(|chosen| chosen.0);
        mapping.validation_token = query.validation_token.map(|token| token.0);
        Ok(mapping)
    }

    /// Adds one of the [`HeaderParameters`].
    fn add_header(&mut self, parameter: &str, given: &str, sent: &HeaderMap) -> Result<(), String> {
        let split = |form: &str| {
            let parts = given.split_once('=').filter(|(name, _)| !name.is_empty());
            parts.ok_or_else(|| must_be(form, &given.into()))
        };
        match parameter {
            "header" => {
                let (name, text) = split("NAME=TEXT, such as source=github")?;
                self.headers.push(name.as_bytes(), Some(text.as_bytes()));
            }
            "copy_header" => {
                let CopiedHeader(name) = CopiedHeader::parse(given)?;
                self.copy_once(&name, sent);
            }
            _ if self.header_pointers.len() == MAX_HEADER_POINTERS => {
                return Err(format!("can be given at most {MAX_HEADER_POINTERS} times"));
            }
            _ => {
                let (name, pointer) = split("NAME=POINTER, such as level=/log/level")?;
                let Pointer(pointer) = Pointer::parse(pointer)?;
                self.header_pointers.push((name.to_owned(), pointer));
            }
        }
        Ok(())
    }

    /// Adds all values of a request header, unless the records have one with this name. So a short
    /// query cannot multiply a long header.
    fn copy_once(&mut self, name: &HeaderName, sent: &HeaderMap) {
        let values = sent.get_all(name);
        let name = name.as_str().as_bytes();
        if self.headers.iter().all(|header| header.name != name) {
            for value in values {
                self.headers.push(name, Some(value.as_bytes()));
            }
        }
    }

    /// Adds the attributes of a CloudEvent as `ce_` headers, and its `partitionkey` as the key
    /// (Kafka Protocol Binding 1.0, sections 3.1 and 3.2).
    fn add_cloud_event(&mut self, sent: &HeaderMap, errors: &mut FieldErrors) {
        for name in CLOUD_EVENT_HEADERS {
            if sent.get(name).is_none_or(|value| value.is_empty()) {
                errors.add(name, "is a header that every CloudEvent needs");
            }
        }
        let attributes = sent.iter().filter_map(|(name, value)| {
            let value = Vec::from_iter(percent_decode(value.as_bytes()));
            Some((name.as_str().strip_prefix("ce-")?, value))
        });
        let mut attributes: Vec<_> = attributes.collect();
        attributes.sort();
        for (name, value) in attributes {
            self.headers
                .push(format!("ce_{name}").as_bytes(), Some(&value));
            if name == "partitionkey" {
                self.key = Some(value.into());
            }
        }
    }
}

fn check_combinations(fields: &mut Fields<IngestQuery>, is_cloud_event: bool) {
    let keys = ["key", "key_header", "key_pointer"].into_iter();
    if let [first, second, ..] = Vec::from_iter(keys.filter(|name| fields.has(name)))[..] {
        fields.add_error(second, format!("cannot be given together with {first}"));
    }
    if fields.has("id_header") && fields.has("id_pointer") {
        fields.add_error("id_pointer", "cannot be given together with id_header");
    }
    let split = fields.value("split").cloned();
    let has_pointer = fields.has("array_pointer");
    if is_cloud_event && (has_pointer || split.as_ref().is_some_and(|split| split != "none")) {
        fields.add_error("split", "must be none, because a CloudEvent is one record");
    } else if has_pointer && split.is_some_and(|split| split != "array") {
        fields.add_error("array_pointer", "can be given only with split=array");
    }
}
