//! Sends a request to every route of both ports: without a credential, with a wrong one, with that
//! of another principal, and with the right one. The routes come from `/openapi.json`, which
//! another test keeps equal to the route table. So a new route fails here until [`usage_of`] knows
//! it.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::queue::receipts;
use sluice_tests::{
    AccessFile, ApiClient, ApiResponse, EventReader, TestKafka, TestNode, TestQueue, eventually,
    unique,
};

use super::{
    DEADLINE, NODE_NAME, NodeWithRules, PRINCIPALS, RULES, billing_session, create_topic, subscribe,
};

/// The roles for the admin port. Each may do everything that the ones before it may.
const ADMIN_ROLES: [&str; 3] = ["prometheus", "auditor", "operator"];

/// Which principals can use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Public,
    /// Every principal, with a response of its own.
    EveryPrincipal,
    /// Principals with the rights for the topic and the group in the request.
    WithRights,
    /// The principal that created what the path names. For all others it does not exist.
    Owner,
    /// Every principal gets a list of its own things. Another test checks what is in it.
    OwnList,
    /// Principals with the rights for the session's group and topics. For all others it does not exist.
    Team,
    /// This role for the admin port, and those after it.
    Admin(&'static str),
    /// This role for the admin port, together with the rights for the topic or the queue.
    AdminWithRights(&'static str),
}

/// A request that succeeds if the right principal sends it.
pub(super) struct RouteCall {
    pub(super) path: String,
    pub(super) body: Value,
    pub(super) access: Access,
    pub(super) status: u16,
}

/// A node whose routes are tried, and how its principals authenticate.
pub(super) trait TriedNode {
    fn client(&self, principal: &str) -> ApiClient;

    async fn kafka(&self) -> &'static TestKafka;
}

impl TriedNode for NodeWithRules {
    fn client(&self, principal: &str) -> ApiClient {
        Self::client(self, principal)
    }

    async fn kafka(&self) -> &'static TestKafka {
        TestKafka::shared().await
    }
}

