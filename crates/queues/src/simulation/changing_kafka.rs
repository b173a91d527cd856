//! Tests a queue whose records vanish, and whose offsets come to name other records.

use super::kafka::{Metadata, OTHER_TOPIC, copies, log};
use super::*;

#[test]
fn a_recreated_topic_delivers_each_new_record_once_and_counts_the_rest() {
    run(1, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        let job = Job {
            value_bytes: 2_000,
            ..JOB
        };
        world.produce_many(800, job);
        world.scan().await;
        let first = world.receive_many(10, secs(1)).await;
        world.finish_many(&first, &Action::Acknowledge).await;

        world.broker.recreate(TOPIC);
        sleep(ms(200)).await;
        world.produce_many(900, job);

        let delivered = numbers(&world.drain(secs(15)).await);
        let (old, new): (Vec<u32>, Vec<u32>) = delivered.into_iter().partition(|it| *it < 800);
        assert_eq!(new, Vec::from_iter(800..1_700));
        let lost = world.status().await.figures.lost as usize;
        assert_eq!(first.len() + old.len() + lost, 800);
    });
}

#[test]
fn no_record_is_taken_in_while_kafka_cannot_tell_whether_its_topic_was_recreated() {
    run(17, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(5, JOB);
        assert_eq!(world.drain(secs(1)).await.len(), 5);

        world.broker.set_metadata(Metadata::TimesOut);
        sleep(ms(200)).await;
        world.broker.recreate(TOPIC);
        world.produce_many(10, JOB);
        assert!(world.receive(secs(20)).await.is_none());
        world.broker.set_metadata(Metadata::Complete);

        let delivered = world.drain(secs(15)).await;
        assert_eq!(numbers(&delivered), Vec::from_iter(5..15));
    });
}

#[test]
fn a_missing_topic_is_reported_until_it_is_back() {
    run(18, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.broker.set_metadata(Metadata::Without(TOPIC));
        assert!(world.receive(secs(15)).await.is_none());
        assert!(world.status().await.figures.kafka_error.is_some());

        world.broker.set_metadata(Metadata::Complete);
        assert!(world.receive(secs(15)).await.is_none());

        assert_eq!(world.status().await.figures.kafka_error, None);
    });
}

#[test]
fn later_reminders_do_not_come_in_place_of_those_whose_copies_are_lost() {
    run(2, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(5, delayed(secs(120)));
        world.scan().await;
        sleep(secs(2)).await;

        assert_eq!(world.broker.lose_tail(&copies(), 5).len(), 5);
        world.produce_many(5, delayed(secs(86_400)));
        sleep(secs(150)).await;

        assert_eq!(numbers(&world.drain(secs(5)).await), [0, 1, 2, 3, 4]);
        let status = world.status().await;
        assert_eq!((status.figures.delayed, status.figures.lost), (Some(5), 0));
    });
}

#[test]
fn a_queue_continues_where_a_partition_has_lost_its_end() {
    // When the queue next looks, the partition is shorter than before, as long, or longer.
    for new_records in 0..4 {
        run(3, async {
            let world = World::start(spec(QueueOrder::None), 1 << 20).await;
            world.produce(delayed(secs(86_400)));
            world.produce_many(50, JOB);
            assert_eq!(world.drain(secs(1)).await.len(), 50);

            world.kill_owner().await;
            world.broker.lose_tail(&partition(TOPIC, 0), 2);
            world.produce_many(new_records, JOB);
            world.start_owner();

            let delivered = world.drain(secs(15)).await;
            assert_eq!(
                numbers(&delivered),
                Vec::from_iter(51..51 + new_records as u32)
            );
            world.produce(JOB);
            assert_eq!(world.drain(secs(15)).await.len(), 1);
            assert_eq!(world.cancel(0).await, Cancelled::Cancelled);
        });
    }
}

