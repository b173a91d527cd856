//! Measures what an idle session costs: with Kafka, compared with a default librdkafka consumer, and
//! with 3 and 30 brokers of kfake. Also fills a node with sessions, and gives all a backlog.
//! See `docs/internals/benchmarks.md`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use futures::future::join_all;
use serde_json::json;
use sluice_tests::cpu_time::{CpuTime, threads_and_memory};
use sluice_tests::kafka::{Broker, FakeKafka, FakeKafkaOptions, TestRecord};
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{
    HoldConsumersTask, Joined, NativeProcess, NativeSettings, NativeTask, PollOptions, Poller,
    Table, millis,
};

/// Measures what idle sessions cost, compared with librdkafka consumers
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The parts to run. The default is all parts
    #[arg(long, value_enum)]
    part: Vec<Part>,
    /// The numbers of sessions, as far as the limit of open files allows. Each has its own group
    #[arg(long, value_delimiter = ',', default_value = "100,2000")]
    sessions: Vec<usize>,
    /// The number of librdkafka consumers. Thousands of them would need all of a small machine
    #[arg(long, default_value_t = 300)]
    consumers: usize,
    /// The duration of each measurement
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// The number of partitions that each session reads
    #[arg(long, default_value_t = 4)]
    partitions: u8,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Measures how many sessions a node accepts, and how they read a backlog
    Backlog,
    /// Measures idle sessions on Kafka, beside librdkafka
    Kafka,
    /// Measures them on 3 and 30 brokers of kfake, which needs Go
    Brokers,
}

/// How long new consumers get to finish their start before they are measured.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// A cluster with two topics.
struct Cluster<'a> {
    name: String,
    kafka: &'a TestKafka,
    /// The process of the brokers, unless they are external.
    pid: Option<u32>,
    empty_topic: &'a str,
    /// Gets the records whose delay is measured.
    probe_topic: &'a str,
}

/// What a process with consumers uses, or each consumer of it.
#[derive(Debug, Clone, Copy)]
struct Usage {
    threads: f64,
    descriptors: f64,
    kib: f64,
    /// In milliseconds per second.
    cpu: f64,
    broker_cpu: f64,
}

impl Usage {
    async fn measure(pid: u32, cluster: &Cluster<'_>, options: &Options) -> Self {
        let duration = Duration::from_secs(options.seconds);
        let of_broker = async {
            match cluster.pid {
                Some(broker) => CpuTime::usage(broker, duration).await,
                None => 0.0,
            }
        };
        let (cpu, broker_cpu) = tokio::join!(CpuTime::usage(pid, duration), of_broker);
        let (threads, memory) = threads_and_memory(pid);
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        Self {
            threads: threads as f64,
            descriptors: descriptors as f64,
            kib: memory as f64 / 1024.0,
            cpu,
            broker_cpu,
        }
    }

    /// Returns the share of each consumer, given the usage without any.
    fn of_each(self, empty: Self, consumers: usize) -> Self {
        let each = |all: f64, empty: f64| (all - empty) / consumers as f64;
        Self {
            threads: each(self.threads, empty.threads),
            descriptors: each(self.descriptors, empty.descriptors),
            kib: each(self.kib, empty.kib),
            cpu: each(self.cpu, empty.cpu),
            broker_cpu: each(self.broker_cpu, empty.broker_cpu),
        }
    }

    fn cells(self) -> [String; 5] {
        [
            format!("{:.1}", self.threads),
            format!("{:.1}", self.descriptors),
            format!("{:.0}", self.kib),
            format!("{:.3}", self.cpu),
            format!("{:.3}", self.broker_cpu),
        ]
    }
}

/// The measurements of one node.
struct NodeRun {
    sessions: usize,
    /// For each session, without polls and with a waiting one.
    usages: [Usage; 2],
    /// How long a record took to a waiting poll after the idle time, and the next one.
    delays_ms: [f64; 2],
}

async fn measure_native(cluster: &Cluster<'_>, options: &Options) -> Usage {
    let measure = async |consumers| {
        let mut process = NativeProcess::start(&NativeTask::HoldConsumers(HoldConsumersTask {
            bootstrap: cluster.kafka.bootstrap().to_owned(),
            topic: cluster.empty_topic.to_owned(),
            consumers,
            settings: NativeSettings::Default,
        }));
        let _: Joined = process.read_result().await;
        if consumers > 0 {
            sleep(SETTLE_TIME).await;
        }
        Usage::measure(process.pid(), cluster, options).await
    };
    let empty = measure(0).await;
    let all = measure(options.consumers).await;
    all.of_each(empty, options.consumers)
}

/// Returns how many milliseconds a record takes from its write to a poll that waits for it.
async fn deliver(cluster: &Cluster<'_>, probe: &mut Poller) -> Result<f64, Error> {
    let read = async {
        probe.poll().await;
        Instant::now()
    };
    let write = async {
        sleep(Duration::from_millis(200)).await;
        let sent = Instant::now();
        let record = TestRecord::value("x").partition(0);
        let written = cluster.kafka.produce(cluster.probe_topic, [record]).await;
        written.map(|_| sent)
    };
    let (arrived, sent) = tokio::join!(read, write);
    Ok(millis(arrived - sent?))
}

