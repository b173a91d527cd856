//! Notes which records the clients of one group have got from `POST /consume`, so that a repeated
//! record is no useful work, and a lost one is noticed.

use std::cell::RefCell;
use std::collections::HashSet;

use sluice_tests::{Error, TestKafka};

#[derive(Debug)]
pub(super) struct Received {
    group: String,
    topic: String,
    /// Their partitions and offsets.
    records: RefCell<HashSet<(i32, i64)>>,
}

impl Received {
    pub(super) fn new(group: &str, topic: &str) -> Self {
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            records: RefCell::default(),
        }
    }

    /// Adds the records of a response, and returns how many of them are new.
    pub(super) fn add(&self, response: &str) -> usize {
        let mut records = self.records.borrow_mut();
        let count_before = records.len();
        // The clients share their processors with the nodes, so they do not parse the whole JSON.
        let messages = response.split(r#""partition":"#).skip(1);
        records.extend(messages.map(|text| position(text).expect("a message has a position")));
        records.len() - count_before
    }

    /// Returns how many records the group has committed although no client has got them.
    pub(super) async fn count_lost(&self, kafka: &TestKafka) -> Result<usize, Error> {
        let committed = kafka.committed(&self.group, &self.topic).await?;
        let records = self.records.borrow();
        let all = committed
            .into_iter()
            .flat_map(|(partition, end)| (0..end).map(move |offset| (partition, offset)));
        Ok(all.filter(|record| !records.contains(record)).count())
    }
}

/// Parses the part of a message that begins with the number of its partition.
fn position(text: &str) -> Option<(i32, i64)> {
    let (partition, rest) = text.split_once(',')?;
    let (offset, _) = rest.strip_prefix(r#""offset":"#)?.split_once(',')?;
    Some((partition.parse().ok()?, offset.parse().ok()?))
}
