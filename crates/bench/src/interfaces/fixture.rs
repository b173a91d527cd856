//! Prepares the node and the topic of each measurement, and checks what Kafka has afterwards.
//!
//! Each measurement gets a new node, so that it neither gains from the caches of an earlier one nor
//! pays for its sessions.

use std::collections::HashMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::{
    AccessFile, ApiClient, Error, TestKafka, TestNode, TestQueue, TestSchemaRegistry,
    TestTokenIssuer, eventually, unique,
};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::cases::{Amount, Case, Interface};
use super::formats::Format;
use super::meter::{Cost, Meter};
use super::orders::{OrderRecord, Size};
use super::programs::{self, Call};
use super::queues::{self, PushReceiver};
use super::reads::Read;
use super::task::{Task, send};
use super::writes::Write;

const PARTITIONS: i32 = 6;

/// The longest time for a measurement. A client that gets too few records waits until then.
const DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug, Clone)]
struct Topic {
    name: String,
    schema_id: Option<u64>,
}

/// What distinguishes the topics that cases read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Backlog {
    format: Format,
    size: Size,
    amount: Amount,
    /// Version 2 reads keys in the format of the values, so with a schema it needs its own records.
    is_for_version_2: bool,
}

/// An issuer, and rules that let its tokens do everything that the cases need.
struct Tokens {
    issuer: TestTokenIssuer,
    rules: AccessFile,
}

impl Tokens {
    async fn start() -> Result<Self, Error> {
        let issuer = TestTokenIssuer::start().await?;
        let rules = format!(
            "[issuer.corp]\nurl = '{}'\naudience = 'sluice'\n\
             [principal.'corp/*']\nroles = ['bench']\n\
             [role.bench]\nread = ['orders-*']\nwrite = ['orders-*']\ngroups = ['group-*']\n",
            issuer.url()
        );
        let rules = AccessFile::create(&[], &rules)?;
        Ok(Self { issuer, rules })
    }
}

pub(super) struct Fixture<'a> {
    kafka: &'a TestKafka,
    certificates: PortFiles,
    tokens: OnceCell<Tokens>,
    push: PushReceiver,
    orders: HashMap<Size, Vec<OrderRecord>>,
    backlogs: HashMap<Backlog, Topic>,
}

impl<'a> Fixture<'a> {
    pub(super) fn new(kafka: &'a TestKafka) -> Result<Self, Error> {
        let orders = [Size::Small, Size::Large].map(|size| (size, size.orders()));
        Ok(Self {
            kafka,
            certificates: PortFiles::create(&TestCa::new()),
            tokens: OnceCell::new(),
            push: PushReceiver::start()?,
            orders: orders.into(),
            backlogs: HashMap::new(),
        })
    }

    pub(super) async fn measure(&mut self, case: &Case, size: Size) -> Result<Cost, Error> {
        if case.interface.writes() {
            let (topic, cost) = self.write(case, size).await?;
            self.kafka.delete_topic(&topic.name).await?;
            return Ok(cost);
        }
        let topic = self.backlog(case, size).await?;
        let (node, client) = self.start_node(case).await?;
        self.run(case, size, &node, client, &topic).await
    }

    /// Runs a case that writes, on a new topic.
    async fn write(&self, case: &Case, size: Size) -> Result<(Topic, Cost), Error> {
        let (node, client) = self.start_node(case).await?;
        let name = self.create_topic().await?;
        let topic = Topic {
            schema_id: register_schema(&name, case.format).await,
            name,
        };
        let cost = self.run(case, size, &node, client, &topic).await?;
        let records = case.amount.records(size);
        if case.interface == Interface::Write(Write::Transaction) {
            self.expect_transactions(&topic.name, records).await?;
        } else {
            let stored = self.stored_offsets(&topic.name).await?;
            assert_eq!(stored, records, "Kafka has each record once");
        }
        Ok((topic, cost))
    }

    /// Returns the topic that a case reads. The first case that needs it writes it.
    async fn backlog(&mut self, case: &Case, size: Size) -> Result<Topic, Error> {
        let has_schema = case.format.schema().is_some();
        let backlog = Backlog {
            format: case.format.of_backlog(),
            size,
            amount: case.amount,
            is_for_version_2: has_schema && case.interface == Interface::Read(Read::Version2),
        };
        if let Some(topic) = self.backlogs.get(&backlog) {
            return Ok(topic.clone());
        }
        let write = if backlog.is_for_version_2 {
            Write::Version2
        } else {
            Write::Produce
        };
        let writing = Case {
            interface: Interface::Write(write),
            format: backlog.format,
            ..*case
        };
        let (topic, _) = self.write(&writing, size).await?;
        self.backlogs.insert(backlog, topic.clone());
        Ok(topic)
    }