async fn measure_node(
    cluster: &Cluster<'_>,
    sessions: usize,
    options: &Options,
) -> Result<NodeRun, Error> {
    let node = TestNode::builder()
        .kafka(cluster.kafka)
        .env("SLUICE_LIMITS__MEMORY_BYTES", "16GiB")
        .env("SLUICE_LIMITS__SESSIONS_PER_NODE", sessions + 1)
        .try_start()
        .await?;
    let polls = PollOptions {
        // Longer than the measurement.
        timeout_ms: 1000 * options.seconds + 60_000,
        ..PollOptions::LONG_POLL
    };
    // This opens the producer's connection. The probe also reads the records of earlier nodes.
    let record = TestRecord::value("x").partition(0);
    cluster.kafka.produce(cluster.probe_topic, [record]).await?;
    let mut probe = Poller::subscribe(&node, cluster.probe_topic, polls).await;
    let ends = cluster.kafka.end_offsets(cluster.probe_topic).await?;
    let mut unread = ends.values().sum::<i64>().cast_unsigned();
    while unread > 0 {
        unread -= probe.poll().await;
    }
    probe.disconnect();
    let measure = async || Usage::measure(node.pid(), cluster, options).await;
    let empty = measure().await;

    let mut pollers = Poller::subscribe_many(&node, cluster.empty_topic, polls, sessions).await;
    sleep(SETTLE_TIME).await;
    let without_polls = measure().await;
    let with_polls = async {
        sleep(Duration::from_secs(3)).await;
        let usage = measure().await;
        let first = deliver(cluster, &mut probe).await?;
        Ok::<_, Error>((usage, [first, deliver(cluster, &mut probe).await?]))
    };
    let (with_polls, delays_ms) = tokio::select! {
        measured = with_polls => measured?,
        _ = join_all(pollers.iter_mut().map(Poller::poll)) => panic!("the topic has no records"),
    };
    node.sigterm();
    node.wait_exit(Duration::from_secs(60)).await?;
    Ok(NodeRun {
        sessions,
        usages: [without_polls, with_polls].map(|usage| usage.of_each(empty, sessions)),
        delays_ms,
    })
}

async fn measure_nodes(
    cluster: &Cluster<'_>,
    max_sessions: usize,
    options: &Options,
) -> Result<Vec<NodeRun>, Error> {
    let mut runs = Vec::new();
    for &sessions in &options.sessions {
        runs.push(measure_node(cluster, sessions.min(max_sessions), options).await?);
    }
    Ok(runs)
}

/// Prints the runs on a cluster. `ratios` gets a usage, and its index among those of all runs.
fn print_runs<const N: usize>(
    cluster: &Cluster<'_>,
    native: Option<Usage>,
    runs: &[NodeRun],
    ratio_headings: [&str; N],
    ratios: impl Fn(Usage, usize) -> [f64; N],
) {
    let figures = ["threads", "descriptors", "KiB", "CPU ms/s", "broker ms/s"];
    let headings = [cluster.name.as_str()].into_iter().chain(figures);
    let mut table = Table::new(headings.chain(ratio_headings));
    let mut add_row = |label: String, usage: Usage, index| {
        let ratios = ratios(usage, index).map(|ratio| format!("{ratio:.2}"));
        table.row([label].into_iter().chain(usage.cells()).chain(ratios));
    };
    if let Some(native) = native {
        add_row("librdkafka, defaults".to_owned(), native, 0);
    }
    for (index, run) in runs.iter().enumerate() {
        for (state, name) in ["no polls", "waiting polls"].into_iter().enumerate() {
            let label = format!("Sluice, {} sessions, {name}", run.sessions);
            add_row(label, run.usages[state], 2 * index + state);
        }
    }
    println!("{table}");
    for run in runs {
        let [first, next] = run.delays_ms;
        let sessions = run.sessions;
        println!("{sessions} sessions: the first record took {first:.1} ms, the next {next:.1} ms");
    }
    println!();
}

/// Returns how many sessions fit into the limit of open files, if they read from so many brokers.
fn max_sessions(brokers: u8) -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let mut lines = limits.lines();
    let files = lines.find_map(|line| line.strip_prefix("Max open files"));
    let files = files.and_then(|values| values.split_whitespace().next()?.parse().ok());
    files.unwrap_or(usize::MAX) / (2 * usize::from(brokers) + 7)
}

