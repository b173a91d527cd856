//! Configures and creates a consumer. All settings are checked before the first request to Kafka.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sluice_kafka::client::{
    AccountLogin, CircuitBreaker, Closer, KafkaCluster, KafkaConsumer, UNUSED_GROUP_ID, base_config,
};
use sluice_kafka::member::{GroupConnection, GroupHistory, RETRY_DELAY};
use sluice_kafka::transaction::ProducerPool;
use sluice_kafka::{Config, Error};
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::{CreationStamp, GroupId, OffsetReset, Partitions, TopicName};
use tokio::sync::Notify;

use super::consumer::Consumer;
use super::recreated::ConnectFn;
use super::transaction::Transactional;
use super::worker::{ConsumerSettings, Worker, first_metadata};

/// How long Kafka may take to describe the topics.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `build` waits for the ids of the topics. Then it continues without them.
const FIRST_IDS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `build` waits for the group to assign partitions.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take to close a `KafkaConsumer`. After that, its thread is abandoned.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Settings in which this consumer differs from the many sessions of a node. Properties that the
/// caller sets override them.
const CONSUMER_PROPERTIES: &[(&str, &str)] = &[
    ("client.id", "sluice-consumer"),
    // The same as for sessions, so that both can be members of one group.
    ("partition.assignment.strategy", "cooperative-sticky"),
    ("isolation.level", "read_committed"),
    ("queued.min.messages", "100000"),
    ("queued.max.messages.kbytes", "8192"),
    ("fetch.message.max.bytes", "1048576"),
    ("fetch.max.bytes", "8388608"),
    // A seek, and a partition that is resumed, must wait for the fetch that is running.
    ("fetch.wait.max.ms", "100"),
];

/// What a transaction needs if its group has no commit, and how to go on.
const NEEDS_COMMITTED_OFFSETS: &str = "committed offsets, but the group has none in these topics. \
    If it has run before, Kafka has deleted them: reset them to where it stopped. \
    If it is new, build the consumer with allow_new_group(true) for this run";

/// Properties that the caller must not set, and what to use instead.
const RESERVED_PROPERTIES: &[(&str, &str)] = &[
    ("bootstrap.servers", "bootstrap_servers()"),
    ("metadata.broker.list", "bootstrap_servers()"),
    ("group.id", "group_id()"),
    ("transactional.id", "transactional_id()"),
    ("auto.offset.reset", "auto_offset_reset()"),
    ("enable.auto.commit", "auto_commit()"),
    ("auto.commit.interval.ms", "auto_commit_interval()"),
    ("enable.auto.offset.store", "auto_commit()"),
    ("enable.partition.eof", "position()"),
    (
        "group.protocol",
        "the classic protocol, which is the default",
    ),
];

/// A builder of a [`Consumer`]. [`Consumer::builder`] returns it.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing before build()"]
pub struct ConsumerBuilder {
    bootstrap_servers: String,
    group_id: Option<String>,
    topics: Vec<String>,
    auto_offset_reset: OffsetReset,
    auto_commit: bool,
    auto_commit_interval: Duration,
    max_records_per_partition: usize,
    transactional_id: Option<String>,
    allow_new_group: bool,
    properties: BTreeMap<String, String>,
}

impl ConsumerBuilder {
    /// Creates a consumer builder with the default settings.
    pub(crate) fn new() -> Self {
        Self {
            bootstrap_servers: String::new(),
            group_id: None,
            topics: Vec::new(),
            auto_offset_reset: OffsetReset::Latest,
            auto_commit: false,
            auto_commit_interval: Duration::from_secs(5),
            max_records_per_partition: 100,
            transactional_id: None,
            allow_new_group: false,
            properties: BTreeMap::new(),
        }
    }

    /// Sets the addresses of Kafka: `host:port`, separated by commas. They are required.
    pub fn bootstrap_servers(mut self, servers: impl Into<String>) -> Self {
        self.bootstrap_servers = servers.into();
        self
    }

    /// Sets the consumer group. Its members share the partitions, and Kafka stores the offsets that
    /// they commit.
    ///
    /// Without a group, the consumer reads all partitions of its topics and cannot commit.
    pub fn group_id(mut self, group: impl Into<String>) -> Self {
        self.group_id = Some(group.into());
        self
    }

