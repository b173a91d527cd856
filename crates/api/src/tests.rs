//! Checks the routes of all APIs, and that the document describes them as they are.

use serde_json::{Value, json};
use sluice_access::audit::AuditedAction;
use sluice_calls::problem::Code;
use sluice_http::api_definition::ApiDefinition;
use sluice_http::openapi::{INLINE, create_document};
use sluice_http::route::{Effect, PortKind, Route, RouteAccess, WhenBusy};

use super::{APIS, PEER_ROUTES, apis, openapi_document};

fn routes_of_port(port: PortKind) -> impl Iterator<Item = &'static Route> {
    let apis = apis(true).into_iter();
    let apis = apis.filter(move |api| api.is_on_port(port));
    apis.flat_map(|api| api.routes).copied()
}

/// Returns the document of a port that serves only this API.
pub(crate) fn described_alone(api: &ApiDefinition) -> Value {
    serde_json::to_value(create_document(&[api], api.ports[0], false)).unwrap()
}

pub(crate) fn example_of(api: &ApiDefinition, schema: &str) -> Value {
    described_alone(api)["components"]["schemas"][schema]["example"].take()
}

fn described_port(port: PortKind) -> Value {
    serde_json::to_value(openapi_document(port, false)).unwrap()
}

#[test]
fn credentials_are_required_where_the_route_is_not_public() {
    for port in [PortKind::Client, PortKind::Admin] {
        let document = serde_json::to_value(openapi_document(port, true)).unwrap();
        let open_document = described_port(port);
        let schemes = &document["components"]["securitySchemes"];
        assert_eq!(
            schemes["bearer"],
            open_document["components"]["securitySchemes"]["bearer"]
        );
        for route in routes_of_port(port).filter(|route| route.describe.is_some()) {
            let method = route.method.as_str().to_lowercase();
            let security = &document["paths"][route.path][&method]["security"];
            let is_public = route.access == RouteAccess::Public;
            assert_eq!(security.is_null(), is_public, "{method} {}", route.path);
            for scheme in security.as_array().into_iter().flatten() {
                let (name, _) = scheme.as_object().unwrap().iter().next().unwrap();
                assert!(schemes[name].is_object(), "{name}");
            }
            let open = &open_document["paths"][route.path][&method];
            assert!(open["security"].is_null());
        }
    }
}

#[test]
fn every_code_is_described_where_it_can_occur() {
    let all: String = [PortKind::Client, PortKind::Admin]
        .map(|port| described_port(port).to_string())
        .concat();
    // No route returns this code, because it means that there is no route.
    let not_of_a_route = [Code::RouteNotFound];
    for code in Code::ALL
        .iter()
        .filter(|code| !not_of_a_route.contains(code))
    {
        let name = format!("urn:sluice:error:{}", code.info().code);
        assert!(all.contains(&name), "{name} is not described");
    }
}

#[test]
fn every_reference_has_a_target_without_the_other_apis() {
    for api in APIS {
        let document = described_alone(api);
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#/").skip(1) {
            let pointer = format!("/{}", reference.split('"').next().unwrap());
            assert!(document.pointer(&pointer).is_some(), "{pointer}");
        }
    }
}

#[test]
fn a_name_stands_for_the_same_schema_in_all_apis() {
    for api in APIS {
        let alone = described_alone(api);
        let all = described_port(api.ports[0]);
        for (name, schema) in alone["components"]["schemas"].as_object().unwrap() {
            assert_eq!(all["components"]["schemas"][name], *schema, "{name}");
        }
    }
}

#[test]
fn rules_for_whole_bodies_are_described() {
    let schemas = &described_port(PortKind::Client)["components"]["schemas"];
    for (name, keyword) in [
        ("AssignRequest", "allOf"),
        ("CommitRequest", "anyOf"),
        ("SeekRequest", "oneOf"),
        ("ProduceOneRequest", "allOf"),
    ] {
        assert!(schemas[name]["if"][keyword].is_array(), "{name}");
        assert!(schemas[name]["properties"].is_object(), "{name}");
        assert_eq!(schemas[name]["additionalProperties"], false, "{name}");
    }
}

#[test]
fn the_schema_of_error_codes_has_all_of_them() {
    for port in [PortKind::Client, PortKind::Admin] {
        let schemas = &described_port(port)["components"]["schemas"];
        let codes = schemas["ErrorCode"]["enum"].as_array().unwrap();
        assert_eq!(codes.len(), Code::ALL.len());
    }
}

#[test]
fn limits_and_defaults_are_described_from_the_types() {
    let document = described_port(PortKind::Client);
    let poll = &document["components"]["schemas"]["ConsumeRequest"];
    let expected = json!({
        "description": "The most records in the response: 1 to 10,000, by default 500.",
        "type": ["integer", "null"], "format": "int64", "minimum": 1, "maximum": 10_000, "x-default": 500,
    });
    assert_eq!(poll["properties"]["max_records"], expected);
    assert!(poll["required"].is_null());
    let all = format!("{document}{}", described_port(PortKind::Admin));
    for left_over in ["{min}", "{max}", "{default}", INLINE] {
        assert!(!all.contains(left_over), "{left_over}");
    }
}

#[test]
fn only_a_query_parameter_that_must_be_sent_is_required() {
    let document = described_port(PortKind::Client);
    let parameters = &document["paths"]["/api/schemas"]["get"]["parameters"];
    let required = [0, 1].map(|index| [&parameters[index]["name"], &parameters[index]["required"]]);
    assert_eq!(
        json!(required),
        json!([["schema", true], ["version", false]])
    );
}

#[test]
fn the_audit_log_names_everything_that_changes_something() {
    let routes = routes_of_port(PortKind::Client).chain(routes_of_port(PortKind::Admin));
    for route in routes.filter(|route| route.effect != Effect::Read) {
        assert_ne!(
            route.audit,
            AuditedAction::View,
            "{} {}",
            route.method,
            route.path
        );
    }
}

#[test]
fn only_routes_that_end_work_are_exempt_from_refusals() {
    let exempt = routes_of_port(PortKind::Client)
        .filter(|route| !matches!(route.when_busy, WhenBusy::Refuse(_)));
    let mut exempt: Vec<_> = exempt
        .map(|route| format!("{} {}", route.method, route.path))
        .collect();
    exempt.sort();
    let expected = [
        "DELETE /api/consumers/{id}",
        "DELETE /consumers/{group}/instances/{instance}",
        "POST /api/consumers/{id}/commit",
        "POST /api/consumers/{id}/end",
        "POST /api/consumers/{id}/transaction",
        "POST /api/queues/{queue}/ack",
        "POST /api/queues/{queue}/extend",
        "POST /api/queues/{queue}/reject",
        "POST /api/queues/{queue}/release",
        "POST /consumers/{group}/instances/{instance}/offsets",
    ];
    assert_eq!(exempt, expected);
}

#[test]
fn every_call_between_nodes_has_its_own_name() {
    let mut names = std::collections::HashSet::new();
    for route in PEER_ROUTES.concat() {
        assert!(names.insert((route.lane(), route.name)), "{}", route.name);
    }
}

#[test]
fn only_safe_methods_have_the_default_effect() {
    for port in [PortKind::Client, PortKind::Admin] {
        let described = routes_of_port(port).filter(|route| route.describe.is_some());
        for route in described.filter(|route| !route.method.is_safe()) {
            assert!(
                !matches!(route.audit, AuditedAction::View),
                "{}",
                route.path
            );
        }
    }
}