/// Fills a node with sessions, which then all read a backlog. Returns the figures of a row.
async fn measure_backlog(
    kafka: &TestKafka,
    node: TestNode,
    options: &Options,
) -> Result<[u64; 6], Error> {
    const RECORDS: u64 = 100_000;
    let polls = PollOptions {
        min_record_bytes: 1024,
        ..PollOptions::LONG_POLL
    };
    let topic = unique("backlog");
    let log = node.log_lines();
    kafka
        .create_topic(&topic, options.partitions.into())
        .await?;
    let sessions = log.iter().find_map(|line| line["sessions"].as_u64());
    let sessions = sessions.expect("the node logs its capacity");
    let mut pollers = Poller::subscribe_many(&node, &topic, polls, sessions as usize).await;
    let one_more = json!({"group_id": unique("group"), "topics": [topic]});
    node.client().subscribe(one_more).await.expect(429);
    kafka.fill(&topic, RECORDS, polls.min_record_bytes).await?;
    let read = async |poller: &mut Poller| {
        let mut records = 0;
        let mut refusals = 0;
        let reading = async {
            loop {
                let polled = poller.try_poll().await;
                refusals += u64::from(polled.is_none());
                records += polled.unwrap_or(0);
                if polled > Some(0) && records % RECORDS == 0 {
                    poller.rewind(&topic).await;
                }
            }
        };
        let _ = timeout(Duration::from_secs(options.seconds), reading).await;
        (records, refusals)
    };
    let counts = join_all(pollers.iter_mut().map(read)).await;
    let records = || counts.iter().map(|(records, _)| *records);
    Ok([
        sessions,
        records().filter(|it| *it > 0).count() as u64,
        records().min().unwrap_or(0),
        records().sum::<u64>() / options.seconds,
        counts.iter().map(|(_, refusals)| refusals).sum(),
        node.peak_rss_bytes() >> 20,
    ])
}

async fn run_backlogs(kafka: &TestKafka, options: &Options) -> Result<(), Error> {
    let mut table = Table::new([
        "backlog",
        "sessions",
        "advanced",
        "fewest records",
        "records/s",
        "refused polls",
        "peak MiB",
    ]);
    for (memory, kind, cluster) in [
        ("512MiB", "single", ""),
        ("1GiB", "single", ""),
        ("1GiB", "cluster", "[cluster]\nbind = '127.0.0.1:0'"),
    ] {
        let config = format!("[limits]\nmemory_bytes = '{memory}'\n{cluster}");
        let node = TestNode::builder().kafka(kafka).config(&config);
        let figures = measure_backlog(kafka, node.try_start().await?, options).await?;
        let label = [format!("{kind} node, {memory}")];
        table.row(label.into_iter().chain(figures.map(|it| it.to_string())));
    }
    println!("{table}");
    Ok(())
}

async fn run_on_kafka(kafka: &TestKafka, options: &Options) -> Result<(), Error> {
    let empty_topic = &unique("idle");
    let probe_topic = &unique("probe");
    for topic in [empty_topic, probe_topic] {
        kafka.create_topic(topic, options.partitions.into()).await?;
    }
    let cluster = Cluster {
        name: "Kafka".to_owned(),
        kafka,
        pid: kafka.brokers().first().and_then(Broker::pid),
        empty_topic,
        probe_topic,
    };
    println!(
        "For each consumer of an empty topic with {} partitions\n",
        options.partitions
    );
    let runs = measure_nodes(&cluster, max_sessions(1), options).await?;
    // Last, so that the broker's code is compiled by now.
    let native = measure_native(&cluster, options).await;
    let headings = ["both CPUs x librdkafka"];
    print_runs(&cluster, Some(native), &runs, headings, |usage, _| {
        [(usage.cpu + usage.broker_cpu) / (native.cpu + native.broker_cpu)]
    });
    Ok(())
}

async fn run_on_kfake(options: &Options) -> Result<(), Error> {
    let empty_topic = &unique("idle");
    let probe_topic = &unique("probe");
    let mut on_three: Vec<Usage> = Vec::new();
    for brokers in [3, 30] {
        let fake = FakeKafka::start(FakeKafkaOptions {
            brokers,
            topics: &[empty_topic, probe_topic],
            partitions: options.partitions.into(),
            ..FakeKafkaOptions::default()
        })
        .await?;
        let cluster = Cluster {
            name: format!("kfake, {brokers} brokers"),
            kafka: &TestKafka::connect(&fake.bootstrap()).await?,
            pid: Some(fake.pid()),
            empty_topic,
            probe_topic,
        };
        let runs = measure_nodes(&cluster, max_sessions(options.partitions), options).await?;
        if on_three.is_empty() {
            on_three.extend(runs.iter().flat_map(|run| run.usages));
        }
        let headings = ["KiB x 3 brokers", "CPU x 3 brokers"];
        print_runs(&cluster, None, &runs, headings, |usage, index| {
            let base = on_three[index];
            [usage.kib / base.kib, usage.cpu / base.cpu]
        });
    }
    Ok(())
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let runs = |part| options.part.is_empty() || options.part.contains(&part);
    if runs(Part::Backlog) {
        run_backlogs(kafka, &options).await?;
    }
    if runs(Part::Kafka) {
        run_on_kafka(kafka, &options).await?;
    }
    if runs(Part::Brokers) {
        run_on_kfake(&options).await?;
    }
    Ok(())
}
