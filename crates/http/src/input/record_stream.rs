//! Reads the body of a produce request in parts, for as long as its client sends records. The
//! limits and the access rules apply to each part as they do to a whole request.

use actix_web::dev::Payload;
use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt};
use sluice_access::audit::{AuditedAction, AuditedRequest, Counts, Operation};
use sluice_access_rules::RequiredRights;
use sluice_runtime::Reservation;
use sluice_types::Limit;
use tokio::time::{Instant, sleep, sleep_until};

use crate::connection::expect_continue::ask_for_body;
use crate::input::body::check_content_type;
use crate::input::charset::Charset;
use crate::input::decompress::BodyCodec;
use crate::request::context::{RequestContext, request_timeout};
use sluice_calls::problem::{Code, Problem, shutting_down};

pub struct RecordStream {
    pub request: RequestContext,
    payload: Payload,
    decoder: Decoder,
    /// A future that ends when the caller's credential does, or when the node stops.
    end: LocalBoxFuture<'static, Problem>,
    operation: Operation,
}

impl RecordStream {
    /// Returns whether a body can be read in parts. One that must be decoded is read as a whole.
    pub fn can_read(headers: &HeaderMap) -> bool {
        matches!(BodyCodec::of(headers), Ok(None))
            && Charset::declared(headers).is_ok_and(|charset| charset == Charset::UTF_8)
    }

    /// Opens a body that it [can read](Self::can_read).
    ///
    /// # Errors
    /// 415 if the body is not declared as JSON.
    pub async fn open(mut request: RequestContext) -> Result<Self, Problem> {
        check_content_type(request.headers(), request.dialect)?;
        // A stream is mostly idle, and reads no further records while it writes.
        request.gate.open = None;
        let access_end = request.access_end(&RequiredRights::default());
        let stopping = request.state().streams.wait_for_end();
        let end = async move {
            tokio::select! {
                problem = access_end => problem,
                () = stopping => shutting_down(),
            }
        };
        Ok(Self {
            payload: ask_for_body(request.take_payload()).await,
            decoder: UTF_8.new_decoder_with_bom_removal(),
            end: end.boxed_local(),
            operation: Operation {
                action: AuditedAction::Produce,
                ..request.end_of_stream()
            },
            request,
        })
    }

    /// Returns an empty part of the producers' budget.
    pub fn begin_buffering(&self) -> Reservation {
        let budget = self.request.state().guarded.produce_budget();
        budget.of(self.request.caller().sharing_principal()).begin()
    }

    /// Returns the next text of the body, and counts it in `buffered`; `None` at its end. A
    /// caller that is over its rate is slowed down. The time limits of the request begin again.
    ///
    /// # Errors
    /// If nothing arrives by `until`, or the caller no longer has the `required` rights. The stream
    /// must not be used after an error.
    pub async fn next(
        &mut self,
        required: &RequiredRights<'_>,
        buffered: &mut Reservation,
        until: Instant,
    ) -> Result<Option<Bytes>, Problem> {
        let request = &self.request;
        let payload = &mut self.payload;
        let decoder = &mut self.decoder;
        let reading = async {
            let Some(part) = payload.next().await else {
                return Ok(None);
            };
            let part =
                part.map_err(|_| Problem::new(Code::MalformedJson, "The body is incomplete."))?;
            loop {
                let caller = request.caller_after_wait()?;
                caller.check(required)?;
                let limited = request.state().limits.begin_records(&caller);
                match limited
                    .map(|limited| limited.iter().for_each(|it| it.add(part.len())))
                    .map_err(Problem::from)
                {
                    Ok(()) => break,
                    Err(problem) => sleep(problem.retry_after.ok_or(problem)?).await,
                }
            }
            buffered
                .try_grow(part.len() as u64)
                .map_err(|_| Limit::ProduceBufferBytes)?;
            decode(decoder, &part).map(Some)
        };
        let part = tokio::select! {
            biased;
            problem = &mut self.end => Err(problem),
            part = reading => part,
            () = sleep_until(until) => Err(request_timeout()),
        };
        self.request.restart_times();
        part
    }

    /// Adds written records to the audit log, which has already recorded the request itself.
    pub fn audit(&self, records: usize, bytes: usize) {
        let audit = &self.request.state().access.audit;
        if !audit.is_on() {
            return;
        }
        let request = AuditedRequest {
            request_id: self.request.request_id.to_str().unwrap_or_default(),
            address: None,
            operation: self.operation.clone(),
            session: None,
            target: None,
            selection: None,
            resets: None,
            change: None,
            push: None,
        };
        let counts = Counts {
            requests: 1,
            records: Some(records as u64),
            bytes: Some(bytes as u64),
        };
        audit.record(request, counts);
    }
}

/// Decodes the next part of a body. The decoder keeps a character that the part cuts.
fn decode(decoder: &mut Decoder, part: &[u8]) -> Result<Bytes, Problem> {
    let max_length = decoder.max_utf8_buffer_length_without_replacement(part.len());
    let mut text = String::with_capacity(max_length.unwrap_or_default());
    match decoder.decode_to_string_without_replacement(part, &mut text, false) {
        (DecoderResult::InputEmpty, _) => Ok(text.into()),
        _ => Err(Problem::new(
            Code::MalformedJson,
            "The body is not valid UTF-8.",
        )),
    }
}