    /// Sets the topics to read, and replaces earlier ones. At least one is required.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics = topics.into_iter().map(Into::into).collect();
        self
    }

    /// Sets where to start in a topic in which the group has committed nothing, and where to continue
    /// if the position is beyond the log. The default is `Latest`. A position below the log continues
    /// at the oldest record, unless the reset is `None`.
    ///
    /// A start at the end of the log is committed before the first record is returned, so that a
    /// crash cannot skip records. A partition that is created later is read from its beginning,
    /// unless the reset is `None`.
    pub fn auto_offset_reset(mut self, reset: OffsetReset) -> Self {
        self.auto_offset_reset = reset;
        self
    }

    /// Sets whether records are committed automatically, some time after they were processed. The
    /// default is `false`.
    ///
    /// A record counts as processed when [`poll`](Consumer::poll) is called again, or when the
    /// consumer is [closed](Consumer::close). Without a group, this setting has no effect.
    pub fn auto_commit(mut self, auto_commit: bool) -> Self {
        self.auto_commit = auto_commit;
        self
    }

    /// Sets the time between two automatic commits. The default is 5 s.
    ///
    /// With a longer time, more records are read again after a crash. With a shorter time, more
    /// requests are sent.
    pub fn auto_commit_interval(mut self, interval: Duration) -> Self {
        self.auto_commit_interval = interval;
        self
    }

    /// Sets the maximum number of records (100) that one poll returns from each partition.
    pub fn max_records_per_partition(mut self, records: usize) -> Self {
        self.max_records_per_partition = records;
        self
    }

    /// Sets Kafka's `transactional.id`, which [`write_and_commit`](Consumer::write_and_commit)
    /// needs. Each consumer needs its own. If it stays the same after a crash, the first transaction
    /// ends the one that was left open. The [properties](Self::property) also apply to the producer.
    ///
    /// It needs a group, and cannot be combined with [`auto_commit`](Self::auto_commit). The
    /// group's first run also needs [`allow_new_group`](Self::allow_new_group).
    pub fn transactional_id(mut self, id: impl Into<String>) -> Self {
        self.transactional_id = Some(id.into());
        self
    }

    /// Sets whether a consumer with a [`transactional_id`](Self::transactional_id) may start although
    /// its group has no commit in any of its topics. The default is `false`.
    ///
    /// A group whose offsets Kafka has expired looks like a new one, but would write its output again
    /// or skip its backlog. So set this only for the first run, for example from a command-line option.
    pub fn allow_new_group(mut self, allow: bool) -> Self {
        self.allow_new_group = allow;
        self
    }

    /// Sets a librdkafka property, such as `security.protocol`. It overrides the consumer's own
    /// setting.
    ///
    /// [`build`](Self::build) refuses properties for which this builder has a method, and
    /// `allow.auto.create.topics=true`: a consumer never creates a topic.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(key.into(), value.into());
        self
    }

    /// Creates the consumer: checks that its topics exist, joins the group, and waits until the
    /// group has assigned partitions. After 10 s it returns without partitions, and the consumer
    /// continues to join in the background.
    ///
    /// When the consumer has its partitions, its start positions are fixed: with
    /// `OffsetReset::Latest`, it returns all records that are produced from then on. Its task runs
    /// on the current tokio runtime. If the future is dropped, nothing remains.
    ///
    /// # Errors
    /// - [`Error::InvalidSetting`]: a setting is missing or not valid. The error names it.
    /// - [`Error::TopicNotFound`]: Kafka does not have these topics. An existing topic may be
    ///   empty.
    /// - [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`]: no broker responds.
    /// - [`Error::AccessDenied`]: Kafka refuses the credentials, or the access to a topic or to the
    ///   group.
    /// - [`Error::InconsistentProtocol`]: the members of the group use another assignment strategy.
    ///   Set the property `partition.assignment.strategy` to theirs.
    /// - [`Error::JoinRefused`]: the group is full, for example.
    /// - [`Error::NotTransactional`]: see [`allow_new_group`](Self::allow_new_group).
    pub async fn build(self) -> Result<Consumer, Error> {
        let settings = self.settings()?;
        let config = self.config();
        let (blocking, closer) = shared_threads()?;
        let (cluster, counts, ids) = {
            let config = config.clone();
            let topics = settings.topics.clone();
            let closer = closer.clone();
            let describe = move || {
                let breaker = Arc::new(CircuitBreaker::new()?);
                let cluster = KafkaCluster::new(&config, &AccountLogin::default(), breaker, closer);
                let cluster = cluster.map_err(to_setting_error)?;
                let counts = cluster.describe_topics(&topics, Deadline::after(DESCRIBE_TIMEOUT))?;
                let ids = cluster.topic_ids(&topics, FIRST_IDS_TIMEOUT);
                Ok::<_, Error>((Arc::new(cluster), counts, ids))
            };
            blocking.run(describe).await??
        };
        let missing: Vec<TopicName> = settings
            .topics
            .iter()
            .filter(|topic| !counts.contains_key(*topic))
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Err(Error::TopicNotFound(missing));
        }
        let all = Partitions::all_of(&counts);
        let needs_commit = self.transactional_id.is_some() && !self.allow_new_group;
        let committed = match &settings.group {
            Some(group) if needs_commit || settings.offset_reset == OffsetReset::Latest => {
                committed_partitions(&cluster, &blocking, group, &all).await?
            }
            _ => Partitions::new(),
        };
        if needs_commit && committed.is_empty() {
            return Err(Error::NotTransactional(NEEDS_COMMITTED_OFFSETS));
        }
        let history = GroupHistory {
            committed,
            ..GroupHistory::default()
        };
        drop(cluster);
        let mut client = base_config(&config);
        let group = settings
            .group
            .as_ref()
            .map_or(UNUSED_GROUP_ID, GroupId::as_str);
        client.set("group.id", group);
        let transactional = self.transactional(&config, &closer)?;
        let wake = Arc::new(Notify::new());
        let waking = wake.clone();
        let connect: ConnectFn = Arc::new(move || {
            let waking = waking.clone();
            KafkaConsumer::create(&client, closer.clone(), move || waking.notify_one())
        });
        let create = connect.clone();
        let handle = blocking
            .run(move || create())
            .await?
            .map_err(to_setting_error)?;
        let creation_stamp = CreationStamp::random();
        let connection = Arc::new(GroupConnection::new(handle, None, creation_stamp, None));
        let mut worker = Worker::new(
            settings,
            creation_stamp,
            blocking,
            connection,
            wake,
            first_metadata(counts, &history.continued_topics()),
            connect,
        );
        worker.transactional = transactional;
        // The ids are recorded before the first record is read. Otherwise, a topic that is created
        // again before the first check would be read from the old position.
        worker.check_topic_ids(ids);
        Consumer::start(worker, all, JOIN_TIMEOUT).await
    }

    fn transactional(
        &self,
        config: &Config,
        closer: &Closer,
    ) -> Result<Option<Transactional>, Error> {
        let Some(id) = self.transactional_id.clone() else {
            return Ok(None);
        };
        let config = Config {
            properties: self.properties.clone(),
            ..config.clone()
        };
        let pool = ProducerPool::standalone(&config, closer.clone())?;
        Ok(Some(Transactional::new(pool, id)))
    }

    fn settings(&self) -> Result<ConsumerSettings, Error> {
        let wrong = |what: String| Err(Error::InvalidSetting(what));
        if self.bootstrap_servers.trim().is_empty() {
            return wrong("bootstrap_servers is missing".to_owned());
        }
        let group = match &self.group_id {
            Some(name) => Some(
                name.parse::<GroupId>()
                    .map_err(|error| Error::InvalidSetting(format!("group_id {name:?} {error}")))?,
            ),
            None => None,
        };
        let mut topics = Vec::new();
        for name in &self.topics {
            let topic = name
                .parse::<TopicName>()
                .map_err(|error| Error::InvalidSetting(format!("topic {name:?} {error}")))?;
            if !topics.contains(&topic) {
                topics.push(topic);
            }
        }
        if topics.is_empty() {
            return wrong("topics is missing: set at least one".to_owned());
        }
        if self.max_records_per_partition == 0 {
            return wrong("max_records_per_partition must be at least 1, not 0".to_owned());
        }
        if self.auto_commit && self.auto_commit_interval.is_zero() {
            return wrong("auto_commit_interval must not be zero".to_owned());
        }
        let isolation = self.properties.get("isolation.level");
        let is_uncommitted = isolation.is_some_and(|level| level != "read_committed");
        if self.transactional_id.is_some()
            && (group.is_none() || self.auto_commit || is_uncommitted)
        {
            return wrong("transactional_id needs a group_id, no auto_commit, and isolation.level=read_committed".to_owned());
        }
        let creation = self.properties.get("allow.auto.create.topics");
        if creation.is_some_and(|value| value != "false") {
            return wrong("allow.auto.create.topics must be false: create the topics first".into());
        }
        for (key, instead) in RESERVED_PROPERTIES {
            if self.properties.contains_key(*key) {
                return wrong(format!("property {key} cannot be set: use {instead}"));
            }
        }
        Ok(ConsumerSettings {
            topics,
            group,
            offset_reset: self.auto_offset_reset,
            auto_commit_interval: self.auto_commit.then_some(self.auto_commit_interval),
            max_records_per_partition: self.max_records_per_partition,
        })
    }

    fn config(&self) -> Config {
        let tuned = CONSUMER_PROPERTIES.iter();
        let mut properties: BTreeMap<String, String> = tuned
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        properties.extend(self.properties.clone());
        Config {
            bootstrap_servers: self.bootstrap_servers.clone(),
            properties: BTreeMap::new(),
            consumer_properties: properties,
            property_files: Default::default(),
            close_timeout: CLOSE_TIMEOUT,
            schema_registry: None,
            has_embedded_broker: false,
        }
    }
}

