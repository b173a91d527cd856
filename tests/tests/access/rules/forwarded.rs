//! Sends every request to a node that owns nothing, so that each call is forwarded. The owner must know
//! who makes it, and decide with its own rules.

use reqwest::Method;
use sluice_tests::{AccessFile, ApiClient, TestCluster, TestClusterBuilder, TestKafka, eventually};

use super::every_route::{TriedNode, call_of, check_every_route, check_rest_proxy};
use super::every_route_with_logins::{add_teams, check_logins, user_of};
use super::{DEADLINE, PRINCIPALS, RULES, create_topic};
use crate::access::kafka_acls::kafka;
use crate::access::kafka_acls::logins::{cluster_builder, login};

const ENTRY: usize = 0;
const OWNER: usize = 1;

/// A drained node that gets all requests, and the owner of all sessions and queues.
pub(super) struct TwoNodes {
    cluster: TestCluster,
    /// `None` if the principals send Kafka logins.
    access: Option<AccessFile>,
}

impl TwoNodes {
    pub(super) async fn builder() -> TestClusterBuilder {
        TestCluster::builder(TestKafka::shared().await.bootstrap())
    }

    /// The file needs the principal `operator`, who may drain a node.
    pub(super) async fn with_rules(builder: TestClusterBuilder, access: AccessFile) -> Self {
        Self::start(builder.access(&access), Some(access)).await
    }

    pub(super) async fn with_logins(builder: TestClusterBuilder) -> Self {
        Self::start(builder, None).await
    }

    async fn start(builder: TestClusterBuilder, access: Option<AccessFile>) -> Self {
        let cluster = builder.nodes(2).long_leases().start().await;
        let mut admin = cluster.node(ENTRY).admin();
        if let Some(access) = &access {
            admin = access.client("operator", &admin);
        }
        eventually(DEADLINE, "the entry node is drained", async || {
            let drained = admin.post_node_action("sluice-0", "drain").await;
            (drained.status() == Some(204)).then_some(()).ok_or(drained)
        })
        .await;
        Self { cluster, access }
    }

    fn anonymous(&self) -> ApiClient {
        self.cluster.client(ENTRY)
    }
}

impl TriedNode for TwoNodes {
    fn client(&self, principal: &str) -> ApiClient {
        match &self.access {
            Some(access) => access.client(principal, &self.anonymous()),
            None => login(&self.anonymous(), &user_of(principal)),
        }
    }

    async fn kafka(&self) -> &'static TestKafka {
        match self.access {
            Some(_) => TestKafka::shared().await,
            None => kafka().await,
        }
    }
}

#[tokio::test]
async fn every_forwarded_route_is_open_to_the_right_principal_only() {
    let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
    let nodes = TwoNodes::with_rules(TwoNodes::builder().await, access).await;
    let anonymous = nodes.anonymous();
    check_every_route(&nodes, &anonymous, |principal| nodes.client(principal)).await;
    check_rest_proxy(&nodes, &anonymous).await;
}

#[tokio::test]
async fn no_forwarded_route_gives_a_login_what_its_acls_deny() {
    add_teams().await;
    let nodes = TwoNodes::with_logins(cluster_builder(kafka().await).await).await;
    check_logins(&nodes, &nodes.anonymous()).await;
}

/// Returns rules in which `billing` may do everything with its queues, and the others have these roles.
fn rules_with([stranger, other_topics, worker]: [&str; 3]) -> String {
    format!(
        "[role.operator]\nadmin = 'write'\n[role.billing]\n{EVERYTHING}\n[role.stranger]\n{stranger}\n\
         [role.other-topics]\n{other_topics}\n[role.worker]\n{worker}"
    )
}

const EVERYTHING: &str = "read = ['*']\nwrite = ['*']\ngroups = ['*']\nmanage_queues = ['*']";

/// The rules of two nodes differ for minutes when a Secret changes.
#[tokio::test]
async fn the_owner_of_a_queue_checks_every_command_with_its_own_rules() {
    let principals = ["operator", "billing", "stranger", "other-topics", "worker"];
    let of_entry = AccessFile::create(&principals, &rules_with([EVERYTHING; 3])).unwrap();
    let stricter = rules_with([
        "read = ['*']",
        "read = ['shop.*']\ngroups = ['*']\nmanage_queues = ['*']",
        "read = ['*']\ngroups = ['*']",
    ]);
    let of_owner = AccessFile::create(&principals, &stricter).unwrap();
    let builder = TwoNodes::builder().await;
    let builder = builder.node_env(OWNER, "SLUICE_ACCESS__FILE", of_owner.path().display());
    let nodes = TwoNodes::with_rules(builder, of_entry).await;
    let topic = create_topic("billing", 2).await;

    let document = nodes
        .anonymous()
        .call(Method::GET, "/openapi.json", ())
        .await;
    for (template, item) in document.expect(200)["paths"].as_object().unwrap() {
        let Some(action) = template.strip_prefix("/api/queues/{queue}") else {
            continue;
        };
        for method in item.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let call = call_of(&nodes, "billing", &method, template, &topic).await;
            let ask = async |principal: &str| {
                let client = nodes.client(principal);
                client
                    .call(method.parse().unwrap(), &call.path, &call.body)
                    .await
            };
            let is_for_workers = match (method.as_str(), action) {
                // The registry has the settings, and only the figures come from the owner.
                ("GET" | "PUT", "") => {
                    assert!(ask("stranger").await.expect(200)["node"].is_null());
                    assert_eq!(ask("billing").await.expect(200)["node"], "sluice-1");
                    continue;
                }
                // These send no command.
                (_, "/pause" | "/resume" | "/workers") => continue,
                (_, "/receive" | "/ack" | "/release" | "/reject" | "/extend" | "/cancel") => true,
                (method, _) => method == "GET",
            };
            let refused = ask("stranger").await.expect_problem(403, "access_denied");
            assert!(!refused.text.contains(&topic), "{}", refused.text);
            let refused = ask("other-topics").await;
            let refused = refused.expect_problem(403, "access_denied");
            assert_eq!(refused["missing"][0]["read"], topic, "{method} {template}");
            let expected = if is_for_workers { call.status } else { 403 };
            ask("worker").await.expect(expected);
            if action == "/cancel" {
                let all = serde_json::json!({"all": true});
                let refused = nodes
                    .client("worker")
                    .call(Method::POST, &call.path, all)
                    .await;
                refused.expect_problem(403, "access_denied");
            }
        }
    }
}
