//! Tests Sluice's own access control: which principal may send which request.
//!
//! ```text
//! every_route.rs     each route of both ports, asked by everybody
//! every_route_with_logins.rs  the same for Kafka logins, without any rules
//! forwarded.rs       both through a node that is not the owner
//! former_topics.rs   and after sessions and queues have changed their topics
//! filters.rs         roles that allow only some records of a topic, and tickets
//! session_ids.rs     each principal has its own ids, and operators see the full ones
//! placeholders.rs    one role gives each team its own names
//! session_owners.rs  sessions belong to the principal that created them
//! sessions.rs        the rules of a running cluster change, and the limit of sessions
//! migration.rs       access control is turned on while there are sessions
//! queues.rs          who may work on a queue, view it and manage it
//! replies.rs         the rights of a request that waits for its reply
//! lost_rights.rs     the in-flight messages of a principal that loses a right
//! visibility.rs      what principals learn about themselves, topics, queues and lost requests
//! teams.rs           a principal looks after its own groups on the client port
//! modes.rs           off, observe and enforce, and where a node says which of them it is
//! cluster.rs         requests that are forwarded, and nodes with different rules
//! request_forms.rs   the way in which a request is written changes no right
//! limits.rs          limits of requests and bytes per second
//! usage.rs           what principals do is counted, and alerts name them
//! fair_shares.rs     one client cannot use up what all share
//! kafka_clients.rs   principals that Kafka sees under their own names
//! kafka_quotas.rs    what happens when Kafka delays them by a quota
//! ```
//!
//! Most tests share one node, whose rules are in [`RULES`]. A test of other rules starts a node of
//! its own with an [`AccessFile`].

mod cluster;
mod every_route;
mod every_route_with_logins;
mod fair_shares;
mod filters;
mod former_topics;
mod forwarded;
mod kafka_clients;
mod kafka_quotas;
mod limits;
mod lost_rights;
mod migration;
mod modes;
mod placeholders;
mod queues;
mod replies;
mod request_forms;
mod session_ids;
mod session_owners;
mod sessions;
mod teams;
mod usage;
mod visibility;

use std::time::Duration;

use serde_json::{Value, json};
use sluice_tests::{AccessFile, ApiClient, SharedFixture, TestKafka, TestNode, unique};

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// The address of a Kafka that does not exist. Port 1 refuses connections.
const NO_KAFKA: &str = "127.0.0.1:1";

/// The principals of the shared node. Each has the role of its name.
const PRINCIPALS: [&str; 9] = [
    "billing-auditor",
    "billing-operator",
    "alice",
    "billing",
    "twin",
    "shop",
    "prometheus",
    "auditor",
    "operator",
];

/// `billing` and `twin` have the same rights, but are different principals. So has `alice`, but
/// she reads only the records with her name as the key.
const RULES: &str = r#"
[role.billing]
read = ["billing.*"]
write = ["billing.*", "billing-*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]
manage_topics = ["billing.new*"]
view_schemas = ["billing.*"]

[role.twin]
read = ["billing.*"]
write = ["billing.*", "billing-*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]
manage_topics = ["billing.new*"]
view_schemas = ["billing.*"]

[role.alice]
write = ["billing.*", "billing-*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]
manage_topics = ["billing.new*"]
read_where = [{ topics = ["billing.*"], key = "{name}" }]

[role.shop]
read = ["shop.*"]
write = ["shop.*", "shop-*"]
groups = ["shop-*"]
manage_queues = ["shop-*"]

[role.billing-auditor]
admin = "read"
read = ["billing.*"]
write = ["billing.*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]

[role.billing-operator]
admin = "write"
read = ["billing.*"]
write = ["billing.*", "billing-*"]
groups = ["billing-*"]
manage_queues = ["billing-*"]
manage_topics = ["billing.new*"]

[role.prometheus]
admin = "metrics"

[role.auditor]
admin = "read"

[role.operator]
admin = "write"
"#;

struct NodeWithRules {
    node: TestNode,
    access: AccessFile,
}

impl NodeWithRules {
    async fn shared() -> &'static Self {
        static SHARED: SharedFixture<NodeWithRules> = SharedFixture::empty();
        SHARED.get_or_init(Self::start).await
    }

    /// Starts a node for one test. The shared one would keep running that test's queues until the last
    /// test has ended.
    async fn start() -> Self {
        let access = AccessFile::create(&PRINCIPALS, RULES).unwrap();
        let node = TestNode::builder()
            .kafka(TestKafka::shared().await)
            .env("SLUICE_CLUSTER__NODE_NAME", NODE_NAME)
            .access(&access);
        let node = node.start().await;
        Self { node, access }
    }

    /// Returns a client of the client port that sends the key of this principal.
    #[track_caller]
    fn client(&self, principal: &str) -> ApiClient {
        self.access.client(principal, &self.node.client())
    }

    /// Returns a client of the admin port that sends the key of this principal.
    #[track_caller]
    fn admin(&self, principal: &str) -> ApiClient {
        self.access.client(principal, &self.node.admin())
    }
}

const NODE_NAME: &str = "guarded-0";

/// Creates a topic with one partition and this number of records. `owner` begins its name, and is
/// the role that can use it.
async fn create_topic(owner: &str, records: u64) -> String {
    let kafka = TestKafka::shared().await;
    let topic = unique(&format!("{owner}.orders"));
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, records, 0).await.unwrap();
    topic
}

/// Returns a subscribe body for a new group of `billing` that reads a topic from its beginning.
fn billing_session(topic: &str) -> Value {
    json!({"group_id": unique("billing-group"), "topics": [topic], "auto_offset_reset": "earliest"})
}

/// Subscribes, and returns the id of the session.
async fn subscribe(client: &ApiClient, body: &Value) -> String {
    let subscribed = client.subscribe(body).await.expect(200);
    subscribed.str_field("consumer_id").to_owned()
}
