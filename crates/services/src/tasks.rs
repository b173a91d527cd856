//! Starts the background tasks that need the other nodes. These are all supervised tasks:
//!
//! ```text
//! access_file, audit_summaries   access/ reloads the access file; summarizes requests
//! kafka_logins                   access/    removes unused passwords and tokens from memory
//! *_certificates, *_port         node/      reloads the TLS files of a port; serves a port
//! capacity                       node/      measures open files, threads and memory
//! lost_responses                 node/      gives up the responses that went through a dead node
//! reconcile                      start.rs   applies the registry to sessions
//! raft_membership, node_agent,   cluster/   keeps the node in its cluster
//!   incarnations
//! handovers, select_topics       here       moves sessions away; follows their topic selectors
//! session_certificates           here       reopens sessions whose certificates for Kafka were replaced
//! transaction_recovery           here       ends the open transactions of dead nodes
//! cluster_clock, queues          here       reads the other nodes' clocks; runs this node's queues
//! push                           here       sends the messages of queues to their URLs
//! dead_letters                   here       tells the access rules where queues write dead letters
//! rate_limits                    here       asks the other nodes what principals use of their limits
//! count_peers                    here       reads `cluster.peers` again, for the monitor
//! watchdog                       here       notices threads that are blocked
//! broker_watch                   here       moves all Kafka clients away from fenced brokers
//! kafka_credentials              here       reloads the certificates and passwords for Kafka
//! kafka_health                   here       checks whether Kafka is reachable
//! monitor                        here       measures for operators
//! usage                          here       chooses the principals and topics that have series
//! ```
//! The last five are started again if they fail. If another one fails, the process exits, and the
//! other nodes take its sessions over. Tasks that serve one object, such as a queue or an issuer of
//! tokens, end with it and are not in this list.
//!
//! `raft_membership`, `node_agent`, `watchdog` and `kafka_health` run on the control thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use sluice_access_rules::DeadLetterSources;
use sluice_cluster::peers::Peers;
use sluice_cluster::{ClusterClock, FatalError, RaftMembership};
use sluice_runtime::Deadline;

use crate::Services;
use crate::rate_limits::exchange_usage;
use crate::start::CONSUMER_CLOSE_TIMEOUT;

impl Services {
    /// Joins the cluster, and starts the remaining tasks. The internal port must be open before.
    /// `contacts` returns the addresses at which the cluster is looked for.
    pub async fn join_cluster(
        &self,
        peers: &(impl Peers + Clone),
        contacts: impl Fn() -> Vec<String> + Clone + Send + Sync + 'static,
    ) {
        let tasks = &self.tasks;
        let bootstrap = self.config.kafka.bootstrap_list();
        self.node_health
            .check_kafka_once(&self.kafka, &bootstrap)
            .await;
        self.node_health.owner_threads.add_current();
        self.control.enter(|| self.watch_health(bootstrap));
        let kafka = self.kafka.clone();
        tasks.spawn_restarting("broker_watch", move || kafka.watch_brokers());
        let credentials = self.kafka_credentials.clone();
        tasks.spawn_restarting("kafka_credentials", move || credentials.clone().run());

        let monitor = self.monitor.clone();
        let configured = contacts.clone();
        tasks.spawn("count_peers", async move {
            loop {
                monitor
                    .peer_count
                    .store(configured().len(), Ordering::Relaxed);
                tokio::time::sleep(Duration::from_secs(30)).await;
            }
        });
        tasks.spawn("dead_letters", self.follow_dead_letters());
        let ownership = self.ownership.clone();
        self.member.join_cluster(tasks, contacts, move || {
            let ownership = ownership.clone();
            let deadline = Deadline::after(CONSUMER_CLOSE_TIMEOUT);
            async move { ownership.abandon(deadline).await }
        });
        tasks.spawn("select_topics", self.ownership.clone().follow_selectors());
        tasks.spawn(
            "session_certificates",
            self.ownership.clone().renew_certificates(),
        );
        if let Some(RaftMembership { agent, .. }) = self.member.membership() {
            let moves = agent.requested_moves();
            tasks.spawn(
                "handovers",
                self.ownership.run_handovers(agent.clone(), moves),
            );
            if self.config.cluster.follow_clients {
                let following = self.ownership.clone().follow_clients(agent.clone());
                tasks.spawn("follow_clients", following);
            }
        }
        let recovering = self.transaction_recovery.clone().run(
            self.guarded.transactions.clone(),
            self.member.registry(),
            self.identity.clone(),
            peers.clone(),
        );
        tasks.spawn("transaction_recovery", recovering);
        let clock = ClusterClock::run(self.member.registry(), self.identity.clone(), peers.clone());
        tasks.spawn("cluster_clock", clock);
        tasks.spawn("queues", self.queues.clone().run(peers.clone()));
        tasks.spawn("push", self.pushers.clone().run(peers.clone()));
        if self.config.access.file.is_some() {
            let exchanging = exchange_usage(self.limits.clone(), &self.member, peers.clone());
            tasks.spawn("rate_limits", exchanging);
        }

        let monitor = self.monitor.clone();
        let others = peers.clone();
        tasks.spawn_restarting("monitor", move || monitor.clone().run(others.clone()));
        let usage = self.usage.clone();
        tasks.spawn_restarting("usage", move || usage.clone().run());
    }

    /// Keeps the access rules up to date with the queues, so that a `deny` covers their dead letters.
    fn follow_dead_letters(&self) -> impl Future<Output = ()> + use<> {
        let registry = self.member.registry();
        let access = self.access.clone();
        async move {
            let mut changes = registry.watch_queues();
            loop {
                let queues = registry.queues();
                let specs = queues.iter().map(|(_, spec)| spec.as_ref());
                let mut sources = DeadLetterSources::of_queues(specs);
                for former in registry.former_sources() {
                    sources.add_former(former.dead_letter_topic, former.topic);
                }
                access.set_dead_letters(sources);
                changes.changed().await;
            }
        }
    }

    fn watch_health(&self, bootstrap: String) {
        let health = self.node_health.clone();
        self.tasks.spawn("watchdog", async move {
            tokio::join!(health.owner_threads.run(), health.client_threads.run());
        });
        let health = self.node_health.clone();
        let kafka = self.kafka.clone();
        self.tasks.spawn_restarting("kafka_health", move || {
            let health = health.clone();
            let kafka = kafka.clone();
            let bootstrap = bootstrap.clone();
            async move { health.watch_kafka(&kafka, &bootstrap).await }
        });
    }

    /// Waits until the process must exit because of an error. It cannot shut down gracefully then.
    pub fn wait_for_failure(&self) -> impl Future<Output = FatalError> + use<> {
        let member = self.member.wait_for_failure();
        let tasks = self.tasks.clone();
        async move {
            tokio::select! {
                // The tasks of Raft end when the volume has failed, and that is the cause.
                biased;
                failed = member => failed,
                failed = tasks.wait_for_failure() => FatalError::Task(failed),
            }
        }
    }
}
