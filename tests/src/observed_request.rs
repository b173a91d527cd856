//! Sends the requests of simulated clients to the nodes in turn, and records how each one ends.

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::checker::{ObservedRequest, RequestOutcome};
use crate::{ApiResponse, EntryNodes};

/// How long after the deadline the client gives up.
const GIVE_UP_DELAY: Duration = Duration::from_secs(6);

/// The delay before a retry after a connection error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// An HTTP request of a simulated client.
#[derive(Debug)]
pub(crate) struct SimulatedRequest<'a> {
    /// The session's id, or another name of the client.
    pub(crate) client: &'a str,
    /// The kind of request, in one word.
    pub(crate) operation: &'static str,
    pub(crate) method: Method,
    pub(crate) path: &'a str,
    /// Null sends no body.
    pub(crate) body: Value,
    /// How long the node may take.
    pub(crate) deadline: Duration,
}

impl SimulatedRequest<'_> {
    /// Sends the request to the next node. Returns the response, if there is one, and what the
    /// checker has to know. `now` returns the time of the history.
    pub(crate) async fn send(
        self,
        entry_nodes: &EntryNodes,
        now: impl Fn() -> Duration,
    ) -> (Option<ApiResponse>, ObservedRequest) {
        let (node, client) = entry_nodes.next_client();
        let deadline = self.deadline;
        let mut request = client
            .request(self.method, self.path)
            .timeout(deadline + GIVE_UP_DELAY)
            .header("x-request-timeout-ms", deadline.as_millis().to_string());
        if !self.body.is_null() {
            request = request.json(&self.body);
        }
        let began = now();
        let result = client.send(request).await.into_result();
        let ended = now();
        if !matches!(&result, Ok(response) if response.status < 500) {
            entry_nodes.disconnect();
        }
        let outcome = match &result {
            Ok(response) => RequestOutcome::Responded {
                status: response.status,
                code: response["code"].as_str().unwrap_or_default().to_owned(),
                retry_after: response.header("retry-after").is_some(),
                detail: response["detail"].as_str().unwrap_or_default().to_owned(),
            },
            Err(error) if error.is_timeout() => RequestOutcome::TimedOut,
            Err(error) if error.is_connect() => RequestOutcome::NotConnected(format!("{error:?}")),
            Err(error) => RequestOutcome::ConnectionBroken(format!("{error:?}")),
        };
        let observed = ObservedRequest {
            session: self.client.to_owned(),
            operation: self.operation,
            node,
            began,
            ended,
            deadline,
            outcome,
        };
        (result.ok(), observed)
    }
}

/// Waits before the next request of a client: as long as `Retry-After` says, or a moment if there
/// was no response.
pub(crate) async fn pause_after(response: Option<&ApiResponse>) {
    match response {
        Some(response) => {
            let seconds = response.header("retry-after").and_then(|s| s.parse().ok());
            if let Some(seconds) = seconds {
                sleep(Duration::from_secs(seconds)).await;
            }
        }
        None => sleep(RETRY_DELAY).await,
    }
}
