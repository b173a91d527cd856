//! Creates the OpenAPI document of each port.
//!
//! Parameters and bodies come from the operations. The errors and the headers that all requests
//! share are added here, from the routes and the error codes, so they always match the code.

mod errors;
mod schemas;

use serde_json::{Value, json};
use sluice_api_types::fields::ApiTopicName;
use sluice_api_types::problem::{ApiProblem, Code};
use utoipa::openapi::path::{HttpMethod, Operation, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{
    Components, Content, Header, HeaderBuilder, ObjectBuilder, OpenApi, RefOr, Required, Schema,
    Type,
};

pub use schemas::{Schemas, field_among, fields_absent, fields_present};
pub use sluice_api_types::schema::{INLINE, schema_from_json};

use crate::api_definition::ApiDefinition;
use crate::reply::JSON;
use crate::request::times::TIMEOUT_HEADER;
use crate::route::{PortKind, Route, RouteAccess};

#[derive(utoipa::OpenApi)]
#[openapi(info(
    title = "Sluice",
    description = include_str!("introduction.md")
))]
struct ClientApi;

#[derive(utoipa::OpenApi)]
#[openapi(info(
    title = "Sluice: operations",
    description = "The admin port, for operators: metrics, sessions, groups, queues, events, and the nodes of the cluster. The console at /console shows all of this."
))]
struct AdminApi;

/// An OpenAPI document.
#[derive(serde::Serialize)]
pub struct Document {
    #[serde(flatten)]
    paths: OpenApi,
    /// As a JSON value, because utoipa would write the keywords of a schema in random order.
    components: Value,
}

impl Document {
    /// Offers the scheme Basic wherever a token can be sent.
    pub fn add_kafka_logins(&mut self) {
        self.components["securitySchemes"][BASIC] = json!({
            "type": "http",
            "scheme": "basic",
            "description": "A Kafka user and its password. Kafka's ACLs decide what it may do",
        });
        let items = self.paths.paths.paths.values_mut();
        let operations = items.flat_map(|it| {
            [
                &mut it.get,
                &mut it.put,
                &mut it.post,
                &mut it.patch,
                &mut it.delete,
            ]
        });
        let of_operations = operations.flatten().map(|it| &mut it.security);
        for alternatives in of_operations.chain([&mut self.paths.security]).flatten() {
            // In Ruby's client, the last scheme wins.
            alternatives.insert(0, requirement(BASIC));
        }
    }
}

/// Describes the APIs that a port serves. With access rules, the document says which requests need
/// a credential. Only APIs with the dialect of Sluice can have described routes.
pub fn create_document(
    apis: &[&ApiDefinition],
    port: PortKind,
    has_access_rules: bool,
) -> Document {
    let mut document = match port {
        PortKind::Client => <ClientApi as utoipa::OpenApi>::openapi(),
        PortKind::Admin => <AdminApi as utoipa::OpenApi>::openapi(),
    };
    document.info.version = env!("CARGO_PKG_VERSION").to_owned();
    document.security = Some(optional_credential());
    let mut schemas = Schemas::default();
    // utoipa does not collect the schemas of path parameters.
    schemas.add::<ApiTopicName>();
    for api in apis.iter().filter(|api| api.is_on_port(port)) {
        for route in api.routes {
            let Some(describe) = route.describe else {
                continue;
            };
            let mut operation = describe(&mut schemas);
            operation.tags = Some(vec![api.tag.to_owned()]);
            complete_operation(&mut operation, route, &mut schemas);
            if has_access_rules {
                require_credential(&mut operation, route);
            }
            let method = serde_json::from_value(route.method.as_str().to_lowercase().into());
            let method: HttpMethod = method.expect("OpenAPI knows the methods of all routes");
            document
                .paths
                .add_path_operation(route.path, vec![method], operation);
        }
    }
    let mut components = schemas.into_components();
    add_schemes(&mut components);
    // Otherwise, the member would be written twice.
    document.components = None;
    Document {
        paths: document,
        components: json!(components),
    }
}

