//! Creates groups that are not consumer groups. The first broker must be their coordinator.

use kacrab_protocol::generated::join_group_request::JoinGroupRequestProtocol;
use kacrab_protocol::generated::streams_group_heartbeat_request::{Subtopology, Topology};
use kacrab_protocol::generated::{
    JoinGroupRequestData, ShareGroupHeartbeatRequestData, StreamsGroupHeartbeatRequestData,
};

use super::kafka::TestKafka;
use super::raw_request::{send_raw, text};
use crate::Error;

const MEMBER_ID: &str = "AAAAAAAAAAAAAAAAAAAAAg";
/// The epochs with which a member joins and leaves.
const JOIN_AND_LEAVE: [i32; 2] = [0, -1];
const TIMEOUT_MS: i32 = 60_000;

impl TestKafka {
    /// Leaves the group of a stopped Streams application (KIP-1071) that reads a topic.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn create_streams_group(&self, group: &str, topic: &str) -> Result<(), Error> {
        self.send_streams_heartbeats(group, topic, &JOIN_AND_LEAVE)
            .await
    }

    /// Joins a group as a running Streams application that reads a topic.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn join_streams_group(&self, group: &str, topic: &str) -> Result<(), Error> {
        self.send_streams_heartbeats(group, topic, &JOIN_AND_LEAVE[..1])
            .await
    }

    async fn send_streams_heartbeats(
        &self,
        group: &str,
        topic: &str,
        epochs: &[i32],
    ) -> Result<(), Error> {
        let subtopology = Subtopology {
            subtopology_id: text("0"),
            source_topics: vec![text(topic)],
            ..Subtopology::default()
        };
        let topology = Topology {
            subtopologies: vec![subtopology],
            ..Topology::default()
        };
        for &member_epoch in epochs {
            let request = StreamsGroupHeartbeatRequestData {
                group_id: text(group),
                member_id: text(MEMBER_ID),
                member_epoch,
                rebalance_timeout_ms: TIMEOUT_MS,
                topology: (member_epoch == 0).then(|| Box::new(topology.clone())),
                active_tasks: Some(Vec::new()),
                standby_tasks: Some(Vec::new()),
                warmup_tasks: Some(Vec::new()),
                process_id: Some(text("process")),
                ..StreamsGroupHeartbeatRequestData::default()
            };
            send_raw(self.first_address(), "create a Streams group", &request).await?;
        }
        Ok(())
    }

    /// Leaves a share group (KIP-932) without members.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn create_share_group(&self, group: &str, topic: &str) -> Result<(), Error> {
        for member_epoch in JOIN_AND_LEAVE {
            let request = ShareGroupHeartbeatRequestData {
                group_id: text(group),
                member_id: text(MEMBER_ID),
                member_epoch,
                subscribed_topic_names: Some(vec![text(topic)]),
                ..ShareGroupHeartbeatRequestData::default()
            };
            send_raw(self.first_address(), "create a share group", &request).await?;
        }
        Ok(())
    }

    /// Joins a group as a worker of Kafka Connect.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn create_connect_group(&self, group: &str) -> Result<(), Error> {
        let protocol = JoinGroupRequestProtocol {
            name: text("sessioned"),
            ..JoinGroupRequestProtocol::default()
        };
        let request = JoinGroupRequestData {
            group_id: text(group),
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
            protocol_type: text("connect"),
            protocols: vec![protocol],
            ..JoinGroupRequestData::default()
        };
        send_raw(self.first_address(), "create a Connect group", &request).await?;
        Ok(())
    }
}