/// Returns who can use a route, with which status it then responds, and a body for it.
pub(super) fn usage_of(method: &str, path: &str, topic: &str) -> (Access, u16, Value) {
    use Access::{Admin, EveryPrincipal, Owner, Public, WithRights};
    let one_record = json!({"records": [{"value": 1}]});
    match (method, path) {
        (
            "GET",
            "/"
            | "/health"
            | "/livez"
            | "/readyz"
            | "/openapi.json"
            | "/openapi-tools.json"
            | "/docs"
            | "/console",
        ) => (Public, 200, json!(null)),
        ("GET", "/api/whoami" | "/api/queues" | "/topics") => (EveryPrincipal, 200, json!(null)),
        ("POST", "/api/tickets") => (EveryPrincipal, 200, json!(null)),
        ("POST", "/api/consumers/subscribe") => (WithRights, 200, billing_session(topic)),
        ("GET" | "OPTIONS", "/api/topics/{topic}/ingest") => (Public, 200, json!(null)),
        ("POST", "/api/topics/{topic}/ingest") => (WithRights, 200, json!({"any": "body"})),
        ("POST", "/api/topics/{topic}/produce") => (WithRights, 200, one_record),
        ("POST", "/api/topics/{topic}/request") => (WithRights, 202, json!({"value": 1})),
        ("GET", "/api/topics/{topic}/reply") => (WithRights, 202, json!(null)),
        ("GET", "/api/topics/{topic}") => (WithRights, 200, json!(null)),
        ("POST", "/api/topics") => (WithRights, 201, json!({"topic": unique("billing.new")})),
        ("PATCH", "/api/topics/{topic}") => (WithRights, 200, json!({"partitions": 2})),
        ("DELETE", "/api/topics/{topic}" | "/api/topics/{topic}/records") => {
            (WithRights, 204, json!(null))
        }
        ("PUT", "/api/consumers/{id}/subscription") => {
            (Owner, 200, json!({"topic_pattern": topic}))
        }
        ("POST", "/api/transactions") => (
            WithRights,
            200,
            json!({"records": [{"topic": topic, "value": 1}]}),
        ),
        ("GET", "/api/writers/{writer}") => (EveryPrincipal, 200, json!(null)),
        ("POST", "/api/consumers/{id}/transaction") => (Owner, 200, json!({"records": []})),
        ("POST", "/produce") => (WithRights, 200, json!({"topic": topic, "message": 1})),
        (
            "GET",
            "/messages/{topic}" | "/api/topics/{topic}/stream" | "/api/topics/{topic}/records",
        ) => (WithRights, 200, json!(null)),
        // The node has no schema registry.
        ("GET", "/api/schemas") => (WithRights, 422, json!(null)),
        ("POST", "/api/schemas") => {
            let subject = "billing.orders-value";
            let body =
                json!({"subject": subject, "format": "avro", "schema": "int", "dry_run": true});
            (WithRights, 422, body)
        }
        ("POST", "/consume") => {
            let group = unique("billing-group");
            let body = json!({"topic": topic, "group_id": group, "timeout": 0});
            (WithRights, 200, body)
        }
        ("POST", "/api/queues/{queue}/receive") | ("PUT", "/api/queues/{queue}") => {
            (WithRights, 200, json!({"topics": [topic]}))
        }
        (
            "POST",
            "/api/queues/{queue}/ack"
            | "/api/queues/{queue}/release"
            | "/api/queues/{queue}/reject"
            | "/api/queues/{queue}/extend",
        ) => (WithRights, 200, json!({"receipts": []})),
        ("GET", "/api/queues/{queue}") | ("POST", "/api/queues/{queue}/retry") => {
            (WithRights, 200, json!(null))
        }
        ("POST", "/api/queues/{queue}/pause" | "/api/queues/{queue}/resume") => {
            (WithRights, 204, json!(null))
        }
        ("POST", "/api/queues/{queue}/redrive" | "/api/queues/{queue}/discard") => {
            (WithRights, 200, json!({"all": true}))
        }
        (
            "GET",
            "/api/queues/{queue}/messages"
            | "/api/queues/{queue}/replays"
            | "/api/queues/{queue}/dead-letters"
            | "/api/queues/{queue}/dead-letters/reasons",
        )
        | ("POST", "/api/queues/{queue}/hand-over") => (WithRights, 200, json!(null)),
        ("POST", "/api/queues/{queue}/replay") => {
            let range = json!({"from": "earliest", "until": "latest"});
            (WithRights, 200, range)
        }
        // The queue has no replay.
        ("DELETE", "/api/queues/{queue}/replays/{replay}") => (WithRights, 404, json!(null)),
        (
            "POST",
            "/api/queues/{queue}/cancel"
            | "/api/queues/{queue}/messages/run"
            | "/api/queues/{queue}/messages/take-back"
            | "/api/queues/{queue}/messages/reject",
        ) => (
            WithRights,
            200,
            json!({"topic": topic, "partition": 0, "offset": 0}),
        ),
        ("DELETE", "/api/queues/{queue}") | ("POST", "/api/queues/{queue}/purge") => {
            (WithRights, 204, json!(null))
        }
        ("POST", "/api/consumers/{id}/consume") => (Owner, 200, json!({"timeout_ms": 30_000})),
        ("POST", "/api/consumers/{id}/commit") => (Owner, 200, json!(null)),
        ("POST", "/api/consumers/{id}/seek") => {
            (Owner, 200, json!({"topic": topic, "offset": "earliest"}))
        }
        ("PUT", "/api/consumers/{id}/assignment") => (Owner, 200, json!({"topics": {topic: [0]}})),
        (
            "GET",
            "/api/consumers/{id}"
            | "/api/consumers/{id}/position"
            | "/api/consumers/{id}/stream"
            | "/api/consumers/{id}/assignment"
            | "/api/produce/status/{requestId}",
        ) => (Owner, 200, json!(null)),
        ("DELETE", "/api/consumers/{id}") => (Owner, 204, json!(null)),
        ("GET", "/metrics") => (Admin("prometheus"), 200, json!(null)),
        (
            "GET",
            "/api/consumers"
            | "/api/consumers/{id}/details"
            | "/api/cluster"
            | "/api/groups"
            | "/api/groups/{group}"
            | "/api/groups/{group}/lag"
            | "/api/events"
            | "/api/events/stream"
            | "/api/streams"
            | "/api/queues/{queue}/workers"
            | "/api/lost-queues"
            | "/api/alerts"
            | "/api/backlog"
            | "/api/usage"
            | "/api/rates",
        ) => (Admin("auditor"), 200, json!(null)),
        ("GET", "/api/groups/{group}/reset-offsets") => (WithRights, 200, json!(null)),
        ("POST", "/api/groups/{group}/reset-offsets") => (
            WithRights,
            200,
            json!({"offsets": {topic: {"0": 1}}, "create": true}),
        ),
        ("DELETE", "/api/groups/{group}") => (WithRights, 204, json!(null)),
        ("POST", "/api/consumers/{id}/end") => (Admin("operator"), 204, json!(null)),
        ("POST", "/api/queues/{queue}/move") => {
            (Admin("operator"), 204, json!({"node": NODE_NAME}))
        }
        // A node alone cannot drain, and a living one cannot be removed.
        ("POST", "/api/cluster/nodes/{name}/drain") => (Admin("operator"), 409, json!(null)),
        ("DELETE", "/api/cluster/nodes/{name}") => (Admin("operator"), 409, json!(null)),
        ("POST", "/api/cluster/nodes/{name}/undrain") => (Admin("operator"), 204, json!(null)),
        _ => panic!("add {method} {path} to this function: who can use it, and how"),
    }
}

