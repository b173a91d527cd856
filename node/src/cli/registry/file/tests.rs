//! Tests that exports of the session registry stay readable, and that incomplete files are refused.

use std::sync::Arc;
use std::time::Duration;

use sluice_raft::{PartitionCounts, SessionState};
use sluice_types::{
    AssignmentMode, AssignmentStrategy, CreationStamp, Epoch, Format, Handover, Incarnation,
    IsolationLevel, KnownTopics, MaxDeliveries, NodeId, Offset, OffsetAndMetadata, OffsetReset,
    OverrideSource, Partition, QueueGroup, QueueSpec, QueueStart, RetryPolicy, SeekSeq,
    SessionSpec, StartOverride, TopicId, TopicPartition,
};

use super::*;

const GOLDEN: &str = include_str!("../../../../tests/golden/registry-v1.jsonl");

fn at(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "orders".parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

fn point(offset: i64, by: OverrideSource, seen: Option<i64>) -> StartOverride {
    StartOverride {
        offset: Offset::new(offset).unwrap(),
        commit_at_write: seen.map(|offset| OffsetAndMetadata {
            offset: Offset::new(offset).unwrap(),
            metadata: "of a commit".to_owned(),
        }),
        source: by,
    }
}

fn subscribed() -> Session {
    let seek = OverrideSource::seek(SeekSeq::from_number(3));
    let handover = OverrideSource::Handover(SeekSeq::from_number(3));
    let mut known_topics = KnownTopics::with_partition_counts(&[(at(0).topic, 4)].into());
    known_topics.add_ids(&[(at(0).topic, TopicId::new(7).unwrap())].into());
    Session {
        id: "reader".parse().unwrap(),
        creation_stamp: CreationStamp::from_number(u64::MAX - 1),
        spec: SessionSpec {
            principal: None,
            kafka_user: None,
            group_id: "g".parse().unwrap(),
            topics: vec!["orders".parse().unwrap()],
            auto_offset_reset: OffsetReset::Earliest,
            session_timeout: Duration::from_secs(30),
            auto_commit: true,
            auto_commit_interval: Duration::from_millis(1500),
            isolation_level: IsolationLevel::ReadUncommitted,
            key_format: Format::Binary,
            value_format: Format::Json,
            assignment_strategy: AssignmentStrategy::CooperativeSticky,
            client_id: "sluice".to_owned(),
            options: Default::default(),
        },
        owner: NodeId {
            name: "sluice-0".parse().unwrap(),
            incarnation: Incarnation::from_number(7),
        },
        epoch: Epoch::FIRST.next(),
        state: SessionState::Active,
        mode: AssignmentMode::Subscribed,
        seek_seq: SeekSeq::from_number(3),
        start_overrides: [(at(1), point(40, seek, Some(30)))].into_iter().collect(),
        initial_partition_counts: PartitionCounts::from(BTreeMap::from([(
            "orders".parse().unwrap(),
            2,
        )])),
        known_topics,
        created_at: Timestamp::from_millis(1_700_000_000_000),
        handover: Some(Box::new(Handover {
            start_overrides: [(at(0), point(12, handover, None))].into_iter().collect(),
            client_positions: [(at(0), Offset::new(9).unwrap())].into_iter().collect(),
            first_uncommitted: [(at(0), Offset::new(7).unwrap())].into_iter().collect(),
            held_since: Default::default(),
            idle_time: Duration::from_millis(250),
        })),
    }
}

fn assigned() -> Session {
    Session {
        id: "worker".parse().unwrap(),
        mode: AssignmentMode::Assigned {
            partitions: [at(0), at(10)].into_iter().collect(),
            revision: 2,
        },
        seek_seq: SeekSeq::NONE,
        start_overrides: [(
            at(10),
            point(5, OverrideSource::Assign(SeekSeq::NONE), None),
        )]
        .into_iter()
        .collect(),
        handover: None,
        ..subscribed()
    }
}

fn exported(sessions: Vec<Session>) -> ExportedRegistry {
    ExportedRegistry {
        cluster_id: Some("67e55044-10b1-426f-9247-bb680e5fe0c8".parse().unwrap()),
        generation: 1,
        sessions: sessions.into_iter().map(Arc::new).collect(),
        queues: vec![queue()],
    }
}

fn queue() -> ExportedQueue {
    ExportedQueue {
        name: "thumbnails".parse().unwrap(),
        creator: "billing".parse().ok(),
        spec: Arc::new(QueueSpec {
            topics: ["jobs".parse().unwrap()].into(),
            order: sluice_types::QueueOrder::Key,
            start: QueueStart::Latest,
            group: QueueGroup::Own,
            isolation_level: IsolationLevel::ReadCommitted,
            retry: RetryPolicy {
                max_deliveries: MaxDeliveries::Limited(3.try_into().unwrap()),
                backoff_ms: 1,
                max_backoff_ms: 2,
            },
            alert_after_ms: 3,
            tenant_header: Some("t".to_owned()),
            limits: sluice_types::DeliveryLimits {
                rate: sluice_types::DeliveryRate::new(0.004),
                max_in_flight: 5.try_into().ok(),
            },
            tenant_limits: sluice_types::DeliveryLimits::NONE,
            is_paused: true,
            dead_letter_topic: "letters".parse().unwrap(),
            push: None,
        }),
    }
}

#[test]
fn version_1_is_written_and_read_unchanged() {
    let sessions = vec![subscribed(), assigned()];
    let text = write(&exported(sessions.clone()), Timestamp::from_millis(1));
    let release = format!("\"release\":\"{}\"", env!("CARGO_PKG_VERSION"));
    let text = text.unwrap().replace(&release, "\"release\":\"0.1.0\"");
    assert_eq!(text, GOLDEN, "a released format must never change");
    let content = RegistryFile {
        sessions,
        queues: vec![queue()],
        unnamed_instances: 0,
    };
    assert_eq!(read(GOLDEN), Ok(content));
}

#[test]
fn a_file_that_was_saved_on_windows_is_read_like_a_clean_one() {
    let saved = format!("\u{feff}{}", GOLDEN.replace('\n', "\r\n"));
    let text = sluice_cli::decode_text(saved.as_bytes()).unwrap();
    assert_eq!(read(&text).unwrap(), read(GOLDEN).unwrap());
}

#[test]
fn claims_that_were_exported_before_0_1_0_go_to_the_principal() {
    let claims = r#""claims":{"sub":["ann"]}"#;
    let without_claims = r#""principal":{"name":"corp/ann","roles":["user"]}"#;
    let earlier = GOLDEN
        .replace(r#""principal":null"#, without_claims)
        .replace(r#""required":{}"#, &format!(r#""required":{{}},{claims}"#));
    let session = read(&earlier).unwrap().sessions.remove(0);
    let principal = serde_json::to_string(&session.spec.principal).unwrap();
    assert!(principal.contains(claims), "{principal}");
}

#[test]
fn sessions_being_deleted_are_left_out() {
    let deleting = Session {
        state: SessionState::Deleting {
            since: Timestamp::from_millis(5),
        },
        ..subscribed()
    };
    let sessions = vec![deleting, assigned()];
    let text = write(&exported(sessions), Timestamp::from_millis(1)).unwrap();
    assert_eq!(read(&text).unwrap().sessions, [assigned()]);
}

#[track_caller]
fn refused(text: &str, why: &str) {
    let error_text = read(text).unwrap_err().to_string();
    assert!(error_text.contains(why), "{error_text}");
}

#[test]
fn an_incomplete_export_is_refused_with_its_line() {
    let lines: Vec<&str> = GOLDEN.lines().collect();
    refused("", "line 1 does not say");
    refused(
        "{\"format\":\"other\",\"version\":1}",
        "the format is \"other\", but this release reads only \"sluice-export\"",
    );
    refused(
        &GOLDEN.replacen("\"version\":1", "\"version\":70", 1),
        "Sluice 0.1.0 wrote the file in version 70",
    );
    refused(
        &lines[..2].join("\n"),
        "1 sessions, but its first line says 2",
    );
    let twice = format!("{}\n{}\n{}\n", lines[0], lines[1], lines[1]);
    refused(&twice, "line 3: reader is already in line 2");
    let torn = &GOLDEN[..GOLDEN.len() - 20];
    refused(torn, "line 3: ");
    for (is, becomes, why) in [
        ("\"epoch\":2", "\"epoch\":0", "epoch"),
        ("\"seek_seq\":3", "\"seek_sequence\":3", "seek_sequence"),
        ("\"topics\":[\"orders\"]", "\"topics\":[]", "spec.topics"),
        (
            "\"session_timeout_ms\":30000",
            "\"session_timeout_ms\":5",
            "session_timeout_ms",
        ),
        ("\"offset\":40", "\"offset\":-1", "offset"),
    ] {
        assert!(GOLDEN.contains(is), "{is}");
        let changed = GOLDEN.replacen(is, becomes, 1);
        refused(&changed, "line 2: ");
        refused(&changed, why);
    }
}
