//! Starts and stops a node in the same steps as `sluice-services` and `sluice-node`.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sluice_cluster::sessions::{ClusterSessionRegistry, Ownership};
use sluice_cluster::{ClusterMember, NodeHealth, RaftMembership};
use sluice_raft::agent::{AgentOptions, HeartbeatSource, KafkaContact, NodeAgent};
use sluice_raft::{Consensus, ConsensusTiming, Options, ProtocolVersion, RaftMember};
use sluice_runtime::{Deadline, Tasks};
use sluice_types::{ConsumerId, NodeName};
use tokio::runtime::Handle;
use tokio::sync::{RwLock, mpsc};
use tokio::time::{sleep, timeout};

use crate::cluster::{NodeClock, now};
use crate::ms;
use crate::network::{Link, address, network};
use crate::requests::PeerClient;
use crate::script::{LeaseClock, script};
use crate::session::Host;

pub(crate) struct Node {
    pub(crate) number: usize,
    pub(crate) runtime: Handle,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) member: ClusterMember,
    pub(crate) ownership: Ownership<Host>,
    pub(crate) host: Host,
    pub(crate) peers: Arc<PeerClient>,
    /// Each running request has a read guard.
    pub(crate) requests: RwLock<()>,
    pub(crate) tasks: Tasks,
}

pub(crate) fn name(number: usize) -> NodeName {
    format!("n{number}").parse().unwrap()
}

pub(crate) fn volume(number: usize) -> PathBuf {
    name(number).as_str().into()
}

/// Starts a node whose peers are the first `peer_count` nodes, and opens its ports.
pub(crate) async fn start(number: usize, peer_count: usize) {
    let health = Arc::new(Health {
        number,
        kafka: NodeHealth::register(&prometheus::Registry::new()).unwrap(),
        ownership: OnceLock::new(),
    });
    let clock = Arc::new(NodeClock::with_random_origin());
    let member = open_member(number, health.clone(), clock.clone()).await;
    let identity = member.identity();
    let registry = member.registry();
    let tasks = Tasks::default();
    let (sender, events) = mpsc::channel(64);
    let for_sessions = ClusterSessionRegistry::new(registry.clone(), identity.clone());
    let host = Host::new(number, for_sessions, sender);
    let sessions = host.clone();
    let rules = script().rules.subscribe();
    let ownership = Ownership::start(
        identity,
        registry,
        sessions,
        events,
        clock.clone(),
        rules,
        &tasks,
    );
    health.ownership.get_or_init(|| ownership.clone());
    tasks.spawn("kafka_health", async move {
        loop {
            let result = if network().without_kafka.contains(&number) {
                Err(sluice_kafka::Error::KafkaTimeout)
            } else {
                Ok(())
            };
            health.kafka.record_check(result, "kafka");
            sleep(ms(2_000)).await;
        }
    });
    let abandoning = ownership.clone();
    let ending = member.identity();
    let abandon = move || {
        network().abandoned.insert(ending.node());
        let ownership = abandoning.clone();
        async move { ownership.abandon(Deadline::after(ms(5_000))).await }
    };
    let peers = move || (0..peer_count).map(address).collect();
    member.join_cluster(&tasks, peers, abandon);
    let agent = &member.membership().unwrap().agent;
    let handovers = ownership.run_handovers(agent.clone(), agent.requested_moves());
    if !network().without_handovers {
        tasks.spawn("handovers", handovers);
    }
    let following = ownership.clone().follow_clients(agent.clone());
    tasks.spawn("follow_clients", following);
    let peer_client = Arc::new(PeerClient::new(number));
    tasks.spawn("monitor", peer_client.clone().monitor(member.registry()));
    let node = Node {
        number,
        runtime: Handle::current(),
        clock,
        member,
        ownership,
        host,
        peers: peer_client,
        requests: RwLock::default(),
        tasks: tasks.clone(),
    };
    network().nodes.insert(number, Arc::new(node));
    panic!("{}", tasks.wait_for_failure().await);
}

async fn open_member(number: usize, health: Arc<Health>, clock: Arc<NodeClock>) -> ClusterMember {
    let consensus = Consensus::start(Options {
        max_snapshot_bytes: u64::MAX,
        data_dir: volume(number),
        cluster_name: "simulation".to_owned(),
        member: RaftMember {
            name: name(number).to_string(),
            address: address(number),
        },
        ordinal: number as u64,
        transport: Arc::new(Link(number)),
        timing: ConsensusTiming {
            is_deterministic: true,
            ..network().timing.clone()
        },
    });
    let consensus = Arc::new(consensus.await.unwrap());
    let version = network().version.unwrap_or(ProtocolVersion::LATEST);
    let options = AgentOptions {
        name: name(number),
        address: address(number).parse().unwrap(),
        version,
        release: "simulation".to_owned(),
        capacity: network().sessions_per_node.unwrap_or(1_000),
        heartbeat_source: health,
        monotonic_clock: clock.clone(),
        wall_clock: clock.clone(),
        prober: Arc::new(Link(number)),
        timing: Default::default(),
        failover_rate: Default::default(),
        rebalance_policy: Default::default(),
    };
    let agent = NodeAgent::new(consensus.clone(), options);
    ClusterMember::new(consensus, agent, Arc::new(LeaseClock(clock)))
}

impl Node {
    pub(crate) fn membership(&self) -> &RaftMembership {
        self.member.membership().unwrap()
    }

    /// Shuts the node down as after SIGTERM, until its ports are closed.
    pub(crate) async fn stop(self: Arc<Self>) {
        const STEP_TIMEOUT: Duration = Duration::from_secs(8);
        self.tasks.begin_shutdown();
        let agent = &self.membership().agent;
        let ownership = &self.ownership;
        let handing_over = async {
            while agent.drain_to_stop().await.is_err() {
                sleep(ms(100)).await;
            }
            ownership.wait_until_drained().await;
            ownership.wait_for_pending_handovers(ms(3_000)).await;
        };
        let leaving = async {
            let _ = timeout(STEP_TIMEOUT, handing_over).await;
            agent.wait_for_demotion(STEP_TIMEOUT).await;
        };
        let lingering = sleep(ms(2_000));
        tokio::join!(leaving, lingering);
        ownership.shutdown(Deadline::after(STEP_TIMEOUT)).await;
        let _ = timeout(STEP_TIMEOUT, self.requests.write()).await;
        network().nodes.remove(&self.number);
        self.tasks.stop();
        self.member.shutdown().await;
    }
}

/// [`NodeHealth`] for simulated sessions.
struct Health {
    number: usize,
    kafka: NodeHealth,
    ownership: OnceLock<Ownership<Host>>,
}

impl HeartbeatSource for Health {
    fn can_open_sessions(&self) -> bool {
        self.kafka.can_open_sessions()
    }

    fn kafka_contact(&self) -> KafkaContact {
        let contact = network().kafka_contacts.get(&self.number).copied();
        contact.unwrap_or_else(|| self.kafka.kafka_contact())
    }

    fn forget_kafka_outage(&self) {
        self.kafka.forget_kafka_outage();
    }

    fn blocked_for(&self) -> Duration {
        let since = network().blocked_since.get(&self.number).copied();
        since.map_or(Duration::ZERO, |since| now() - since)
    }

    fn awaited_sessions(&self) -> Vec<ConsumerId> {
        self.ownership.get().unwrap().awaited_sessions(usize::MAX)
    }

    fn longest_idle(&self, max: usize) -> Vec<ConsumerId> {
        self.ownership.get().unwrap().longest_idle(max)
    }
}