/// Returns how to call a route. `topic` is one of `billing`. A session in the path belongs to
/// `owner`.
pub(super) async fn call_of(
    node: &impl TriedNode,
    owner: &str,
    method: &str,
    path: &str,
    topic: &str,
) -> RouteCall {
    call_with_queue(node, owner, method, path, topic, None).await
}

/// Like [`call_of`], but uses `queue` instead of a new one, unless the request needs a receipt.
async fn call_with_queue(
    node: &impl TriedNode,
    owner: &str,
    method: &str,
    path: &str,
    topic: &str,
    queue: Option<&str>,
) -> RouteCall {
    let (access, status, mut body) = usage_of(method, path, topic);
    let billing = node.client("billing");
    let group = unique("billing-group");
    if (method, path) == ("DELETE", "/api/groups/{group}") || path.ends_with("/lag") {
        let kafka = node.kafka().await;
        kafka.commit(&group, topic, [(0, 1)]).await.unwrap();
    }
    let mut path = path.to_owned();
    if matches!(
        path.as_str(),
        "/api/topics/{topic}" | "/api/topics/{topic}/records"
    ) && method != "GET"
    {
        let changed = unique("billing.new.orders");
        node.kafka().await.create_topic(&changed, 1).await.unwrap();
        path = path.replace("{topic}", &changed);
    }
    let mut path = path
        .replace("{topic}", topic)
        .replace("{name}", NODE_NAME)
        .replace("{group}", &group)
        .replace("{replay}", "r")
        .replace("{writer}", "w");
    if path.ends_with("/ingest") && method == "GET" {
        path.push_str("?allow_get=true");
    }
    if path.ends_with("/request") {
        let replies = unique("billing.replies");
        node.kafka().await.create_topic(&replies, 1).await.unwrap();
        path += &format!("?reply_topic={replies}&timeout_ms=0");
    }
    if path.ends_with("/reply") {
        let page = format!("/api/topics/{topic}/records?max_records=1");
        let page = billing.call(Method::GET, &page, ()).await.expect(200);
        let cursor = page.str_field("cursor");
        path += &format!("?correlation_id=1&after={cursor}&timeout_ms=0");
    }
    if path.ends_with("{queue}/messages") {
        path.push_str("?state=waiting");
    }
    if path.starts_with("/api/topics/") && path.ends_with("/stream") {
        path.push_str("?from=earliest");
    }
    if method == "GET" && path.ends_with("/reset-offsets") {
        path += &format!("?topic={topic}&to=latest&create=true");
    }
    if method == "GET" && path == "/api/schemas" {
        path += "?schema=billing.orders-value";
    }
    if path.contains("{id}") {
        let session = subscribe(&node.client(owner), &billing_session(topic)).await;
        path = path.replace("{id}", &session);
        if path.ends_with("/transaction") {
            let owner = node.client(owner);
            let polled = owner.consume(&session, json!({"timeout_ms": 0})).await;
            body["cursor"] = polled.expect(200)["cursor"].clone();
        }
    }
    if let Some(queue) = queue
        && !body["receipts"].is_array()
    {
        path = path.replace("{queue}", queue);
    }
    if path.contains("{queue}") {
        let queue = TestQueue::named(&billing, &unique("billing-queue"), &[topic]);
        queue.configure(json!({})).await.expect(200);
        path = path.replace("{queue}", queue.name());
        if body["receipts"].is_array() {
            let messages = queue.receive_count(1, json!({})).await;
            body["receipts"] = json!(receipts(&messages));
        }
    }
    if path.contains("{requestId}") {
        let owner = node.client(owner);
        let one_record = json!({"records": [{"value": 1}]});
        let produced = owner.produce(topic, &[("async", "true")], one_record);
        let produced = produced.await.expect(202);
        path = path.replace("{requestId}", produced.str_field("requestId"));
    }
    RouteCall {
        path,
        body,
        access,
        status,
    }
}