    async fn start_node(&self, case: &Case) -> Result<(TestNode, ApiClient), Error> {
        let mut builder = TestNode::builder().kafka(self.kafka);
        let mut token = None;
        if case.has_tls {
            builder = builder.tls(&self.certificates);
        }
        if case.has_token {
            let tokens = self.tokens.get_or_try_init(Tokens::start).await?;
            builder = builder.access(&tokens.rules);
            token = Some(tokens.issuer.token(json!({"sub": "shop"})));
        }
        if case.format.schema().is_some() {
            let registry = TestSchemaRegistry::shared().await;
            builder = builder.env("SLUICE_SCHEMA_REGISTRY__URL", registry.url());
        }
        if case.interface == Interface::Push {
            builder = self.push.allow(builder);
        }
        let node = builder.try_start().await?;
        let mut client = node.client();
        eventually(DEADLINE, "the node is ready", async || {
            client.call(Method::GET, "/readyz", ()).await.status() == Some(200)
        })
        .await;
        if let Some(token) = token {
            client = client.with_key(&token);
        }
        Ok((node, client))
    }

    async fn run(
        &self,
        case: &Case,
        size: Size,
        node: &TestNode,
        client: ApiClient,
        topic: &Topic,
    ) -> Result<Cost, Error> {
        let records = case.amount.records(size);
        let task = Task {
            client,
            topic: &topic.name,
            schema_id: topic.schema_id,
            format: case.format,
            size,
            orders: &self.orders[&size],
            records,
            meter: Meter::new(node.pid(), records),
        };
        let finished = timeout(DEADLINE, self.run_client(case.interface, &task)).await;
        finished.map_err(|_| Error::Timeout {
            what: format!("{} moves all {size} records", case.name),
            deadline: DEADLINE,
        })??;
        Ok(task.meter.cost())
    }

    async fn run_client(&self, interface: Interface, task: &Task<'_>) -> Result<(), Error> {
        let queue = TestQueue::new(&task.client, &[task.topic]);
        match interface {
            Interface::Write(write) => write.run(task).await,
            Interface::Read(read) => read.run(task).await,
            Interface::QueueWorkers => queues::work(task, &queue).await,
            Interface::Push => self.push.receive(task, &queue).await,
            Interface::Library(library, Call::Transform) => {
                let output = self.create_topic().await?;
                library.run(Call::Transform, task, &output).await?;
                self.expect_transactions(&output, task.records).await?;
                self.kafka.delete_topic(&output).await?;
            }
            Interface::Library(library, call) => library.run(call, task, queue.name()).await?,
            Interface::ProduceCommand => programs::produce(task).await?,
            Interface::FollowCommand => programs::follow(task).await?,
        }
        // Otherwise later nodes would find its delivery log.
        if interface.has_queue() {
            queue.delete().await.expect(204);
        }
        Ok(())
    }

    async fn create_topic(&self) -> Result<String, Error> {
        let topic = unique("orders");
        self.kafka.create_topic(&topic, PARTITIONS).await?;
        Ok(topic)
    }

    async fn stored_offsets(&self, topic: &str) -> Result<usize, Error> {
        let offsets: i64 = self.kafka.end_offsets(topic).await?.values().sum();
        Ok(usize::try_from(offsets).expect("offsets are not negative"))
    }

    /// Checks the number of committed records. Offsets do not show it, because markers use some.
    async fn expect_transactions(&self, topic: &str, records: usize) -> Result<(), Error> {
        let stored = self.kafka.read_all(topic).await?.len();
        assert_eq!(stored, records, "Kafka has committed each record once");
        Ok(())
    }
}

/// Registers the schema of a topic's values if the format has one, and returns its id.
async fn register_schema(topic: &str, format: Format) -> Option<u64> {
    let (schema_type, schema) = format.schema()?;
    // Not through the node, for which the first requests to a new registry can take too long.
    let registry = ApiClient::new(TestSchemaRegistry::shared().await.url());
    let request = registry.request(Method::POST, &format!("/subjects/{topic}-value/versions"));
    let body = json!({"schemaType": schema_type, "schema": schema});
    let response = send(request.json(&body)).await;
    let registered: Value = serde_json::from_slice(&response).expect("a response is JSON");
    Some(registered["id"].as_u64().expect("a schema has an id"))
}
