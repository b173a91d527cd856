//! Lists all routes: which handler serves a URL, who can use it, where it runs, and what it
//! changes.
//!
//! `serve_here` is for requests that every node can serve, `serve_at_owner` and `serve_session` for
//! those that only one node can. A test checks that `openapi/` describes the same routes.

use actix_web::http::Method;
use sluice_types::AdminRight::{Metrics, Read, Write};

use super::queues::{configuration, finish, receive};
use super::sessions::serve_session;
use super::sessions::{assignment, consume, description, positions, subscribe};
use super::{admin, docs, health, one_call, produce, queues, sessions, whoami};
use crate::http::dispatch::{serve_at_owner, serve_here};
use crate::http::error::Code;
use crate::http::peer_endpoints::PeerQuery;
use crate::http::route::ResponseType::{Json, Other};
use crate::http::route::RouteAccess::{Admin, Principals, Public};
use crate::http::route::{Effect, KAFKA_ERRORS, PortKind, Route};

/// The routes for clients, which nodes also forward to each other.
static CLIENT_ROUTES: [Route; 27] = [
    Route {
        method: Method::POST,
        path: "/api/consumers/subscribe",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: subscribe::SUBSCRIBE_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, subscribe::subscribe)),
    },
    Route {
        method: Method::POST,
        path: "/api/consumers/{id}/consume",
        access: Principals,
        effect: Effect::Poll,
        response_type: Json,
        errors: consume::CONSUME_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, consume::consume)),
    },
    Route {
        method: Method::POST,
        path: "/api/consumers/{id}/commit",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: positions::COMMIT_ERRORS,
        handler: |request| Box::pin(serve_session(request, positions::commit)),
    },
    Route {
        method: Method::POST,
        path: "/api/consumers/{id}/seek",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: positions::SEEK_ERRORS,
        handler: |request| Box::pin(serve_session(request, positions::seek)),
    },
    Route {
        method: Method::GET,
        path: "/api/consumers/{id}/position",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: sessions::READ_ERRORS,
        handler: |request| Box::pin(serve_session(request, positions::position)),
    },
    Route {
        method: Method::GET,
        path: "/api/consumers/{id}/assignment",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: sessions::READ_ERRORS,
        handler: |request| Box::pin(serve_session(request, assignment::assignment)),
    },
    Route {
        method: Method::PUT,
        path: "/api/consumers/{id}/assignment",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: assignment::ASSIGN_ERRORS,
        handler: |request| Box::pin(serve_session(request, assignment::assign)),
    },
    Route {
        method: Method::GET,
        path: "/api/consumers/{id}",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: sessions::READ_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, description::describe)),
    },
    Route {
        method: Method::DELETE,
        path: "/api/consumers/{id}",
        access: Principals,
        effect: Effect::Delete,
        response_type: Other,
        errors: description::DELETE_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, description::delete)),
    },
    Route {
        method: Method::GET,
        path: "/api/queues",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: &[&[Code::KafkaTimeout]],
        handler: |request| Box::pin(serve_here(request, queues::list::list)),
    },
    Route {
        method: Method::POST,
        path: "/api/queues/{queue}/receive",
        access: Principals,
        effect: Effect::Poll,
        response_type: Json,
        errors: receive::RECEIVE_ERRORS,
        handler: |request| Box::pin(serve_here(request, receive::receive)),
    },
    Route {
        method: Method::POST,
        path: "/api/queues/{queue}/ack",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: finish::FINISH_ERRORS,
        handler: |request| Box::pin(serve_here(request, finish::ack)),
    },
    Route {
        method: Method::POST,
        path: "/api/queues/{queue}/release",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: finish::FINISH_ERRORS,
        handler: |request| Box::pin(serve_here(request, finish::release)),
    },
    Route {
        method: Method::POST,
        path: "/api/queues/{queue}/reject",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: finish::FINISH_ERRORS,
        handler: |request| Box::pin(serve_here(request, finish::reject)),
    },
    Route {
        method: Method::POST,
        path: "/api/queues/{queue}/extend",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: finish::FINISH_ERRORS,
        handler: |request| Box::pin(serve_here(request, finish::extend)),
    },
    Route {
        method: Method::PUT,
        path: "/api/queues/{queue}",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: configuration::CONFIGURE_ERRORS,
        handler: |request| Box::pin(serve_here(request, configuration::configure)),
    },
    Route {
        method: Method::GET,
        path: "/api/queues/{queue}",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: queues::description::DESCRIBE_ERRORS,
        handler: |request| Box::pin(serve_here(request, queues::description::describe)),
    },
    Route {
        method: Method::DELETE,
        path: "/api/queues/{queue}",
        access: Principals,
        effect: Effect::Delete,
        response_type: Other,
        errors: configuration::DELETE_ERRORS,
        handler: |request| Box::pin(serve_here(request, configuration::delete)),
    },
    Route {
        method: Method::POST,
        path: "/api/topics/{topic}/produce",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: produce::records::PRODUCE_ERRORS,
        handler: |request| Box::pin(serve_here(request, produce::records::produce)),
    },
    Route {
        method: Method::GET,
        path: "/api/produce/status/{requestId}",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: produce::status::STATUS_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, produce::status::status)),
    },
    Route {
        method: Method::GET,
        path: "/api/whoami",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, whoami::whoami)),
    },
    Route {
        method: Method::GET,
        path: "/",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, one_call::info::root)),
    },
    Route {
        method: Method::GET,
        path: "/health",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, one_call::info::health)),
    },
    Route {
        method: Method::POST,
        path: "/consume",
        access: Principals,
        effect: Effect::Poll,
        response_type: Json,
        errors: one_call::consume::CONSUME_ERRORS,
        handler: |request| Box::pin(serve_at_owner(request, one_call::consume::consume)),
    },
    Route {
        method: Method::GET,
        path: "/messages/{topic}",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: one_call::messages::MESSAGES_ERRORS,
        handler: |request| Box::pin(serve_here(request, one_call::messages::messages)),
    },
    Route {
        method: Method::GET,
        path: "/topics",
        access: Principals,
        effect: Effect::Read,
        response_type: Json,
        errors: &[KAFKA_ERRORS],
        handler: |request| Box::pin(serve_here(request, one_call::info::topics)),
    },
    Route {
        method: Method::POST,
        path: "/produce",
        access: Principals,
        effect: Effect::Write,
        response_type: Json,
        errors: one_call::produce::PRODUCE_ERRORS,
        handler: |request| Box::pin(serve_here(request, one_call::produce::produce)),
    },
];