/// Returns who can use a request for operators that the client port has too.
pub(super) fn access_on_client_port(template: &str) -> Access {
    match template {
        "/api/consumers"
        | "/api/groups"
        | "/api/events"
        | "/api/events/stream"
        | "/api/alerts"
        | "/api/backlog"
        | "/api/queues/{queue}/workers" => Access::OwnList,
        "/api/groups/{group}" | "/api/groups/{group}/lag" => Access::WithRights,
        "/api/consumers/{id}/details" | "/api/consumers/{id}/end" => Access::Team,
        _ => panic!("{template} is for operators, and must not be on the client port"),
    }
}

/// Returns a path like this one for something that never existed.
fn path_of_nothing(path: &str) -> String {
    let mut parts: Vec<&str> = path.split('/').collect();
    let position = if path.contains("/status/") { 4 } else { 3 };
    parts[position] = "nothing";
    parts.join("/")
}

/// Checks that the response is the one that the client gets if the session or request never
/// existed.
fn assert_same_as_nothing(response: &ApiResponse, nothing: &ApiResponse, paths: [&str; 2]) {
    let [name, name_of_nothing] = paths.map(|path| {
        let position = if path.contains("/status/") { 4 } else { 3 };
        path.split('/').nth(position).unwrap().to_owned()
    });
    assert_eq!(nothing.status, 404);
    assert_eq!(response.status, 404, "{}", response.text);
    assert_eq!(response.text.replace(&name, &name_of_nothing), nothing.text);
    let names = |response: &ApiResponse| {
        let mut names: Vec<String> = response.headers.keys().map(ToString::to_string).collect();
        names.sort();
        names
    };
    assert_eq!(names(response), names(nothing));
}

/// Sends a request to every route of a port. `client` returns a client of this port for a
/// principal.
pub(super) async fn check_every_route(
    node: &impl TriedNode,
    anonymous: &ApiClient,
    client: impl Fn(&str) -> ApiClient,
) {
    let topic = create_topic("billing", 2).await;
    let document = anonymous.call(Method::GET, "/openapi.json", ()).await;
    let document = document.expect(200).json;
    let is_admin_port = document["paths"]["/metrics"].is_object();
    let wrong = anonymous.clone().with_key("sluice_wrong");
    for (template, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let method = method.to_uppercase();
            let RouteCall {
                path,
                body,
                access,
                status,
            } = call_of(node, "billing", &method, template, &topic).await;
            let role = if method == "GET" {
                "auditor"
            } else {
                "operator"
            };
            let access = match access {
                Access::EveryPrincipal | Access::Owner if is_admin_port => Access::Admin(role),
                Access::WithRights if is_admin_port => Access::AdminWithRights(role),
                Access::Admin(_) if !is_admin_port => access_on_client_port(template),
                access => access,
            };
            let ask = async |client: &ApiClient| {
                let method: Method = method.parse().unwrap();
                let client = client.clone().ending_streams_at("data:");
                client.call(method, &path, &body).await
            };
            let needs_credential = access != Access::Public;
            assert_eq!(operation["security"].is_array(), needs_credential, "{path}");
            for unidentified in [anonymous, &wrong] {
                if !needs_credential {
                    ask(unidentified).await.expect(status);
                    continue;
                }
                let refused = ask(unidentified).await.expect_problem(401, "unauthorized");
                assert!(refused.header("www-authenticate").is_some());
                assert_eq!(refused.header("cache-control"), Some("no-store"));
                if method == "GET" {
                    let head = unidentified.call(Method::HEAD, &path, ()).await;
                    head.expect(401);
                }
            }
            match access {
                Access::Public | Access::OwnList => {}
                Access::EveryPrincipal => drop(ask(&client("shop")).await.expect(status)),
                Access::WithRights => {
                    let refused = ask(&client("shop"))
                        .await
                        .expect_problem(403, "access_denied");
                    assert_eq!(refused["principal"], "shop");
                    assert!(!refused["missing"].as_array().unwrap().is_empty());
                }
                Access::Owner | Access::Team => {
                    let other = client(if access == Access::Team {
                        "shop"
                    } else {
                        "twin"
                    });
                    let nothing = path_of_nothing(&path);
                    let hidden = ask(&other).await.response();
                    let missing = other.call(method.parse().unwrap(), &nothing, &body).await;
                    assert_same_as_nothing(&hidden, &missing.response(), [&path, &nothing]);
                }
                Access::AdminWithRights(role) => {
                    let viewer = (role == "operator").then_some("billing-auditor");
                    for lacking in ["billing", "operator"].into_iter().chain(viewer) {
                        let refused = ask(&client(lacking)).await;
                        refused.expect_problem(403, "access_denied");
                    }
                    ask(&client(&format!("billing-{role}")))
                        .await
                        .expect(status);
                    continue;
                }
                Access::Admin(first) => {
                    let first = ADMIN_ROLES.iter().position(|role| *role == first).unwrap();
                    for role in ADMIN_ROLES[..first].iter().chain(&["billing"]) {
                        let refused = ask(&client(role)).await;
                        refused.expect_problem(403, "access_denied");
                    }
                    for role in &ADMIN_ROLES[first..] {
                        ask(&client(role)).await.expect(status);
                    }
                    continue;
                }
            }
            ask(&client("billing")).await.expect(status);
        }
    }
    // This path is not in the description.
    let file = anonymous
        .call(Method::GET, "/docs/swagger-ui.css", ())
        .await;
    file.expect(200);
}

