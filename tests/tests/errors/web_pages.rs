//! Tests requests that a browser sends for a web page. `tests/checks/check-browser` does the same with a
//! real browser.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{AccessFile, ApiClient, ApiResult, TestKafka, TestNode};

use super::{node, topic};

/// An origin that is allowed, as browsers send it.
const ALLOWED: &str = "https://app.example";

async fn send(
    client: &ApiClient,
    method: Method,
    path: &str,
    headers: &[(&'static str, &str)],
) -> ApiResult {
    let request = client.request(method, path);
    let add = |request: reqwest::RequestBuilder, (name, value): &(&'static str, &str)| {
        request.header(*name, *value)
    };
    client.send(headers.iter().fold(request, add)).await
}

/// The headers that browsers send for pages of other origins. Over plain HTTP, only `Origin` tells
/// where the page is.
const OTHER_PAGES: [&[(&str, &str)]; 6] = [
    &[
        ("sec-fetch-site", "cross-site"),
        ("origin", "https://other.example"),
    ],
    &[
        ("sec-fetch-site", "same-site"),
        ("origin", "http://localhost:3000"),
    ],
    // An image or a script.
    &[
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "no-cors"),
    ],
    // A frame, which could hide the page at /docs under another one.
    &[
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "navigate"),
        ("sec-fetch-dest", "iframe"),
    ],
    &[("origin", "http://other.example")],
    &[("origin", "null")],
];

#[tokio::test]
async fn a_page_of_another_origin_can_neither_write_nor_read() {
    let node = node().await;
    let topic = topic(1).await;
    let produce = format!("/api/topics/{topic}/produce");
    let newest = format!("/messages/{topic}");
    let client_requests = [
        (Method::POST, produce.as_str()),
        (Method::POST, "/consume"),
        (Method::GET, newest.as_str()),
        (Method::OPTIONS, "/produce"),
        (Method::GET, "/nowhere"),
    ];
    let admin_requests = [
        (Method::POST, "/api/cluster/nodes/x/drain"),
        (Method::POST, "/api/groups/g/reset-offsets"),
        (Method::POST, "/api/queues/q/discard"),
        (Method::GET, "/metrics"),
    ];
    let ports = [
        (node.client(), &client_requests[..]),
        (node.admin(), &admin_requests[..]),
    ];
    for (client, requests) in ports {
        for (method, path) in requests {
            for headers in OTHER_PAGES {
                let refused = send(&client, method.clone(), path, headers).await;
                let refused = refused.expect_problem(403, "origin_not_allowed");
                assert_eq!(refused.header("access-control-allow-origin"), None);
            }
        }
    }
}

#[tokio::test]
async fn the_own_page_links_and_programs_are_served() {
    let node = node().await;
    for client in [node.client(), node.admin()] {
        let address = client.base_url().trim_start_matches("http://").to_owned();
        let own_origins = [format!("http://{address}"), format!("https://{address}")];
        let served: [&[(&str, &str)]; 6] = [
            &[],
            &[
                ("sec-fetch-site", "same-origin"),
                ("origin", "https://behind.a.proxy"),
            ],
            &[("sec-fetch-site", "none")],
            &[("origin", &own_origins[0])],
            // TLS ends at a load balancer.
            &[("origin", &own_origins[1])],
            &[
                ("sec-fetch-site", "cross-site"),
                ("sec-fetch-mode", "navigate"),
                ("sec-fetch-dest", "document"),
            ],
        ];
        for headers in served {
            let response = send(&client, Method::GET, "/docs", headers)
                .await
                .expect(200);
            // Over plain HTTP, only this keeps the page out of frames.
            assert_eq!(response.header("x-frame-options"), Some("DENY"));
            assert_eq!(response.header("access-control-allow-origin"), None);
        }
    }
    let form = [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "navigate"),
        ("sec-fetch-dest", "document"),
    ];
    let refused = send(&node.client(), Method::POST, "/consume", &form).await;
    refused.expect_problem(403, "origin_not_allowed");
}

