//! Checks that `/openapi.json` describes the API as it is, and that `/docs` shows it.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse};

use crate::operations::{dev, node};

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE"];

/// Requests in the order in which `/docs` shows them, and in which a reader tries them.
const TRIED_REQUESTS: [(&str, &str); 14] = [
    ("POST", "/api/consumers/subscribe"),
    ("POST", "/api/consumers/{id}/consume"),
    ("POST", "/api/consumers/{id}/commit"),
    ("POST", "/api/consumers/{id}/seek"),
    ("GET", "/api/consumers/{id}/position"),
    ("GET", "/api/consumers/{id}/assignment"),
    ("PUT", "/api/consumers/{id}/assignment"),
    ("GET", "/api/consumers/{id}"),
    ("DELETE", "/api/consumers/{id}"),
    ("POST", "/api/topics/{topic}/produce"),
    ("POST", "/consume"),
    ("GET", "/messages/{topic}"),
    ("GET", "/topics"),
    ("POST", "/produce"),
];

/// Returns a client and the description of each port.
async fn ports() -> [(ApiClient, Value); 2] {
    let node = node().await;
    let described = async |client: &ApiClient| {
        let document = client.call(Method::GET, "/openapi.json", ()).await;
        document.expect(200).json
    };
    let client = node.client();
    let admin = node.admin();
    let of_both = (described(&client).await, described(&admin).await);
    [(client, of_both.0), (admin, of_both.1)]
}

/// Returns the methods of each path.
fn paths(document: &Value) -> BTreeMap<String, BTreeSet<String>> {
    let paths = document["paths"]
        .as_object()
        .expect("the description has paths");
    let upper = |item: &Value| {
        let methods = item.as_object().expect("a path has methods").keys();
        methods.map(|method| method.to_uppercase()).collect()
    };
    let named = paths.iter().map(|(path, item)| (path.clone(), upper(item)));
    named.collect()
}

async fn ask(client: &ApiClient, method: &str, path: &str) -> ApiResponse {
    let method: Method = method.parse().expect("the method is valid");
    let path = path.replace("{id}", "nobody").replace("{name}", "nobody");
    // A stream that has begun would not end.
    let path = if path.ends_with("/stream") {
        path + "?no_such_field=1"
    } else {
        path
    };
    client
        .call(method, &path, json!({"no_such_field": 1}))
        .await
        .response()
}

#[tokio::test]
async fn every_path_in_the_description_exists_and_responds_as_described() {
    for (client, document) in ports().await {
        assert!(
            document["openapi"]
                .as_str()
                .is_some_and(|v| v.starts_with("3."))
        );
        for (path, methods) in paths(&document) {
            for method in methods {
                let response = ask(&client, &method, &path).await;
                let status = response.status.to_string();
                assert!(
                    !matches!(response.status, 405 | 500),
                    "{method} {path}: {status}"
                );
                assert_ne!(response["code"], "route_not_found", "{method} {path}");
                let operation = &document["paths"][&path][method.to_lowercase()];
                let described = &operation["responses"][&status];
                assert!(described.is_object(), "{method} {path} can return {status}");
                if let Some(code) = response["code"].as_str() {
                    let examples = &described["content"]["application/problem+json"]["examples"];
                    assert!(examples[code].is_object(), "{method} {path}: {code}");
                }
            }
        }
    }
}

#[tokio::test]
async fn every_existing_path_is_in_the_description() {
    let ports = ports().await;
    let everything: BTreeSet<String> = ports
        .iter()
        .flat_map(|(_, document)| paths(document).into_keys())
        .collect();
    assert!(everything.contains("/metrics") && everything.contains("/api/consumers/{id}/seek"));
    for (client, document) in &ports {
        let described = paths(document);
        // On the admin port, `/` only leads a browser to the console.
        let is_api = |path: &&String| *path != "/" || described.contains_key(*path);
        for path in everything.iter().filter(is_api) {
            let mut served = BTreeSet::new();
            for method in METHODS {
                let response = ask(client, method, path).await;
                if response["code"] != "route_not_found" && response.status != 405 {
                    served.insert(method.to_owned());
                }
            }
            let expected = described.get(path).cloned().unwrap_or_default();
            assert_eq!(served, expected, "{path} at {}", client.base_url());
        }
    }
}

