//! Migrates the sessions of an export from before 0.1.0, as commit `64ec0c12` writes it.
//!
//! Such a file also says that it has version 1 and release 0.1.0, so only its sessions show their
//! layout: their filter has `claims`. Their ids stay without a principal, as do those of sessions
//! that are older than the access rules, and so they also keep their place in Kafka's group.

use serde_json::Value;

/// Returns whether the session is a consumer instance of the REST Proxy's API whose id is a hash of
/// its name. Today's id contains the name, so no request could reach the session, and it would only
/// keep its partitions from the instance that replaces it.
pub(super) fn is_unnamed_instance(session: &Value) -> bool {
    let options = &session["spec"]["options"];
    options["filter"]["claims"].is_object() && options["rest_instance"].is_object()
}

/// Moves the claims of a session's token from its filter to its principal. Without them, the next
/// check of the access rules would end the session.
pub(super) fn move_claims(session: &mut Value) {
    let filter = session.pointer_mut("/spec/options/filter");
    let filter = filter.and_then(Value::as_object_mut);
    let Some(claims) = filter.and_then(|filter| filter.remove("claims")) else {
        return;
    };
    if let Some(Value::Object(principal)) = session.pointer_mut("/spec/principal") {
        principal.insert("claims".to_owned(), claims);
    }
}
