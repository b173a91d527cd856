//! Creates tickets, which stand in for a credential in the URL of a stream.

use std::time::Duration;

use sluice_access_rules::TicketKeys;
use sluice_api_types::access::{TicketRequest, TicketResponse};

use crate::prelude::*;

pub(crate) static API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client], "access", &[&CREATE_TICKET]);

operation! {
    /// Returns a ticket, which stands in for your credential in the URL of a stream.
    ///
    /// `EventSource` cannot send headers, so it sends `?ticket=…`. A ticket has your rights, and is
    /// valid at every node, any number of times, but only for streams. It ends no later than your
    /// credential, and its streams end with it.
    CREATE_TICKET: POST "/api/tickets" => serve_here(create_ticket),
    effect: Read,
    audit: CreateTicket,
    errors: &[BODY_ERRORS, &[TicketsNotConfigured]],
    openapi: {
        operation_id = "create_ticket",
        request_body = Option<TicketRequest>,
        responses((status = 200, description = "The ticket", body = TicketResponse)),
    }
}

struct Lifetime(Duration);

impl Input for Lifetime {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let body = request.read_json().await?;
        let body: TicketRequest = Fields::from_body(body, request.query_errors()).parse()?;
        Ok(Self(body.lifetime_ms.millis()))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

async fn create_ticket(request: &RequestContext, lifetime: Lifetime) -> Result<Reply, Problem> {
    if request.caller().has_kafka_login() {
        // Another node would need the password, and proxies log the URL with the ticket.
        let detail = "A ticket cannot stand in for a Kafka login: open the stream with the header Authorization.";
        return Err(Problem::new(Code::AccessDenied, detail));
    }
    let access = &request.state().access;
    let Some((ticket, end)) = access.create_ticket(request.caller(), lifetime.0) else {
        let detail = format!(
            "Tickets need a cluster.secret of at least {} bytes, which the operator must configure.",
            TicketKeys::MIN_SECRET_BYTES
        );
        return Err(Problem::new(Code::TicketsNotConfigured, detail));
    };
    Reply::json(&TicketResponse {
        expires_at: end.as_millis(),
        ticket,
    })
}
