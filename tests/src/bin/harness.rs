//! Lets the scripts in `tests/checks/` use this harness. `tests/checks/live.py` is the client.
//!
//! Each line of the input is a [`Request`] as JSON, and gets one line of JSON as its response. A
//! request that fails ends the program. All processes end with it. Their logs are removed only if it
//! reaches the end of its input.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::ports::ReservedPort;
use sluice_tests::{Error, TestCluster, TestKafka, TestNode, TestSchemaRegistry, TestTokenIssuer};

/// The time that a node has to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Request {
    ReservePort {},
    /// `topics` has the number of partitions of each topic.
    StartKafka {
        topics: BTreeMap<String, i32>,
        #[serde(default)]
        properties: BTreeMap<String, String>,
        /// The plaintext port, which the harness must be told if `properties` sets the listeners.
        port: Option<u16>,
        /// By default one.
        brokers: Option<usize>,
    },
    /// Starts a Kafka with ACLs that accepts `SCRAM-SHA-512` and tokens. `users` has the passwords. Each
    /// user gets a topic and a group of its name, and `admin` may do everything.
    StartKafkaWithLogins {
        users: BTreeMap<String, String>,
    },
    /// Signs a token that this Kafka accepts.
    Token {
        claims: Value,
    },
    Fill {
        topic: String,
        records: u64,
    },
    /// Writes a record in a transaction that stays open.
    OpenTransaction {
        topic: String,
    },
    /// Commits offsets by partition, as a native consumer does.
    Commit {
        group: String,
        topic: String,
        offsets: Vec<(i32, i64)>,
    },
    FreezeKafka {},
    KillKafka {},
    StartSchemaRegistry {},
    /// Starts `sluice dev`, which needs no Kafka.
    StartDevNode {
        env: BTreeMap<String, String>,
    },
    StartCluster {
        env: BTreeMap<String, String>,
    },
    IsRunning {
        node: usize,
    },
    Kill {
        node: usize,
    },
    /// Sends SIGTERM, and returns the exit code.
    Stop {
        node: usize,
    },
    Restart {
        node: usize,
    },
}

#[derive(Debug, Default)]
struct Harness {
    cluster: Option<TestCluster>,
    dev_nodes: Vec<TestNode>,
    issuer: Option<TestTokenIssuer>,
    kafka: Option<TestKafka>,
    ports: Vec<ReservedPort>,
}

#[tokio::main]
async fn main() {
    let mut harness = Harness::default();
    for line in io::stdin().lines() {
        let line = line.expect("the input is text");
        let request = serde_json::from_str(&line).expect("each line is a request");
        match harness.run(request).await {
            Ok(response) => println!("{response}"),
            Err(error) => panic!("{error}"),
        }
    }
    // A broker that still runs would be kept for another test, and leave its folder behind.
    if let Some(kafka) = &harness.kafka {
        kafka.kill().expect("this program has started Kafka");
    }
}

impl Harness {
    async fn run(&mut self, request: Request) -> Result<Value, Error> {
        Ok(match request {
            Request::ReservePort {} => {
                let port = ReservedPort::reserve()?;
                let number = port.number();
                self.ports.push(port);
                json!(number)
            }
            Request::StartKafka {
                topics,
                properties,
                port,
                brokers,
            } => {
                let mut builder = TestKafka::builder();
                if let Some(brokers) = brokers {
                    builder = builder.brokers(brokers);
                }
                if let Some(port) = port {
                    builder = builder.port(port);
                }
                for (key, value) in properties {
                    builder = builder.property(&key, value);
                }
                let kafka = self.kafka.insert(builder.start().await);
                for (name, partitions) in topics {
                    kafka.create_topic(&name, partitions).await?;
                }
                json!(kafka.bootstrap())
            }
            Request::StartKafkaWithLogins { users } => {
                json!(self.start_kafka_with_logins(users).await?)
            }
            Request::Token { claims } => {
                let issuer = self.issuer.as_ref().expect("Kafka is started first");
                json!(issuer.token(claims))
            }
            Request::Fill { topic, records } => {
                self.kafka().fill(&topic, records, 0).await?;
                Value::Null
            }
            Request::OpenTransaction { topic } => {
                self.kafka().open_transaction(&topic).await?;
                Value::Null
            }
            Request::Commit {
                group,
                topic,
                offsets,
            } => {
                self.kafka().commit(&group, &topic, offsets).await?;
                Value::Null
            }
            Request::FreezeKafka {} => {
                self.kafka().freeze()?;
                Value::Null
            }
            Request::KillKafka {} => {
                self.kafka().kill()?;
                Value::Null
            }
            Request::StartSchemaRegistry {} => json!(TestSchemaRegistry::shared().await.url()),
            Request::StartDevNode { env } => {
                let mut builder = TestNode::builder().subcommand("dev");
                for (key, value) in env {
                    builder = builder.env(&key, value);
                }
                let node = builder.start().await;
                let description = describe(&node);
                self.dev_nodes.push(node);
                description
            }
            Request::StartCluster { env } => {
                let mut builder = TestCluster::builder(self.kafka().bootstrap());
                for (key, value) in env {
                    builder = builder.env(&key, value);
                }
                let cluster = self.cluster.insert(builder.start().await);
                cluster.nodes().iter().map(describe).collect()
            }
            Request::IsRunning { node } => json!(self.cluster().node(node).is_running()),
            Request::Kill { node } => {
                self.cluster().kill(node).await;
                Value::Null
            }
            Request::Stop { node } => {
                self.cluster().terminate(node);
                json!(self.cluster().wait_for_exit(node, STOP_TIMEOUT).await)
            }
            Request::Restart { node } => {
                self.cluster().restart(node).await;
                describe(self.cluster().node(node))
            }
        })
    }

    /// Returns the address of the SASL listener.
    async fn start_kafka_with_logins(
        &mut self,
        users: BTreeMap<String, String>,
    ) -> Result<String, Error> {
        let issuer = self.issuer.insert(TestTokenIssuer::start().await?);
        let builder = TestKafka::builder()
            .sasl()
            .tokens_of(issuer)
            .property("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER,SCRAM-SHA-512")
            .property(
                "listener.name.sasl.scram-sha-512.sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            );
        let kafka = self.kafka.insert(builder.start().await);
        for (user, password) in &users {
            kafka.add_scram_user(user, password).await?;
            kafka.create_topic(user, 1).await?;
            for resource in [Resource::Topic(user), Resource::Group(user)] {
                kafka
                    .allow(user, &[AclOperation::Read, AclOperation::Write], resource)
                    .await?;
            }
        }
        Ok(kafka.sasl_bootstrap())
    }

    fn kafka(&self) -> &TestKafka {
        self.kafka.as_ref().expect("Kafka is started first")
    }

    fn cluster(&self) -> &TestCluster {
        self.cluster.as_ref().expect("the cluster is started first")
    }
}

fn describe(node: &TestNode) -> Value {
    json!({"url": node.url(), "admin_url": node.admin_url(), "folder": node.folder()})
}
