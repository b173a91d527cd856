//! Describes a route: one method of one path, what it changes, and its handler.

pub(crate) mod table;

use actix_web::http::Method;
use actix_web::http::header::HeaderMap;
use futures::future::LocalBoxFuture;
use sluice_access::Purpose;
use sluice_access::audit::AuditedAction;
use sluice_access_rules::{Caller, RequiredRights};
pub use sluice_calls::{Effect, WhenBusy};
pub use sluice_monitor::Activity;
use sluice_types::AdminRight;
pub use sluice_types::PortKind;
use utoipa::openapi::path::Operation;

use crate::openapi::Schemas;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::state::AppState;
use sluice_calls::problem::{Code, Problem};

/// The way by which a request has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entrance {
    ClientPort,
    /// The admin port, if it is private or `admin.anyone_uses_records` is set, or if the request has the
    /// [`AdminToken`](crate::AdminToken).
    TrustedAdminPort,
    /// The admin port otherwise, with `admin.open`. Without enforced rules, it serves no records.
    OpenAdminPort,
    /// The admin port otherwise. Without enforced rules, it serves only metrics and probes.
    ClosedAdminPort,
}

impl Entrance {
    pub(crate) fn of(port: PortKind, headers: &HeaderMap, state: &AppState) -> Self {
        if port == PortKind::Client {
            Self::ClientPort
        } else if state.admin_token.is_in(headers) {
            Self::TrustedAdminPort
        } else {
            state.browser_rules.admin_entrance
        }
    }

    /// Returns whether the response can show records, or anything that is taken from them, such as keys.
    /// The caller also needs the right to read their topics.
    pub fn serves_records(self, caller: &Caller) -> bool {
        matches!(self, Self::ClientPort | Self::TrustedAdminPort) || caller.has_enforced_rules()
    }
}

/// Whether a successful response of a route is JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseType {
    /// JSON. If the client does not accept it, the response is 406.
    Json,
    /// Server-Sent Events or NDJSON. If the client accepts neither, the response is 406.
    Stream,
    /// Another type, or no body.
    Other,
}

/// Who can use a route. The topics and the group of a request are checked as well
/// ([`Input::required_rights`](crate::routing::Input::required_rights)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteAccess {
    /// Everybody, even without a credential.
    Public,
    Principals,
    /// Like `Principals`, and a ticket in the query can stand in for the credential.
    PrincipalsOrTicket,
    /// Like `Principals`, and the signature of the body can stand in for the credential of a
    /// principal that may write to the `{topic}` in the path.
    PrincipalsOrSignature,
    /// Like `Principals`, for a route that only tells callers who they are. The admin port
    /// serves it even if it serves no records.
    OwnIdentity,
    Admin(AdminRight),
    /// Like `Admin` on the admin port, and like `Principals` on the client port. There, the handler
    /// must limit its response to what the caller may see.
    AdminOrPrincipals(AdminRight),
}

/// A function that serves a request from its parsing to its response.
pub type Handler = fn(RequestContext) -> LocalBoxFuture<'static, Result<Reply, Problem>>;

/// One HTTP method of one path, with its handler.
pub struct Route {
    pub method: Method,
    pub path: &'static str,
    pub access: RouteAccess,
    pub effect: Effect,
    pub audit: AuditedAction,
    pub when_busy: WhenBusy,
    pub response_type: ResponseType,
    /// The errors that this route can return, besides those of every route, in groups.
    pub errors: &'static [&'static [Code]],
    pub handler: Handler,
    /// A function that returns the operation for the OpenAPI document, and adds the schemas that it
    /// uses. `None` if the document does not list the route.
    pub describe: Option<fn(&mut Schemas) -> Operation>,
}

impl Route {
    pub(crate) fn is_acknowledgement(&self) -> bool {
        self.when_busy == WhenBusy::Acknowledge
    }