/// The routes of both ports.
static SHARED_ROUTES: [Route; 5] = [
    Route {
        method: Method::GET,
        path: "/livez",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, health::livez)),
    },
    Route {
        method: Method::GET,
        path: "/readyz",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: health::READYZ_ERRORS,
        handler: |request| Box::pin(serve_here(request, health::readyz)),
    },
    Route {
        method: Method::GET,
        path: "/openapi.json",
        access: Public,
        effect: Effect::Read,
        response_type: Json,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, docs::openapi)),
    },
    Route {
        method: Method::GET,
        path: "/docs",
        access: Public,
        effect: Effect::Read,
        response_type: Other,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, docs::page)),
    },
    Route {
        method: Method::GET,
        path: "/docs/{file:.*}",
        access: Public,
        effect: Effect::Read,
        response_type: Other,
        errors: &[&[Code::RouteNotFound]],
        handler: |request| Box::pin(serve_here(request, docs::file)),
    },
];

/// The routes for operators.
static ADMIN_ROUTES: [Route; 6] = [
    Route {
        method: Method::GET,
        path: "/metrics",
        access: Admin(Metrics),
        effect: Effect::Read,
        response_type: Other,
        errors: &[],
        handler: |request| Box::pin(serve_here(request, admin::metrics::metrics)),
    },
    Route {
        method: Method::GET,
        path: "/api/consumers",
        access: Admin(Read),
        effect: Effect::Read,
        response_type: Json,
        errors: &[&[Code::KafkaTimeout]],
        handler: |request| Box::pin(serve_here(request, admin::sessions::list)),
    },
    Route {
        method: Method::GET,
        path: "/api/cluster",
        access: Admin(Read),
        effect: Effect::Read,
        response_type: Json,
        errors: &[&[Code::KafkaTimeout]],
        handler: |request| Box::pin(serve_here(request, admin::nodes::show)),
    },
    Route {
        method: Method::POST,
        path: "/api/cluster/nodes/{name}/drain",
        access: Admin(Write),
        effect: Effect::Write,
        response_type: Other,
        errors: &[admin::nodes::DRAIN_ERRORS],
        handler: |request| Box::pin(serve_here(request, admin::nodes::drain)),
    },
    Route {
        method: Method::POST,
        path: "/api/cluster/nodes/{name}/undrain",
        access: Admin(Write),
        effect: Effect::Write,
        response_type: Other,
        errors: &[admin::nodes::UNDRAIN_ERRORS],
        handler: |request| Box::pin(serve_here(request, admin::nodes::undrain)),
    },
    Route {
        method: Method::DELETE,
        path: "/api/cluster/nodes/{name}",
        access: Admin(Write),
        effect: Effect::Delete,
        response_type: Other,
        errors: &[admin::nodes::REMOVE_ERRORS],
        handler: |request| Box::pin(serve_here(request, admin::nodes::remove)),
    },
];

/// The queries that only other nodes send.
pub(super) static PEER_QUERIES: [PeerQuery; 1] = [PeerQuery {
    path: queues::description::QUEUE_USE_PATH,
    handler: queues::description::local_status,
}];

/// Returns the routes that nodes forward to each other: those for clients.
pub(super) fn forwarded_routes() -> impl Iterator<Item = &'static Route> {
    CLIENT_ROUTES.iter()
}

/// Returns the routes of a port.
pub(super) fn routes_of_port(port: PortKind) -> impl Iterator<Item = &'static Route> {
    let routes: &[Route] = match port {
        PortKind::Client => &CLIENT_ROUTES,
        PortKind::Admin => &ADMIN_ROUTES,
    };
    routes.iter().chain(&SHARED_ROUTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::AuditedAction;

    #[test]
    fn the_audit_log_names_everything_that_changes_something() {
        let routes = routes_of_port(PortKind::Client).chain(routes_of_port(PortKind::Admin));
        for route in routes.filter(|route| route.effect != Effect::Read) {
            let action = AuditedAction::of(&route.method, route.path);
            assert_ne!(
                action,
                AuditedAction::View,
                "{} {}",
                route.method,
                route.path
            );
        }
    }
}