/// The reader reports the truncation only once, and a later request of the same scan can fail.
#[test]
fn a_partition_that_has_grown_back_is_noticed_although_metadata_time_out() {
    run(3, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce_many(2, JOB);
        assert_eq!(world.drain(secs(1)).await.len(), 2);

        world.broker.set_metadata(Metadata::TimesOut);
        world.broker.lose_tail(&partition(TOPIC, 0), 1);
        world.produce(JOB);
        // With a new record, the scan asks for metadata.
        world.produce(Job {
            partition: 1,
            ..JOB
        });
        assert!(world.receive(secs(40)).await.is_none());
        world.broker.set_metadata(Metadata::Complete);

        let mut delivered = numbers(&world.drain(secs(60)).await);
        delivered.sort_unstable();
        assert_eq!(delivered, [2, 3]);
    });
}

#[test]
fn a_new_record_is_delivered_at_the_offset_of_a_cancelled_one_that_was_never_scanned() {
    run(15, async {
        // The backlog is too large for this memory, so the scan does not reach its end.
        let world = World::start(spec(QueueOrder::None), 1).await;
        world.produce_many(5_000, JOB);
        world.scan().await;
        assert_eq!(world.cancel(4_998).await, Cancelled::Cancelled);
        assert_eq!(world.cancel(4_999).await, Cancelled::Cancelled);

        world.broker.lose_tail(&partition(TOPIC, 0), 1);
        sleep(secs(15)).await;
        assert_eq!(world.produce(JOB), 4_999);

        let delivered = numbers(&world.drain(secs(5)).await);
        assert_eq!(delivered, Vec::from_iter((0..4_998).chain([5_000])));
    });
}

#[test]
fn keys_keep_their_order_when_the_topic_gains_a_partition() {
    run(4, async {
        let world = World::start(spec(QueueOrder::Key), 1 << 20).await;
        let produce_each_key = |partitions: u32| {
            for key in 0..20 {
                let partition = (key % partitions).cast_signed();
                world.produce(Job {
                    partition,
                    ..keyed(key)
                });
            }
        };
        world.kill_owner().await;
        produce_each_key(2);
        sleep(secs(1)).await;
        world.broker.add_partition(TOPIC);
        produce_each_key(3);
        world.start_owner();
        world.scan().await;

        let mut first = Vec::new();
        while let Some(message) = world.receive(ms(100)).await {
            world.finish(&message, &Action::Extend(secs(60))).await;
            first.push(message);
        }
        assert_eq!(numbers(&first), Vec::from_iter(0..20));
        world.finish_many(&first, &Action::Acknowledge).await;
        assert_eq!(numbers(&world.drain(secs(1)).await), Vec::from_iter(20..40));
    });
}

#[test]
fn records_that_kafka_deletes_before_they_are_read_are_counted() {
    for is_scanned in [false, true] {
        run(4, async {
            let world = World::start(spec(QueueOrder::None), 1 << 20).await;
            world.produce_many(10, JOB);
            if is_scanned {
                world.scan().await;
            }
            world.broker.delete_records(&partition(TOPIC, 0), 7);
            assert_eq!(world.receive(secs(1)).await.unwrap().offset.get(), 7);
            assert_eq!(world.status().await.figures.lost, 7);
        });
    }
}

#[test]
fn records_that_compaction_removes_are_not_lost() {
    for order in [QueueOrder::None, QueueOrder::Key] {
        run(5, async {
            let world = World::start(spec(order), 1 << 20).await;
            for key in [1, 2, 1, 3, 1, 2] {
                world.produce(keyed(key));
            }
            world.scan().await;
            world.broker.compact(&partition(TOPIC, 0));

            assert_eq!(numbers(&world.drain(secs(1)).await), [3, 4, 5]);
            let status = world.status().await;
            assert_eq!((status.figures.lost, status.figures.compacted), (0, 3));
        });
    }
}

#[test]
fn redriven_messages_of_a_removed_topic_are_hidden_until_it_comes_back() {
    run(6, async {
        let mut both = spec(QueueOrder::Key);
        both.topics.insert(OTHER_TOPIC.parse().unwrap());
        let world = World::start(both.clone(), 1 << 20).await;
        let job = Job {
            topic: OTHER_TOPIC,
            ..keyed(1)
        };
        for _ in 0..2 {
            world.produce(job);
            let message = world.receive(secs(1)).await.unwrap();
            world.finish(&message, &Action::Reject(None)).await;
        }
        sleep(secs(1)).await;
        assert_eq!(world.redrive().await, 2);

        world.set_spec(spec(QueueOrder::Key)).await;
        world.produce(JOB);
        assert_eq!(numbers(&world.drain(secs(1)).await), [2]);
        let status = world.status().await;
        assert_eq!(
            (status.figures.depth, status.figures.blocked_keys),
            (Some(0), Vec::new())
        );

        world.set_spec(both).await;
        assert_eq!(numbers(&world.drain(secs(1)).await), [0, 1]);
    });
}