#[tokio::test]
async fn every_route_of_the_client_port_is_open_to_the_right_principal_only() {
    let node = NodeWithRules::start().await;
    check_every_route(&node, &node.node.client(), |principal| {
        node.client(principal)
    })
    .await;
}

#[tokio::test]
async fn every_route_of_the_admin_port_needs_the_right_for_it() {
    let node = NodeWithRules::start().await;
    check_every_route(&node, &node.node.admin(), |principal| node.admin(principal)).await;
}

/// The address from which the clients of `billing` seem to come.
const BILLING_ADDRESS: &str = "10.9.8.7";

/// The things of one principal, with which every list of the client port has something to show.
struct Belongings {
    topic: String,
    group: String,
    session: String,
    queue: String,
}

/// Gives a principal a running session, ended ones, a queue with a worker, and alerts of both kinds.
async fn create_belongings(node: &NodeWithRules, principal: &str, address: &str) -> Belongings {
    let client = node.client(principal);
    let post = async |path: &str, body: &Value| {
        let request = client.request(Method::POST, path).json(body);
        let request = request.header("x-forwarded-for", address);
        client.send(request).await.expect(200)
    };
    let topic = create_topic(principal, 2).await;
    let group = unique(&format!("{principal}-group"));
    let session = format!("{principal}-worker");
    let subscription = json!({
        "consumer_id": session, "group_id": group, "topics": [topic],
        "auto_offset_reset": "earliest", "session_timeout_ms": 600_000,
    });
    let failed =
        format!("/api/consumers/{session}?failed_topic={topic}&failed_partition=0&failed_offset=0");
    for _ in 0..3 {
        post("/api/consumers/subscribe", &subscription).await;
        client.call(Method::DELETE, &failed, ()).await.expect(204);
    }
    post("/api/consumers/subscribe", &subscription).await;

    let queue = TestQueue::named(&client, &unique(&format!("{principal}-queue")), &[&topic]);
    let messages = queue.receive_count(1, json!({})).await;
    queue.finish("reject", &messages, json!({})).await;
    let receive = queue.receive_body(&json!({"timeout_ms": 0}));
    post(&format!("{}/receive", queue.path()), &receive).await;
    eventually(DEADLINE, "the principal sees its alerts", async || {
        let alerts = client.call(Method::GET, "/api/alerts", ()).await;
        let text = alerts.expect(200).text;
        let has_both = text.contains("crash_loop") && text.contains("dead_letters");
        has_both.then_some(()).ok_or(text)
    })
    .await;
    Belongings {
        queue: queue.name().to_owned(),
        topic,
        group,
        session,
    }
}

/// Checks that a response has no name or address of `billing`, except those that the request had.
#[track_caller]
pub(super) fn assert_nothing_of_billing(request: &str, response: &str) {
    let is_separator = |it: char| !it.is_alphanumeric() && !"-_.@".contains(it);
    let sent = Vec::from_iter(request.split(is_separator));
    for word in response.split(is_separator) {
        let word = word.trim_end_matches('.');
        let is_secret = word.contains("billing") || word == BILLING_ADDRESS;
        // Errors also name the dead-letter topic that a queue of this name would have.
        let name = word.trim_end_matches(".dead-letters");
        assert!(!is_secret || sent.contains(&name), "{request}: {response}");
    }
}

