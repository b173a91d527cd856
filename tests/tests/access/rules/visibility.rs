//! Tests what principals learn about themselves, topics, queues and lost requests.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{AccessFile, ApiClient, TestKafka, TestNode, TestQueue, unique};

use super::{NO_KAFKA, NodeWithRules, RULES, create_topic};

#[tokio::test]
async fn the_list_of_topics_has_those_that_the_principal_may_use() {
    let node = NodeWithRules::shared().await;
    let [of_billing, of_shop] = [
        create_topic("billing", 0).await,
        create_topic("shop", 0).await,
    ];
    let listed = async |principal: &str| -> Vec<String> {
        let topics = node
            .client(principal)
            .call(Method::GET, "/topics", ())
            .await;
        let topics = topics.expect(200).json;
        let names = topics.as_array().unwrap().iter();
        names
            .map(|listed| listed["topic"].as_str().unwrap().to_owned())
            .collect()
    };
    let seen = listed("billing").await;
    assert!(
        seen.contains(&of_billing) && !seen.contains(&of_shop),
        "{seen:?}"
    );
    assert!(
        seen.iter().all(|topic| topic.starts_with("billing")),
        "{seen:?}"
    );
    assert_eq!(listed("prometheus").await, [""; 0]);
}

#[tokio::test]
async fn the_list_of_queues_has_those_that_the_principal_may_view() {
    let node = NodeWithRules::shared().await;
    let create = async |owner: &str| -> String {
        let topic = create_topic(owner, 0).await;
        let name = unique(&format!("{owner}-queue"));
        let queue = TestQueue::named(&node.client(owner), &name, &[&topic]);
        queue.configure(json!({})).await.expect(200);
        name
    };
    let of_billing = create("billing").await;
    let of_shop = create("shop").await;
    let listed = async |principal: &str| -> Vec<String> {
        let queues = node
            .client(principal)
            .call(Method::GET, "/api/queues", ())
            .await;
        let queues = queues.expect(200).json;
        let names = queues["queues"].as_array().unwrap().iter();
        names
            .map(|listed| listed["queue"].as_str().unwrap().to_owned())
            .collect()
    };
    let seen = listed("billing").await;
    assert!(
        seen.contains(&of_billing) && !seen.contains(&of_shop),
        "{seen:?}"
    );
    assert!(listed("shop").await.contains(&of_shop));
    assert_eq!(listed("prometheus").await, [""; 0]);
}

#[tokio::test]
async fn every_principal_gets_the_same_response_about_a_request_whose_node_was_lost() {
    let access = AccessFile::create(&["billing", "twin"], RULES).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.access(&access).start().await;
    let billing = access.client("billing", &node.client());
    let topic = create_topic("billing", 0).await;
    let record = json!({"records": [{"value": 1}]});
    let produced = billing.produce(&topic, &[("async", "true")], record).await;
    let produced = produced.expect(202);
    let path = format!("/api/produce/status/{}", produced.str_field("requestId"));
    node.restart().await.unwrap();
    let status = async |principal: &str| {
        let client = access.client(principal, &node.client());
        let response = client.call(Method::GET, &path, ()).await;
        response.expect(200).json
    };
    let lost = status("billing").await;
    assert_eq!(lost["status"], "unknown");
    assert_eq!(status("twin").await, lost);
}

async fn whoami(client: &ApiClient) -> serde_json::Value {
    client
        .call(Method::GET, "/api/whoami", ())
        .await
        .expect(200)
        .json
}

#[tokio::test]
async fn a_principal_is_told_who_it_is_and_what_it_may_do() {
    let rules = r#"
        mode = "observe"
        [role.billing]
        read = ["orders", "payments.*"]
        write = ["billing.*"]
        groups = ["billing-*"]
        view_queues = ["*"]
        manage_queues = ["billing-jobs"]
        deny = ["payments.cards"]
        sessions = 20
        requests = "200/s"
        produce = "20MiB/s"
        [role.operator]
        admin = "read"
    "#;
    let access = AccessFile::create(&["billing", "operator"], rules).unwrap();
    let node = TestNode::builder().bootstrap(NO_KAFKA).access(&access);
    let node = node.start().await;
    let expected = json!({
        "access": "observe", "port": "client_port", "principal": "billing", "credential": "api_key", "roles": ["billing"],
        "read": ["orders", "payments.*"], "write": ["billing.*"], "groups": ["billing-*"],
        "view_queues": ["*"], "manage_queues": ["billing-jobs"], "push_queues": [],
        "view_schemas": [], "register_schemas": [], "read_where": [], "manage_topics": [],
        "deny": ["payments.cards"], "admin": null,
        "topic_configs": [],
        "limits": {"sessions": 20, "max_partitions": 100, "requests_per_second": 200,
                   "produce_bytes_per_second": 20 << 20},
    });
    assert_eq!(
        whoami(&access.client("billing", &node.client())).await,
        expected
    );
    let operator = whoami(&access.client("operator", &node.client())).await;
    assert_eq!(
        [&operator["admin"], &operator["read"]],
        [&json!("read"), &json!([])]
    );
    assert_eq!(operator["limits"]["sessions"], json!(null));
}

#[tokio::test]
async fn without_access_control_everybody_may_do_everything() {
    let node = TestNode::builder().bootstrap(NO_KAFKA).start().await;
    let expected = json!({
        "access": "off", "port": "client_port", "principal": null, "credential": null, "roles": [], "read": ["*"], "write": ["*"],
        "groups": ["*"], "view_queues": ["*"], "manage_queues": ["*"], "push_queues": ["*"], "deny": [], "admin": "write",
        "view_schemas": ["*"], "register_schemas": ["*"], "read_where": [], "manage_topics": [],
        "topic_configs": ["*"],
        "limits": {"sessions": null, "max_partitions": null, "requests_per_second": null,
                   "produce_bytes_per_second": null},
    });
    assert_eq!(whoami(&node.client()).await, expected);
}

#[tokio::test]
async fn no_client_sees_or_joins_the_group_of_a_writer() {
    let topic = create_topic("billing", 0).await;
    let writer = unique("writer");
    let rules = "[role.billing]\nwrite = ['*']\n[role.all]\nread = ['*']\ngroups = ['*']";
    let access = AccessFile::create(&["billing", "all"], rules).unwrap();
    let node = TestNode::builder().kafka(TestKafka::shared().await);
    let node = node.access(&access).start().await;
    let [billing, all] = ["billing", "all"].map(|name| access.client(name, &node.client()));
    let write = json!({"writer": writer, "sequence": 1, "records": [{"topic": topic, "value": 1}]});
    let written = billing.call(Method::POST, "/api/transactions", write).await;
    written.expect(200);

    let clusters = all.call(Method::GET, "/v3/clusters", ()).await.expect(200);
    let cluster = clusters["data"][0]["cluster_id"].as_str().unwrap();
    let groups = format!("/v3/clusters/{cluster}/consumer-groups");
    let listed = all.call(Method::GET, &groups, ()).await.expect(200);
    assert!(!listed.text.contains(&writer));

    let group = format!("sluice:writer:billing:{writer}");
    let session = json!({"group_id": group, "topics": [topic]});
    for (method, path, body) in [
        (Method::GET, format!("{groups}/{group}"), json!(null)),
        (Method::POST, format!("/consumers/{group}"), json!({})),
        (Method::POST, "/api/consumers/subscribe".to_owned(), session),
    ] {
        let refused = all.call(method, &path, body).await.response();
        assert!(refused.text.contains("reserved for writers"), "{path}");
    }
}