#[test]
fn a_partition_delivers_while_the_records_of_others_cannot_be_loaded() {
    run(9, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.produce(delayed(secs(30)));
        for partition in 0..2 {
            world.produce(Job { partition, ..JOB });
        }
        world.scan().await;
        sleep(secs(1)).await;

        world.broker.set_offline(TOPIC);
        world.crash().await;

        assert_eq!(number_of(&world.receive(secs(31)).await.unwrap()), 0);
    });
}

#[test]
fn a_request_gets_an_error_while_the_log_cannot_be_written() {
    run(10, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.broker.set_log_offline();
        world.produce(JOB);

        let received = world.queue().await.receive(request(1, secs(1))).await;

        assert!(matches!(received, Err(Error::Kafka(_))), "{received:?}");
        assert!(world.status().await.figures.kafka_error.is_some());
    });
}

#[test]
fn a_queue_does_not_start_afresh_when_its_log_is_empty() {
    run(12, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        world.kill_owner().await;
        world.broker.lose_tail(&log(), i64::MAX);

        let opened = world.open(Connection::new(&world.broker)).await;

        assert!(matches!(opened, Err(Error::UnusableLog(_))));
    });
}

#[test]
fn the_reminders_of_a_removed_topic_hold_up_no_other() {
    run(13, async {
        let mut both = spec(QueueOrder::None);
        both.topics.insert(OTHER_TOPIC.parse().unwrap());
        let world = World::start(both.clone(), 800_000).await;
        world.produce_many(3_000, delayed(secs(60)));
        assert!(world.receive(secs(30)).await.is_none());
        let mut other = both.clone();
        other.topics.remove(TOPIC);
        world.set_spec(other).await;
        assert!(world.receive(secs(60)).await.is_none());

        let job = Job {
            topic: OTHER_TOPIC,
            ..JOB
        };
        world.produce_many(50, job);
        assert_eq!(world.drain(secs(1)).await.len(), 50);

        world.set_spec(both).await;
        assert_eq!(world.cancel(0).await, Cancelled::Cancelled);
        assert_eq!(
            numbers(&world.drain(secs(1)).await),
            Vec::from_iter(1..3_000)
        );
    });
}

#[test]
fn a_topic_that_cannot_be_merged_holds_up_no_other() {
    run(14, async {
        let mut both = spec(QueueOrder::Key);
        both.topics.insert(OTHER_TOPIC.parse().unwrap());
        let world = World::start(both, 1 << 20).await;
        world.produce(keyed(1));
        world.broker.add_partition(TOPIC);
        world.broker.set_offline(TOPIC);
        world.produce(Job {
            topic: OTHER_TOPIC,
            ..JOB
        });

        assert_eq!(numbers(&world.drain(secs(5)).await), [1]);
    });
}

#[test]
fn an_idle_queue_publishes_its_offsets_again() {
    run(11, async {
        let world = World::start(spec(QueueOrder::None), 1 << 20).await;
        sleep(secs(10)).await;
        let published = world.broker.take_published();
        assert!(!published.is_empty());

        sleep(secs(40)).await;

        assert_eq!(world.broker.take_published(), published);
    });
}

#[test]
fn an_owner_stops_at_a_record_that_it_does_not_know() {
    for (value, expected) in [(&[2, 0][..], "version 2"), (&[1, 99], "does not know")] {
        run(5, async {
            let world = World::new("jobs", default_spec(), Memory::new(1 << 20));
            world.broker.append_to_log(value);
            let opened = world.open(Connection::new(&world.broker)).await;
            let refused = opened.err().unwrap();
            assert!(
                matches!(&refused, Error::UnusableLog(it) if it.contains(expected)),
                "{refused}"
            );
        });
    }
}