#[tokio::test]
async fn a_configured_origin_has_the_whole_api() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env(
            "SLUICE_HTTP__CORS__ALLOWED_ORIGINS",
            format!("http://localhost:3000,{ALLOWED}"),
        )
        .start()
        .await;
    let client = node.client();
    let page = [("sec-fetch-site", "cross-site"), ("origin", ALLOWED)];

    let preflight = [
        ("origin", ALLOWED),
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "content-type,traceparent"),
    ];
    let allowed = send(&client, Method::OPTIONS, "/produce", &preflight)
        .await
        .expect(204);
    assert_eq!(allowed.header("access-control-allow-origin"), Some(ALLOWED));
    assert_eq!(
        allowed.header("access-control-allow-credentials"),
        Some("true")
    );
    assert_eq!(
        allowed.header("access-control-allow-methods"),
        Some("GET, HEAD, POST, PUT, PATCH, DELETE")
    );
    assert_eq!(
        allowed.header("access-control-allow-headers"),
        Some("content-type,traceparent")
    );
    assert_eq!(allowed.header("access-control-max-age"), Some("7200"));

    // Errors can be read too.
    let topic = topic(1).await;
    for (path, status) in [
        (format!("/messages/{topic}"), 200),
        ("/nowhere".to_owned(), 404),
    ] {
        let response = send(&client, Method::GET, &path, &page)
            .await
            .expect(status);
        assert_eq!(
            response.header("access-control-allow-origin"),
            Some(ALLOWED)
        );
        assert_eq!(
            response.header("access-control-allow-credentials"),
            Some("true")
        );
        let exposed = response.header("access-control-expose-headers");
        assert_eq!(
            exposed,
            Some(
                "allow, etag, idempotent-replayed, retry-after, x-failed-records, x-partial-search, x-request-id"
            )
        );
        assert_eq!(response.header("vary"), Some("origin"));
    }
    let record = json!({"topic": topic, "message": "from a page"});
    let request = client.request(Method::POST, "/produce").json(&record);
    let request = page.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    client.send(request).await.expect(200);

    // A cache must not return this response to a page.
    let other = client.call(Method::GET, "/livez", ()).await.expect(200);
    assert_eq!(other.header("vary"), Some("origin"));
    assert_eq!(other.header("access-control-allow-origin"), None);
    for (client, origin) in [
        (node.client(), "https://app.example.org"),
        (node.admin(), ALLOWED),
    ] {
        let refused = send(&client, Method::GET, "/livez", &[("origin", origin)]).await;
        let refused = refused.expect_problem(403, "origin_not_allowed");
        assert_eq!(refused.header("access-control-allow-origin"), None);
    }
}

#[tokio::test]
async fn without_access_control_both_ports_respond_only_to_names_that_nobody_else_can_have() {
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_ADMIN__BIND", "0.0.0.0:0")
        .env(
            "SLUICE_ADMIN__ALLOWED_HOSTS",
            "admin.example,*.pods.example",
        )
        .start()
        .await;
    let ports = [(node.admin(), "/metrics"), (node.client(), "/api/whoami")];
    let get = async |(client, path): &(ApiClient, &str), host: &str| {
        send(client, Method::GET, path, &[("host", host)]).await
    };
    for port in &ports {
        for host in ["localhost:1", "LOCALHOST", "10.1.2.3:1", "[::1]:1", "[::1]"] {
            get(port, host).await.expect(200);
        }
        for host in [
            "other.example:9091",
            "localhost.other.example",
            "10.1.2.3.other.example",
            "otherpods.example",
            ":1",
        ] {
            let refused = get(port, host).await;
            refused.expect_problem(403, "host_not_allowed");
            // Load balancers probe a node under its own name.
            get(&(port.0.clone(), "/livez"), host).await.expect(200);
        }
    }
    for host in ["Admin.example:1", "admin.example.", "a.pods.example"] {
        get(&ports[0], host).await.expect(200);
        let refused = get(&ports[1], host).await;
        refused.expect_problem(403, "host_not_allowed");
    }
}

#[tokio::test]
async fn with_access_control_the_client_port_responds_to_any_name() {
    let access = AccessFile::create(&["shop"], "[role.shop]").unwrap();
    let node = TestNode::builder().bootstrap("127.0.0.1:1");
    let node = node.access(&access).start().await;
    let client = access.client("shop", &node.client());
    let host = [("host", "other.example")];
    let response = send(&client, Method::GET, "/api/whoami", &host).await;
    response.expect(200);
}