/// Returns those of the partitions in which the group has a commit.
async fn committed_partitions(
    cluster: &Arc<KafkaCluster>,
    blocking: &BlockingPool,
    group: &GroupId,
    partitions: &Partitions,
) -> Result<Partitions, Error> {
    let deadline = Deadline::after(DESCRIBE_TIMEOUT);
    loop {
        let cluster = Arc::clone(cluster);
        let group = group.clone();
        let partitions = partitions.clone();
        let reading = blocking.run(move || cluster.commits(&group, &partitions, deadline));
        match reading.await? {
            Ok(mut commits) => {
                commits.retain(|_, (offset, _)| offset.is_some());
                return Ok(commits.partitions());
            }
            // The coordinator may be loading its offsets.
            Err(Error::KafkaUnavailable(_) | Error::KafkaTimeout | Error::Rebalancing)
                if deadline.remaining() > RETRY_DELAY =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the threads that all consumers of the process share.
fn shared_threads() -> Result<(BlockingPool, Closer), Error> {
    static SHARED: OnceLock<(BlockingPool, Closer)> = OnceLock::new();
    if let Some(shared) = SHARED.get() {
        return Ok(shared.clone());
    }
    let fresh = (BlockingPool::new()?, Closer::new(CLOSE_TIMEOUT));
    Ok(SHARED.get_or_init(|| fresh).clone())
}

/// Converts the error of a new `KafkaConsumer`. If librdkafka refuses a property, the caller has
/// set it.
fn to_setting_error(error: Error) -> Error {
    match error {
        Error::Internal(reason) => Error::InvalidSetting(reason),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builder() -> ConsumerBuilder {
        ConsumerBuilder::new()
            .bootstrap_servers("localhost:9092")
            .topics(["orders"])
    }

    #[track_caller]
    fn check_refused(builder: ConsumerBuilder, what: &str) {
        match builder.settings() {
            Err(Error::InvalidSetting(message)) => assert!(message.contains(what), "{message}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn wrong_settings_are_refused_by_name() {
        check_refused(builder().bootstrap_servers(" "), "bootstrap_servers");
        check_refused(builder().topics(Vec::<String>::new()), "topics");
        check_refused(builder().topics(["a b"]), "a b");
        check_refused(builder().group_id(""), "group_id");
        check_refused(
            builder().max_records_per_partition(0),
            "max_records_per_partition",
        );
        check_refused(
            builder()
                .auto_commit(true)
                .auto_commit_interval(Duration::ZERO),
            "auto_commit_interval",
        );
        check_refused(builder().property("group.id", "g"), "group_id()");
        check_refused(
            builder().property("allow.auto.create.topics", "true"),
            "allow.auto.create.topics",
        );
        let transactional = builder().transactional_id("t");
        check_refused(transactional.clone(), "needs a group_id");
        check_refused(
            transactional.group_id("g").auto_commit(true),
            "no auto_commit",
        );
        assert!(builder().settings().is_ok());
    }

    #[test]
    fn a_callers_property_wins() {
        let config = builder().property("fetch.wait.max.ms", "7").config();
        assert_eq!(base_config(&config).get("fetch.wait.max.ms"), Some("7"));
    }
}