    pub(crate) fn purpose(&self) -> Purpose {
        if matches!(
            self.access,
            RouteAccess::AdminOrPrincipals(_) | RouteAccess::OwnIdentity
        ) {
            return Purpose::Inspect;
        }
        match self.when_busy {
            WhenBusy::Serve | WhenBusy::Acknowledge => Purpose::Finish,
            // Only the parsed request shows whether it has work to finish.
            WhenBusy::Refuse(Activity::Poll | Activity::Receive | Activity::Stream) => {
                Purpose::Continue
            }
            WhenBusy::Refuse(Activity::Write | Activity::Subscribe | Activity::Other) => {
                Purpose::Begin
            }
        }
    }

    /// Checks that the caller may use this route on this port.
    pub(crate) fn check_caller(&self, caller: &Caller, entrance: Entrance) -> Result<(), Problem> {
        let (admin, is_for_console) = match (self.access, entrance, self.effect) {
            (RouteAccess::Admin(right), ..) => (Some(right), false),
            (_, Entrance::ClientPort, _) => (None, false),
            (RouteAccess::AdminOrPrincipals(right), ..) => (Some(right), false),
            // The admin port also has some routes of the client port, for the console.
            (_, _, Effect::Read) => (Some(AdminRight::Read), true),
            _ => (Some(AdminRight::Write), true),
        };
        caller.check(&RequiredRights {
            admin,
            ..RequiredRights::default()
        })?;
        let is_closed = entrance == Entrance::ClosedAdminPort && !caller.has_enforced_rules();
        let is_for_anyone = matches!(
            self.access,
            RouteAccess::Public
                | RouteAccess::OwnIdentity
                | RouteAccess::Admin(AdminRight::Metrics)
        );
        if is_closed && !is_for_anyone {
            let detail = "Other machines can reach this admin port, so it serves only metrics and probes. The rest is for commands that can read admin.token_file (in Kubernetes: kubectl exec), or needs enforced access rules or admin.open.";
            return Err(Problem::new(Code::AccessDenied, detail));
        }
        let has_records = entrance.serves_records(caller);
        if is_for_console && !has_records && self.access != RouteAccess::OwnIdentity {
            let detail = "Other machines can reach this admin port, so it serves topics, records and repairs only to commands that can read admin.token_file (in Kubernetes: kubectl exec), with enforced access rules, or with admin.anyone_uses_records.";
            return Err(Problem::new(Code::AccessDenied, detail));
        }
        Ok(())
    }
}

#[cfg(test)]
impl Route {
    /// Returns a public route that changes nothing.
    pub(crate) const fn for_tests(method: Method, path: &'static str, handler: Handler) -> Self {
        Self {
            method,
            path,
            access: RouteAccess::Public,
            effect: Effect::Read,
            audit: AuditedAction::View,
            when_busy: WhenBusy::Serve,
            response_type: ResponseType::Json,
            errors: &[],
            handler,
            describe: None,
        }
    }
}

