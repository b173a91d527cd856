//! Returns the results of asynchronous produce requests.

use std::num::NonZeroUsize;

use sluice_api_types::produce::{ApiAsyncRequestId, ProduceOutcome, ProduceStatus};
use sluice_calls::problem::{all_records_failed, produced_record};
use sluice_cluster::LocalId;
use sluice_cluster::sessions::NodeProcess;
use sluice_kafka::RecordError;
use sluice_services::request_log::{MAX_PENDING_TIME, RETENTION, RequestStatus};

use super::records::with_failed_records;
use crate::prelude::*;

operation! {
    /// Returns the result of a produce request with `async=true`.
    ///
    /// Any node can serve this, for the principal that sent the request. The result is kept for 30
    /// minutes after the request has ended; then the response is 404 `request_not_found`. If the
    /// node that accepted the request is lost or has restarted, `status` is `unknown`. If that node
    /// cannot be reached but may still be running, the response is 503 `owner_unavailable`.
    STATUS: GET "/api/produce/status/{requestId}" => serve_routed(status),
    call: GetStatus,
    errors: &[&[RequestNotFound, NoQuorum, OwnerUnavailable, KafkaTimeout]],
    openapi: {
        operation_id = "produceStatus",
        params(("requestId" = ApiAsyncRequestId, Path, description = "The `requestId` in the response of the produce request")),
        responses((status = 200, description = "The status of the request, and its result if it has ended", body = ProduceOutcome)),
    }
}

/// An asynchronous produce request. Only the node that has accepted it knows its status.
#[derive(Serialize, Deserialize)]
pub(super) struct AsyncRequest(LocalId);

async fn status(request: &mut RequestContext) -> Result<Reply, Problem> {
    request.check_no_query()?;
    let text = request.path_param("requestId");
    let id = LocalId::parse(text);
    let id = id.map_err(|_| request_not_found(text))?;
    let age = request.state().clock.now().as_millis() - id.created_at.as_millis();
    if u128::from(age.max(0).unsigned_abs()) > (RETENTION + MAX_PENDING_TIME).as_millis() {
        return Err(request_not_found(text));
    }
    let status = request.call_owner(AsyncRequest(id), GetStatus).await?;
    Ok(with_failed_records(status.payload.into(), status.failed))
}

impl Recipient for AsyncRequest {
    type Node = Services;
    type Target = NodeProcess;

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let finding = node
            .ownership
            .find_process(&self.0.node.name, call.deadline(), &call.routed);
        Ok(finding.await?)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct GetStatus;

#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    payload: Payload,
    failed: Option<NonZeroUsize>,
}

impl OwnerCall for GetStatus {
    const NAME: &'static str = "produce/status";
    const EFFECT: Effect = Effect::Read;

    type To = AsyncRequest;
    type Output = Status;

    async fn run(&self, here: Here<'_, AsyncRequest>) -> Result<Self::Output, Problem> {
        let id = &here.to.0;
        let node = here.node;
        let status = match here.target {
            NodeProcess::Local => node.request_log.status(id.number, here.call.caller()),
            NodeProcess::DeclaredDead(_) | NodeProcess::Removed => None,
        };
        let outcome = match status {
            Some(status) => outcome_of(id, &status),
            None if node.identity.is(&id.node) => {
                return Err(request_not_found(&id.to_text()));
            }
            // The node is lost, or an earlier process of this node accepted the request.
            None => lost_request(id),
        };
        Ok(Status {
            payload: json_payload(&outcome)?,
            failed: outcome.failed,
        })
    }

    fn without_recipient(&self, problem: Problem, _: &Call<'_>) -> Result<Status, Problem> {
        if problem.code != Code::OwnerUnavailable {
            return Err(problem);
        }
        let detail = "The node that accepted this request cannot be reached; try again.";
        Err(Problem::new(Code::OwnerUnavailable, detail))
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(&mut output.payload)
    }
}

fn request_not_found(id: &str) -> Problem {
    Problem::new(
        Code::RequestNotFound,
        "There is no request with this id, or it ended more than 30 minutes ago: if its records were written, they are in the topic.",
    )
    .with("requests", json!([id]))
}

fn lost_request(id: &LocalId) -> ProduceOutcome {
    let error = "The node that accepted the request was lost or has restarted since then, and the outcome is unknown: the records may have been written.";
    ProduceOutcome {
        failed: None,
        request_id: ApiAsyncRequestId(id.to_text()),
        status: ProduceStatus::Unknown,
        offsets: Some(Vec::new()),
        error: Some(error.to_owned()),
    }
}

fn outcome_of(id: &LocalId, status: &RequestStatus) -> ProduceOutcome {
    let mut response = ProduceOutcome {
        failed: None,
        request_id: ApiAsyncRequestId(id.to_text()),
        status: ProduceStatus::Pending,
        offsets: None,
        error: None,
    };
    if let RequestStatus::Finished(ended) = status {
        let outcomes = &ended.outcomes;
        let topic = &ended.topic;
        let errors: Vec<&RecordError> = outcomes.iter().filter_map(|o| o.as_ref().err()).collect();
        response.status = ProduceStatus::Completed;
        response.failed = NonZeroUsize::new(errors.len());
        response.offsets = Some(outcomes.iter().map(|o| produced_record(o, topic)).collect());
        if errors.len() == outcomes.len() {
            let may_be_written =
                |error: &&RecordError| matches!(error, RecordError::OutcomeUnknown(_));
            response.status = if errors.iter().any(may_be_written) {
                ProduceStatus::Unknown
            } else {
                ProduceStatus::Failed
            };
            response.error = Some(all_records_failed(&errors, topic).detail.into_owned());
        }
    }
    response
}