/// Adds what all operations have in common, and the errors of the route.
fn complete_operation(operation: &mut Operation, route: &Route, schemas: &mut Schemas) {
    let parameters = operation.parameters.get_or_insert_default();
    parameters.extend(common_headers().map(RefOr::T));
    let mut codes = route.errors.iter().copied().flatten();
    if codes.any(|code| *code == Code::PreconditionFailed) {
        parameters.extend(precondition_headers().map(RefOr::T));
    }
    schemas.add_body_keywords(operation, json!({"additionalProperties": false}));
    if let Some(RefOr::T(body)) = &mut operation.request_body
        && let Some(content) = body.content.get_mut(JSON)
    {
        refuse_null(content);
    }
    for response in operation.responses.responses.values_mut() {
        if let RefOr::T(response) = response {
            let id = RefOr::T(request_id_header());
            response.headers.insert("x-request-id".to_owned(), id);
        }
    }
    let errors = errors::error_responses(route, schemas.add::<ApiProblem>());
    let errors = errors.map(|(status, response)| (status, RefOr::T(response)));
    operation.responses.responses.extend(errors);
}

/// Corrects the schema of an optional body. It is derived as one that can be `null`, but `null` is
/// refused.
fn refuse_null(content: &mut RefOr<Content>) {
    let RefOr::T(content) = content else { return };
    let Some(RefOr::T(Schema::OneOf(either))) = &content.schema else {
        return;
    };
    let reference = either
        .items
        .iter()
        .find(|item| matches!(item, RefOr::Ref(_)));
    if let Some(reference) = reference.cloned() {
        content.schema = Some(reference);
    }
}

fn request_id_header() -> Header {
    let description = "The id of the request: the client's own, otherwise a new UUID";
    response_header(description, Type::String)
}

fn response_header(description: &str, kind: Type) -> Header {
    HeaderBuilder::new()
        .description(Some(description))
        .schema(Some(ObjectBuilder::new().schema_type(kind).build()))
        .build()
}

fn header(name: &str, description: &str, schema: ObjectBuilder) -> Parameter {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some(description))
        .schema(Some(schema.build()))
        .build()
}

fn precondition_headers() -> [Parameter; 2] {
    [
        header(
            "if-match",
            "The `etag` of the target, with its quotes. If the target has another one, nothing changes",
            ObjectBuilder::new().schema_type(Type::String),
        ),
        header(
            "if-none-match",
            "With `*`, nothing changes if the target exists",
            ObjectBuilder::new().schema_type(Type::String),
        ),
    ]
}

fn common_headers() -> [Parameter; 3] {
    [
        header(
            "x-request-id",
            "The request's id: 1 to 128 visible ASCII characters; the response has the same id",
            ObjectBuilder::new().schema_type(Type::String),
        ),
        header(
            TIMEOUT_HEADER,
            "Lowers the deadline of the request, in milliseconds. It cannot raise the deadline",
            ObjectBuilder::new()
                .schema_type(Type::Integer)
                .minimum(Some(1)),
        ),
        header(
            "traceparent",
            "The W3C trace context, for the log",
            ObjectBuilder::new().schema_type(Type::String),
        ),
    ]
}

/// The only scheme for keys and tokens, although a node accepts them in other headers too. The Ruby
/// client of openapi-generator sends every scheme of an operation, even those without a value, so
/// an empty `Basic` would replace its token.
const BEARER: &str = "bearer";
/// Only a node with Kafka logins offers it, for the same reason.
const BASIC: &str = "basic";
const TICKET: &str = "ticket";

/// Adds the HTTP authentication schemes to the OpenAPI document, so that generated clients and the
/// page at `/docs` can send a credential.
fn add_schemes(components: &mut Components) {
    let description = "An API key, or a token. A node also accepts it in the header `X-API-Key`, \
        or as the password of Basic authentication";
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some(description));
    components.add_security_scheme(BEARER, SecurityScheme::Http(bearer.build()));
    let ticket =
        ApiKeyValue::with_description(TICKET, "A ticket from POST /api/tickets, for streams");
    components.add_security_scheme(TICKET, SecurityScheme::ApiKey(ApiKey::Query(ticket)));
}

fn requirement(scheme: &str) -> SecurityRequirement {
    SecurityRequirement::new(scheme, Vec::<String>::new())
}

/// Returns the default of all operations: a credential can be sent, but need not be. Without it, a
/// client that is generated from a node without access rules would never send its token.
fn optional_credential() -> Vec<SecurityRequirement> {
    vec![SecurityRequirement::default(), requirement(BEARER)]
}

/// Marks the OpenAPI operation of a route as needing a credential, unless the route is public.
fn require_credential(operation: &mut Operation, route: &Route) {
    if route.access != RouteAccess::Public {
        let mut alternatives = vec![requirement(BEARER)];
        if route.access == RouteAccess::PrincipalsOrTicket {
            alternatives.push(requirement(TICKET));
        }
        operation.security = Some(alternatives);
    }
}
