//! Builds the [`StreamSpec`] of a stream, a page or the search for a reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use sluice_formats::{HeadersFormat, MessageFormat};
use sluice_streams::{Selection, Start, StreamSpec};

use crate::prelude::*;

/// The parameters of a query that say how records are returned.
#[derive(Clone, Copy)]
pub(crate) struct QueryFormats {
    pub(crate) key_format: Option<ApiFormat>,
    pub(crate) value_format: Option<ApiFormat>,
    pub(crate) protobuf_names: ApiProtobufNames,
    pub(crate) protobuf_defaults: Option<Flag>,
    pub(crate) as_text: Option<Flag>,
    pub(crate) headers_format: Option<ApiHeadersFormat>,
}

/// Returns the [`QueryFormats`] of a query. Each type of query has these fields itself, because
/// deserr cannot flatten a struct into another.
macro_rules! formats_of {
    ($query:ident) => {
        $crate::streams::spec::QueryFormats {
            key_format: $query.key_format,
            value_format: $query.value_format,
            protobuf_names: $query.protobuf_names,
            protobuf_defaults: $query.protobuf_defaults,
            as_text: $query.as_text,
            headers_format: $query.headers_format,
        }
    };
}
pub(crate) use formats_of;

impl QueryFormats {
    fn message_format(self, request: &RequestContext) -> MessageFormat {
        let key = self.key_format.map(|format| format.0);
        let value = self.value_format.map(|format| format.0);
        let format = if self.as_text.is_some_and(|flag| flag.0) {
            MessageFormat::text(key, value, request.state().kafka.has_schema_registry())
        } else {
            MessageFormat::new(key, value)
        };
        let defaults = self.protobuf_defaults.is_some_and(|flag| flag.0);
        format.with(self.protobuf_names.with_defaults(defaults))
    }
}

/// Returns a stream up to the end of the log. It has the records that match `requested`, and that the
/// caller may read.
pub(crate) fn stream_spec(
    request: &RequestContext,
    selection: Selection,
    start: Start,
    requested: Filter,
    formats: QueryFormats,
) -> StreamSpec {
    let caller = request.caller();
    let topics = Vec::from_iter(selection.topics.iter().cloned());
    StreamSpec {
        selection,
        start,
        offsets: BTreeMap::new(),
        stops_at_end: true,
        filter: Arc::new(caller.read_filter(requested, &topics)),
        format: formats.message_format(request),
        headers: (formats.headers_format).map_or(HeadersFormat::Object, |format| format.0),
        schema_rights: request.schema_rights(),
        identity: caller.kafka_identity(),
        principal: caller.sharing_principal().cloned(),
    }
}