#[tokio::test]
async fn the_document_for_tools_has_a_part_of_the_requests() {
    let [(client, document), _] = ports().await;
    let tools = client.call(Method::GET, "/openapi-tools.json", ()).await;
    let tools = paths(&tools.expect(200).json);
    let all = paths(&document);
    assert!(tools.contains_key("/api/topics/{topic}/request"));
    assert!(!tools.contains_key("/api/topics/{topic}/stream"));
    for (path, methods) in &tools {
        assert!(methods.is_subset(&all[path]), "{path}");
    }
}

/// Returns the schema to which a `$ref` leads.
fn resolve<'d>(document: &'d Value, schema: &'d Value) -> &'d Value {
    match schema["$ref"].as_str() {
        Some(reference) => document
            .pointer(reference.trim_start_matches('#'))
            .expect("the reference has a target"),
        None => schema,
    }
}

/// Sends a request with the values that `/docs` fills in.
async fn send_example(
    client: &ApiClient,
    document: &Value,
    (method, path): (&str, &str),
) -> ApiResponse {
    let operation = &document["paths"][path][method.to_lowercase()];
    let mut url = path.to_owned();
    let mut query = Vec::new();
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let schema = resolve(document, &parameter["schema"]);
        let values = [&schema["example"], &schema["default"]];
        let Some(value) = values.into_iter().find(|value| !value.is_null()) else {
            continue;
        };
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let name = parameter["name"].as_str().expect("a name").to_owned();
        match parameter["in"].as_str() {
            Some("path") => url = url.replace(&format!("{{{name}}}"), &value),
            Some("query") => query.push((name, value)),
            _ => panic!("{method} {path} would send the header {name}"),
        }
    }
    let method = method.parse().expect("the method is valid");
    let mut request = client.request(method, &url).query(&query);
    let body = &operation["requestBody"]["content"]["application/json"]["schema"];
    if !body.is_null() {
        request = request.json(&resolve(document, body)["example"]);
    }
    client.send(request).await.response()
}

#[tokio::test]
async fn the_examples_in_the_description_work_one_after_another() {
    let node = dev::start().await;
    let client = node.client();
    let described = client.call(Method::GET, "/openapi.json", ()).await;
    let described = described.expect(200);
    let place = |(_, path): (&str, &str)| described.text.find(&format!("\"{path}\":{{"));
    let places = TRIED_REQUESTS.map(|tried| place(tried).expect("the path is described"));
    assert!(places.is_sorted(), "{places:?}");
    for tried in TRIED_REQUESTS {
        let response = send_example(&client, &described.json, tried).await;
        assert!(
            matches!(response.status, 200 | 204),
            "{tried:?}: {}",
            response.text
        );
        if tried.1.ends_with("/consume") {
            let messages = if tried.1 == "/consume" {
                "messages"
            } else {
                "records"
            };
            assert!(response[messages][0]["value"].is_object(), "{tried:?}");
        }
    }
}

#[tokio::test]
async fn the_page_and_all_that_it_loads_come_from_the_binary() {
    for (client, _) in ports().await {
        let page = client.call(Method::GET, "/docs", ()).await.expect(200);
        assert_eq!(
            page.header("content-type"),
            Some("text/html; charset=utf-8")
        );
        assert!(page.text.contains("swagger-ui"), "{}", page.text);
        assert!(
            !page.text.contains("//"),
            "nothing is loaded from other hosts: {}",
            page.text
        );
        assert!(page.text.contains("<base href=\"docs/\">"), "{}", page.text);
        let parts = ["src=\"", "href=\""].map(|attribute| {
            let after = page.text.split(attribute).skip(1);
            after.filter_map(|rest| rest.split('"').next())
        });
        let mut loaded = 0;
        for part in parts.into_iter().flatten().filter(|part| *part != "docs/") {
            let path = format!("/docs/{}", part.trim_start_matches("./"));
            let part = client.call(Method::GET, &path, ()).await.expect(200);
            assert!(!part.text.is_empty(), "{path}");
            loaded += 1;
        }
        assert!(loaded >= 4, "{loaded} parts of {}", page.text);
        let start = client.call(Method::GET, "/docs/swagger-initializer.js", ());
        let start = start.await.expect(200);
        assert!(start.text.contains("../openapi.json"), "{}", start.text);
    }
}
