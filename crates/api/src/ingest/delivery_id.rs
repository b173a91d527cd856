//! Finds what makes a redelivery harmless: the sender's own id, or an `Idempotency-Key`.

use bytes::Bytes;
use sluice_http::input::body::parse_body;
use sluice_http::input::json::unreadable_body;
use sluice_kafka::transaction::KeyHash;

use super::mapping::IdSource;
use super::records::{part_at, text_of};
use crate::prelude::*;
use crate::produce::idempotency::{Idempotency, refuse_key, sent_key};

/// Returns the key of a request. `text` is its body in UTF-8, if the id is in there. The id that the
/// query names counts in place of an `Idempotency-Key`.
///
/// # Errors
/// 422 if the request lacks that id.
pub(super) async fn find(
    request: &RequestContext,
    source: Option<IdSource>,
    text: &Bytes,
    buffered: &Reservation,
) -> Result<Option<Idempotency>, Problem> {
    let access = &request.state().access;
    let has_fixed_query = access.fixed_query(request.caller()).is_some();
    let key = match source {
        // No signature covers the headers, so only those that the access file names may count.
        None if has_fixed_query => {
            let advice = "with a signature: name it as id_header in the webhook's query";
            return refuse_key(request.headers(), advice).map(|()| None);
        }
        None => return Ok(sent_key(request.headers())?.map(Idempotency::by_records)),
        Some(IdSource::Header(name)) => {
            let id = request.headers().get(&name).filter(|id| !id.is_empty());
            let missing =
                || invalid_field(name.as_str(), "is required, because id_header names it");
            KeyHash::new(
                &format!("id_header={name}"),
                id.ok_or_else(missing)?.as_bytes(),
            )
        }
        Some(IdSource::Pointer(pointer)) => {
            let find_id = move |body: &Bytes| {
                let json = serde_json::from_slice(body);
                let json = json.map_err(|error| unreadable_body(body, &error))?;
                let place = pointer.as_str();
                // With a boolean, all later deliveries would count as repeats.
                let is_id = |id: &String| !matches!(id.as_str(), "" | "true" | "false");
                let Some(id) = part_at(json, &pointer)?.and_then(text_of).filter(is_id) else {
                    let message =
                        format!("must have a text or a number at {place}, the id_pointer");
                    return Err(invalid_field("body", message));
                };
                Ok(KeyHash::new(&format!("id_pointer={place}"), id.as_bytes()))
            };
            parse_body(text.clone(), buffered, find_id).await?
        }
    };
    // A redelivery can differ, for example in its number of attempts, so no content is compared.
    Ok(Some(Idempotency::by_parts(key, &[])))
}
