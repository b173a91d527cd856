//! A request has one type of error from its parser to its response, also across nodes. The errors of
//! the crates below become a [`Problem`] once, where they occur.
//!
//! Its [`Code`] determines the status, the title, and when a retry makes sense.

mod between_nodes;
mod common;
mod conversions;
mod record;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::borrow::Cow;
use std::time::Duration;

use serde_json::{Map, Value, json};
use sluice_access::RateLimited;
pub use sluice_api_types::errors::FieldError;
pub use sluice_api_types::problem::{Applied, Code, Origin};
use sluice_cluster::sessions::SessionLeft;
use sluice_types::Epoch;

pub use self::common::{
    body_too_large, invalid_field, invalid_fields, kafka_timeout, node_excluded, outcome_unknown,
    owner_unavailable, schema_registry_not_configured, shutting_down, timed_out, to_sentence,
    truncated_body,
};
pub use self::record::{all_records_failed, produced_record, record_problem};

/// The error of a request, which its client gets as in RFC 9457.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    pub code: Code,
    /// A text for people: what is wrong, and what to do.
    pub detail: Cow<'static, str>,
    /// Further members of the response, which depend on the code.
    pub extensions: Map<String, Value>,
    /// The cause for the log. The client does not see it.
    pub cause: Option<String>,
    /// After what time the request can be sent again, if it is known better than for the code in
    /// general.
    pub retry_after: Option<Duration>,
    /// Whether it comes from another node, which has logged it.
    pub is_logged: bool,
    /// Set if another attempt may find the recipient elsewhere. `route.rs` acts on it.
    pub relocation: Option<Relocation>,
}

/// The reason why a node did not serve a call whose recipient it should have had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relocation {
    SessionLeft(SessionLeft),
    /// The queue has stopped running here. It may be opened again, on this node or another.
    QueueClosed,
    /// The call was forwarded to a node that is not the owner. It has the current epoch of the
    /// session, if that is known.
    Misdirected(Option<Epoch>),
}

impl From<Relocation> for Problem {
    fn from(relocation: Relocation) -> Self {
        Self {
            relocation: Some(relocation),
            ..owner_unavailable()
        }
    }
}

impl Problem {
    /// Creates an error response without extension members.
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            detail: detail.into(),
            extensions: Map::new(),
            cause: None,
            retry_after: None,
            is_logged: false,
            relocation: None,
        }
    }

    /// Adds an extension member to the JSON document of the error response.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.extensions.insert(name.to_owned(), value.into());
        self
    }

    /// Adds whose rate limit was reached, and when to try again.
    pub fn with_rate_limit(mut self, limited: &RateLimited) -> Self {
        // The header has whole seconds. The request would be refused again if it came too early.
        let partial_second = u64::from(limited.wait.subsec_nanos() > 0);
        let seconds = limited.wait.as_secs().saturating_add(partial_second).max(1);
        self.retry_after = Some(Duration::from_secs(seconds));
        self.with("principal", limited.principal.as_str())
            .with("limit", limited.rate.per_second())
    }

    /// Creates the error for a fault in Sluice. The cause goes only to the log.
    pub fn internal(cause: impl Into<String>) -> Self {
        Self::new(
            Code::Internal,
            "This is an internal error of Sluice; its log has the cause under the request id.",
        )
        .with_cause(cause.into())
    }

    /// Adds the cause, which only the log gets.
    fn with_cause(mut self, cause: String) -> Self {
        self.cause = Some(cause);
        self
    }

    /// Creates the error of a handler that has panicked.
    pub fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        let message = text.unwrap_or("without a message");
        Self::internal(format!("a handler panicked: {message}"))
    }

    /// Logs the error, unless another node has. The level depends on where the cause is.
    pub fn log(&self) {
        if self.is_logged {
            return;
        }
        let info = self.code.info();
        let cause = self.cause.as_deref().unwrap_or(&self.detail);
        match (self.code, info.origin) {
            (Code::Internal | Code::SessionFailed, _) => {
                tracing::error!(code = info.code, cause, "request failed");
            }
            // The monitor logs which work is refused, instead of each request.
            (Code::NodeBusy, _) => {}
            (_, Origin::Node | Origin::Kafka | Origin::SchemaRegistry) => {
                tracing::warn!(code = info.code, cause, "request not served");
            }
            (_, Origin::Client) => {
                tracing::debug!(code = info.code, cause, "request refused");
            }
        }
    }

    /// Returns the response's JSON document.
    pub fn body(&self) -> Value {
        let info = self.code.info();
        let mut body = json!({
            "type": format!("urn:sluice:error:{}", info.code),
            "title": info.title,
            "status": info.status,
            "detail": self.detail,
            "code": info.code,
        });
        if let Value::Object(members) = &mut body {
            members.extend(self.extensions.clone());
        }
        body
    }
}