#[tokio::test]
async fn a_second_principal_learns_nothing_about_the_first_from_any_route() {
    // The counts must be exact, so no other test may use this node.
    let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
    let node = TestNode::builder()
        .kafka(TestKafka::shared().await)
        .env("SLUICE_METRICS__LAG_INTERVAL", "1s")
        .env("SLUICE_HTTP__TRUSTED_PROXIES", "127.0.0.1")
        .access(&access);
    let node = node.start().await;
    let node = NodeWithRules { node, access };
    let shop = node.client("shop").ending_streams_at("data:");
    let mut stream = EventReader::open(shop.request(Method::GET, "/api/events/stream")).await;
    let (first, own) = tokio::join!(
        create_belongings(&node, "billing", BILLING_ADDRESS),
        create_belongings(&node, "shop", "10.0.0.1"),
    );
    let get = async |path: &str| shop.call(Method::GET, path, ()).await;

    let mut shown = String::new();
    for port in [&shop, &node.admin("shop")] {
        let document = port.call(Method::GET, "/openapi.json", ()).await;
        let document = document.expect(200);
        let paths = document["paths"].as_object().unwrap();
        // The examples in the document have the word.
        for (template, item) in paths.iter().filter(|it| !it.0.starts_with("/openapi")) {
            let mut requests = Vec::new();
            for method in item.as_object().unwrap().keys() {
                let method = method.to_uppercase();
                // This node would check each new queue with Kafka every second.
                let queue = Some(first.queue.as_str());
                let call =
                    call_with_queue(&node, "billing", &method, template, &first.topic, queue).await;
                requests.push((method, call.path, call.body));
            }
            // Their streams would not end.
            let reads_records = template.ends_with("}/stream");
            if item["get"].is_object() && !reads_records {
                for (things, principal) in [(&first, "billing"), (&own, "shop")] {
                    let path = template
                        .replace("{topic}", &things.topic)
                        .replace("{group}", &things.group)
                        .replace("{queue}", &things.queue)
                        .replace("{id}", &format!("{}@{principal}", things.session));
                    requests.push(("GET".to_owned(), path, Value::Null));
                }
            }
            for (method, path, body) in requests {
                let response = port.call(method.parse().unwrap(), &path, &body).await;
                let text = response.response().text;
                assert_nothing_of_billing(&format!("{method} {path} {body}"), &text);
                shown += &text;
            }
        }
    }
    for expected in [
        "shop-worker@shop",
        "10.0.0.1",
        "crash_loop",
        "queue_created",
    ] {
        assert!(shown.contains(expected), "{expected}");
    }
    assert!(!shown.contains("node_alive"));

    // Filters and pages show no counts either.
    let sessions = get("/api/consumers?limit=1").await.expect(200);
    assert_eq!(sessions["total"], 1);
    assert_eq!(sessions["next_cursor"], Value::Null);
    let groups = get("/api/groups?limit=1&native=true").await.expect(200);
    assert_eq!(groups["total"], 1);
    assert_nothing_of_billing("", &groups.text);
    for (path, member) in [
        ("/api/consumers?principal=billing".to_owned(), "consumers"),
        (
            format!("/api/consumers?search={BILLING_ADDRESS}"),
            "consumers",
        ),
        (format!("/api/groups?search={}", first.topic), "groups"),
        (format!("/api/events?group_id={}", first.group), "events"),
        (format!("/api/events?queue={}", first.queue), "events"),
        (format!("/api/backlog?name={}", first.group), "samples"),
        (format!("/api/backlog?name={}", first.queue), "samples"),
        ("/api/backlog".to_owned(), "samples"),
        (format!("/api/queues/{}/workers", first.queue), "workers"),
    ] {
        let response = get(&path).await.expect(200);
        assert_eq!(response[member], json!([]), "{path}");
        assert_eq!(response["total"].as_u64().unwrap_or(0), 0, "{path}");
    }
    let alerts = get("/api/alerts").await.expect(200);
    assert_eq!(alerts["total"], alerts["alerts"].as_array().unwrap().len());
    let curve = get(&format!("/api/backlog?name={}", own.group)).await;
    assert_ne!(curve.expect(200)["samples"], json!([]));

    // The stream was open all the time, and this is its last event.
    let end = format!("/api/consumers/{}/end", own.session);
    shop.call(Method::POST, &end, ()).await.expect(204);
    loop {
        let event = stream.next().await.unwrap().data;
        assert_nothing_of_billing("", &event.to_string());
        assert!(
            event["group_id"] == own.group || event["queue"] == own.queue,
            "{event}"
        );
        if event["reason"] == "operator" {
            break;
        }
    }
}