/// Declares an operation: a static [`Route`] with its part of the OpenAPI document.
///
/// - The doc comment is the description in the document.
/// - `serve_here` is for requests that every node can serve, `serve_routed` for those that
///   become a call to an owner, and `serve_stream` for those whose response is a stream of events.
/// - `access` is `Principals` and `response_type` is `Json`, unless they are given.
/// - `call` is the call that the handler makes. The route has its `effect` and its `when_busy`.
/// - Without `call`, `effect` is `Read` and `when_busy` is `Refuse(Other)`, unless they are given.
/// - `audit` is `View`, unless it is given.
/// - `query` is the struct that declares the query parameters.
/// - `body_rules` is a JSON Schema for the whole body, with rules that single fields cannot express.
/// - `openapi` has arguments of `utoipa::path`.
///
/// The short form is a reference to a route that the document leaves out, and whose response can
/// have any media type: `operation!(GET "/topics", Read View, serve_here(topics))`, or with a call
/// `operation!(POST "/offsets", Commit, SentOffsets => commit)`.
#[macro_export]
macro_rules! operation {
    ($method:ident $path:expr, $audit:ident, $call:ty => $handler:expr) => {
        &$crate::route::Route {
            effect: <$call as sluice_calls::OwnerCall>::EFFECT,
            when_busy: <$call as sluice_calls::OwnerCall>::WHEN_BUSY,
            ..$crate::operation!(@short $method $path, Read $audit, serve_routed($handler))
        }
    };
    ($method:ident $path:expr, $effect:ident $audit:ident, $($rest:tt)+) => {
        &$crate::operation!(@short $method $path, $effect $audit, $($rest)+)
    };
    (
        @short $method:ident $path:expr, $effect:ident $audit:ident,
        $serve:ident($($handler:expr)?)
        $(, access: $access:ident)?
        $(, when_busy: $when_busy:ident $(($activity:ident))?)?
    ) => {
        $crate::route::Route {
            method: actix_web::http::Method::$method,
            path: $path,
            access: [
                $($crate::route::RouteAccess::$access,)?
                $crate::route::RouteAccess::Principals,
            ][0],
            effect: $crate::route::Effect::$effect,
            audit: sluice_access::audit::AuditedAction::$audit,
            when_busy: [
                $($crate::route::WhenBusy::$when_busy $(($crate::route::Activity::$activity))?,)?
                $crate::route::WhenBusy::Refuse($crate::route::Activity::Other),
            ][0],
            response_type: $crate::route::ResponseType::Other,
            errors: &[],
            handler: |request| Box::pin($serve(request $(, $handler)?)),
            describe: None,
        }
    };
    (
        $(#[$($doc:tt)*])+
        $name:ident: $method:ident $path:tt => $serve:ident($handler:expr),
        $(access: $access:ident $(($right:ident))?,)?
        $(call: $call:ty,)?
        $(effect: $effect:ident,)?
        $(audit: $audit:ident,)?
        $(when_busy: $when_busy:ident $(($activity:ident))?,)?
        $(response_type: $response_type:ident,)?
        errors: $errors:expr,
        $(query: $query:ty,)?
        $(body_rules: $rules:expr,)?
        openapi: { $($openapi:tt)* }
    ) => {
        pub(super) static $name: $crate::route::Route = $crate::route::Route {
            method: actix_web::http::Method::$method,
            path: $path,
            access: [
                $($crate::route::RouteAccess::$access $((sluice_types::AdminRight::$right))?,)?
                $crate::route::RouteAccess::Principals,
            ][0],
            effect: [
                $(<$call as sluice_calls::OwnerCall>::EFFECT,)?
                $($crate::route::Effect::$effect,)?
                $crate::route::Effect::Read,
            ][0],
            audit: [
                $(sluice_access::audit::AuditedAction::$audit,)?
                sluice_access::audit::AuditedAction::View,
            ][0],
            when_busy: [
                $(<$call as sluice_calls::OwnerCall>::WHEN_BUSY,)?
                $($crate::route::WhenBusy::$when_busy $(($crate::route::Activity::$activity))?,)?
                $crate::route::WhenBusy::Refuse($crate::route::Activity::Other),
            ][0],
            response_type: [
                $($crate::route::ResponseType::$response_type,)?
                $crate::route::ResponseType::Json,
            ][0],
            errors: {
                #[allow(unused_imports, reason = "not every route has its own errors")]
                use sluice_calls::problem::Code::*;
                $errors
            },
            handler: |request| Box::pin($serve(request, $handler)),
            describe: Some(|schemas| {
                // The document gets method and path from the route.
                $(#[$($doc)*])+
                #[utoipa::path(get, path = $path, $($openapi)*)]
                #[allow(dead_code, reason = "utoipa describes only functions")]
                fn described() {}

                #[derive(utoipa::OpenApi)]
                #[openapi(paths(described))]
                struct Described;

                let operation = schemas.add_operation(<Described as utoipa::OpenApi>::openapi());
                $(let operation = schemas.add_query::<$query>(operation);)?
                $(schemas.add_body_rules(&operation, $rules);)?
                operation
            }),
        };
    };
}

pub const BODY_ERRORS: &[Code] = &[
    Code::MalformedJson,
    Code::BodyTooLarge,
    Code::UnsupportedMediaType,
    Code::RequestTimeout,
];

pub const KAFKA_ERRORS: &[Code] = &[
    Code::KafkaAccessDenied,
    Code::KafkaUnavailable,
    Code::KafkaUserUnavailable,
    Code::KafkaTimeout,
];

/// The errors of routes that need the owner of a session.
pub const OWNER_ERRORS: &[Code] = &[Code::NoQuorum, Code::OwnerUnavailable, Code::ShuttingDown];