#[tokio::test]
async fn every_route_applies_the_filter_of_a_role_or_refuses() {
    let node = NodeWithRules::start().await;
    let topic = create_topic("billing", 0).await;
    let records = [("bob", "foreign"), ("alice2", "foreign"), ("alice", "hers")];
    let records = records.map(|(key, value)| TestRecord::value(value).key(key));
    TestKafka::shared()
        .await
        .produce(&topic, records)
        .await
        .unwrap();
    let alice = node.client("alice");
    let document = alice.call(Method::GET, "/openapi.json", ()).await;
    let mut applying = Vec::new();
    let mut refusing = Vec::new();
    for (path, item) in document.expect(200)["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let call = call_of(&node, "alice", &method, path, &topic).await;
            let response = alice
                .clone()
                .ending_streams_at(if path == "/api/events/stream" {
                    "data:"
                } else {
                    "hers"
                })
                .call(method.parse().unwrap(), &call.path, &call.body)
                .await;
            if response.code() == Some("access_denied") {
                refusing.push(path.clone());
                continue;
            }
            let text = response.expect(call.status).text;
            // The OpenAPI document has this kind of alert.
            let text = text.replace("foreign_consumer", "");
            assert!(!text.contains("foreign"), "{method} {path}: {text}");
            if text.contains("\"hers\"") {
                applying.push(path.clone());
            }
        }
    }
    applying.sort();
    let expected = [
        "/api/consumers/{id}/consume",
        "/api/consumers/{id}/stream",
        "/api/topics/{topic}/records",
        "/api/topics/{topic}/stream",
        "/messages/{topic}",
    ];
    assert_eq!(applying, expected);
    // Several clients share the records of these, so none of them can be left out for one.
    let is_shared = |path: &String| {
        path == "/consume" || path.starts_with("/api/queues/") || path.starts_with("/api/groups/")
    };
    // A schema describes the records of all.
    refusing.retain(|path| path != "/api/schemas");
    assert!(refusing.iter().all(is_shared), "{refusing:?}");
    for path in [
        "/consume",
        "/api/queues/{queue}/receive",
        "/api/queues/{queue}/redrive",
    ] {
        assert!(refusing.iter().any(|refused| refused == path), "{path}");
    }

    // Neither her own filter nor a manual assignment gives her more.
    let path = format!("/messages/{topic}?key=bob");
    assert_eq!(
        alice.call(Method::GET, &path, ()).await.expect(200).json,
        json!([])
    );
    let id = subscribe(&alice, &billing_session(&topic)).await;
    let other = create_topic("billing", 1).await;
    let refused = alice.assign(&id, json!({"topics": {&other: [0]}})).await;
    refused.expect_problem(403, "access_denied");
    alice
        .assign(&id, json!({"topics": {&topic: [0]}}))
        .await
        .expect(200);
    let polled = alice.consume(&id, json!({})).await.expect(200);
    assert_eq!(polled.records()[0]["value"], "hers");
}

/// Returns the methods and paths of the REST Proxy's API, without the first slash.
pub(super) fn rest_proxy_routes() -> Vec<(&'static str, &'static str)> {
    let page = include_str!("../../../../docs/reference/rest-proxy.md");
    let rows = page.lines().filter_map(|line| {
        line.strip_prefix("| `")?
            .split('`')
            .next()?
            .split_once(" /")
    });
    let mut routes: Vec<(&str, &str)> = rows.collect();
    // The other requests need the instance.
    routes.sort_by_key(|route| *route == ("DELETE", "consumers/{group}/instances/{instance}"));
    routes
}

/// The document does not have these routes. A unit test keeps the page equal to the route table.
#[tokio::test]
async fn every_route_of_the_rest_proxy_is_open_to_the_right_principal_only() {
    let node = NodeWithRules::shared().await;
    check_rest_proxy(node, &node.node.client()).await;
}

pub(super) async fn check_rest_proxy(node: &impl TriedNode, anonymous: &ApiClient) {
    let topic = create_topic("billing", 0).await;
    let records = [("bob", "foreign"), ("alice", "hers")];
    let records = records.map(|(key, value)| TestRecord::value(value).key(key));
    TestKafka::shared()
        .await
        .produce(&topic, records)
        .await
        .unwrap();
    let alice = node.client("alice");
    let group = unique("billing-group");
    let new_topic = unique("billing.new");
    let clusters = alice
        .call(Method::GET, "/v3/clusters", ())
        .await
        .expect(200);
    let routes = rest_proxy_routes();
    let changed_topic = create_topic("billing.new", 0).await;
    let setting = json!([{"name": "compression.type", "value": "gzip"}]);
    let acl = json!({
        "resource_type": "TOPIC", "resource_name": "t", "pattern_type": "LITERAL",
        "principal": "User:u", "host": "*", "operation": "READ", "permission": "ALLOW",
    });
    let at = json!([{"topic": topic, "partition": 0, "offset": 0}]);
    for (method, template) in routes.into_iter().filter(|(_, path)| !path.is_empty()) {
        let end = template.rsplit('/').next().unwrap();
        let body = match (method, end) {
            ("POST", "{group}") => {
                json!({"name": "i", "format": "text", "auto.offset.reset": "earliest"})
            }
            ("POST", "{topic}" | "{partition}") => json!({"records": [{"value": "dg=="}]}),
            ("POST", "topics") if template.starts_with("v3") => json!({"topic_name": new_topic}),
            ("POST", "topics") => json!({"topic_name": unique("billing.new")}),
            ("PATCH", _) => json!({"partitions_count": 2}),
            ("PUT", _) => json!({"value": "gzip"}),
            ("POST", "configs:alter") if template.contains("/-/") => {
                json!({"data": [{"topic_name": changed_topic, "configs": setting}]})
            }
            ("POST", "configs:alter" | "broker-configs:alter") => json!({"data": setting}),
            ("POST", "records:batch") => json!({"entries": [{"id": "1"}]}),
            ("POST", "acls") => acl.clone(),
            ("POST", "acls:batch") => json!({"data": [acl]}),
            ("POST", "subscription") => json!({"topics": [topic]}),
            (_, "assignments" | "offsets" | "positions" | "beginning" | "end") => {
                json!({"partitions": at})
            }
            _ => json!({}),
        };
        let path = format!("/{template}/?timeout=60000")
            .replace(
                "{topic}",
                match (method, end) {
                    ("DELETE", "{topic}") => &new_topic,
                    ("PATCH", _) | (_, "{config}" | "configs:alter") => &changed_topic,
                    _ => &topic,
                },
            )
            .replace(
                "{cluster}",
                clusters["data"][0]["cluster_id"].as_str().unwrap(),
            )
            .replace("{group}", &group)
            .replace("{config}", "compression.type")
            .replace("{instance}", "i");
        let path = ["{partition}", "{broker}", "{consumer}"]
            .iter()
            .fold(path, |path, name| path.replace(name, "0"));
        let ask = async |client: &ApiClient| {
            client
                .call(method.parse().unwrap(), &path, &body)
                .await
                .response()
        };
        assert_eq!(ask(anonymous).await["error_code"], 40101, "{method} {path}");
        let other = ask(&node.client("shop")).await;
        if template.contains("{instance}") && end != "{topic}" {
            assert_eq!(
                ask(&node.client("twin")).await["error_code"],
                40403,
                "{method} {path}"
            );
        } else if template.contains("{topic}") || template.contains("{group}") || method == "POST" {
            assert_eq!(other["error_code"], 40301, "{method} {path}");
        }
        assert!(
            other.status != 200 || !other.text.contains("billing"),
            "{method} {path}: {}",
            other.text
        );
        let own = ask(&alice).await;
        let is_for_operators = template.contains("/acls")
            || (template.contains("/broker") && template.contains("configs"));
        let may_be_missing = ["{broker}", "{consumer}", "{partition}/reassignment"]
            .iter()
            .any(|part| template.contains(part));
        let is_expected = match (method, end) {
            _ if is_for_operators => own["error_code"] == 40301,
            _ if may_be_missing => [200, 404].contains(&own.status),
            (_, "{topic}") if template.contains("{instance}") => own.status == 501,
            ("GET", "records") => own.text.contains("hers") && !own.text.contains("foreign"),
            _ => own.status < 300,
        };
        assert!(is_expected, "{method} {path}: {} {}", own.status, own.text);
    }
}
