//! Measures the streams of topics, beside nginx with nchan. See `docs/internals/benchmarks.md`.

mod clients;

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use rdkafka::producer::{FutureProducer, FutureRecord};
use reqwest::Method;
use sluice_tests::cpu_time::{CpuTime, threads_and_memory};
use sluice_tests::{ApiClient, Error, TestKafka, TestNode, TestServer, eventually, unique};
use tokio::time::{Instant, sleep_until};

use crate::common::{Table, percentile};
use clients::{Clients, timed_value};

const NCHAN_MODULE: &str = "/usr/lib/nginx/modules/ngx_nchan_module.so";

/// One process, which is the cheapest way for nchan.
const NCHAN_CONFIG: &str = "
    daemon off; master_process off; pid {folder}/pid; error_log stderr;
    events { worker_connections {connections}; }
    http {
        access_log off; client_body_temp_path {folder}; proxy_temp_path {folder};
        fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
        server {
            listen {address} backlog=1024;
            location /sub { nchan_subscriber eventsource; nchan_channel_id all; nchan_subscriber_first_message newest; }
            location /pub { nchan_publisher; nchan_channel_id all; }
        }
    }";

/// Measures what it costs to send records to many clients, compared with nchan (Debian: nginx-light
/// libnginx-mod-nchan)
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The duration of each measurement in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 8)]
    seconds: u32,
    /// The largest number of clients. A tenth of them get 100 records a second
    #[arg(long, default_value_t = 10_000)]
    clients: usize,
    /// Also measures clients with a key each, and counts the fetch requests for a record
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Copy)]
struct Work {
    clients: usize,
    /// Records a second.
    rate: u32,
    /// Whether each record is for one client only.
    has_keys: bool,
    seconds: u32,
}

impl Work {
    /// Lets the clients follow the server with this process id, and returns a row of the table.
    /// `write` gets the key of a record.
    async fn measure(
        self,
        (side, url, pid): (&str, String, u32),
        path: impl Fn(usize) -> String,
        write: impl AsyncFn(usize),
    ) -> Vec<String> {
        // What the server needs for its first client does not count.
        let first = Clients::connect(&url, 1, &path).await;
        write(0).await;
        self.wait_for(&first, 1).await;
        drop(first);
        let memory_before = threads_and_memory(pid).1;
        let clients = Clients::connect(&url, self.clients, path).await;
        let each = if self.has_keys {
            1
        } else {
            self.clients as u64
        };
        let write_for = async |seconds: u32| {
            let began = Instant::now();
            let records = self.rate * seconds;
            let expected = clients.deliveries() + u64::from(records) * each;
            for number in 0..records {
                sleep_until(began + Duration::from_secs(1) * number / self.rate).await;
                write(number as usize * 7_919 % self.clients).await;
            }
            self.wait_for(&clients, expected).await;
            f64::from(records)
        };
        write_for(1).await;
        clients.take_delays_ms();
        let before = CpuTime::of(pid);
        let records = write_for(self.seconds).await;
        let micros = 1e6 * (CpuTime::of(pid) - before).seconds();
        let memory = threads_and_memory(pid).1.saturating_sub(memory_before) as f64;
        let delays = clients.take_delays_ms();
        let keys = if self.has_keys {
            " with a key each"
        } else {
            ""
        };
        let memory_per_client = if self.clients >= 1_000 && !self.has_keys {
            format!("{:.1}", memory / 1e3 / self.clients as f64)
        } else {
            String::new()
        };
        vec![
            format!(
                "{side}: {} clients{keys}, {} records/s",
                self.clients, self.rate
            ),
            format!("{:.1}", micros / records / each as f64),
            format!("{:.1}", percentile(&delays, 0.5)),
            format!("{:.1}", percentile(&delays, 0.99)),
            memory_per_client,
        ]
    }

    async fn wait_for(self, clients: &Clients, deliveries: u64) {
        let has_all = async || clients.deliveries() >= deliveries;
        eventually(Duration::from_secs(60), "all records arrive", has_all).await;
    }

    /// Calls `before_write` for each record.
    async fn on_sluice(
        self,
        kafka: &TestKafka,
        before_write: impl Fn(),
    ) -> Result<Vec<String>, Error> {
        let topic = unique("stream");
        kafka.create_topic(&topic, 3).await?;
        let node = TestNode::builder().kafka(kafka);
        let node = node.env("SLUICE_LIMITS__STREAMS_PER_NODE", self.clients + 10);
        let node = node.try_start().await?;
        let mut config = kafka.client_config();
        // With a request for each of thousands of records a second, the broker would fall behind.
        config.set("linger.ms", if self.has_keys { "5" } else { "0" });
        let producer: FutureProducer = config.create().expect("it is valid");
        let path = |client| {
            if self.has_keys {
                format!("/api/topics/{topic}/stream?key={client}")
            } else {
                format!("/api/topics/{topic}/stream")
            }
        };
        let write = async |key: usize| {
            before_write();
            let key = key.to_string();
            let value = timed_value();
            let queued = producer.send_result(FutureRecord::to(&topic).key(&key).payload(&value));
            assert!(queued.is_ok(), "the producer has capacity");
        };
        Ok(self
            .measure(("Sluice", node.url(), node.pid()), path, write)
            .await)
    }

    async fn on_nchan(self) -> Vec<String> {
        let connections = (self.clients + self.clients / 8 + 100).to_string();
        let config = NCHAN_CONFIG.replace("{connections}", &connections);
        let config = format!("load_module {NCHAN_MODULE};{config}");
        let nginx = TestServer::start("nginx", &["-e", "stderr", "-c"], &config).await;
        let publisher = ApiClient::new(nginx.url());
        let write = async |_| {
            let sent = publisher.request(Method::POST, "/pub").body(timed_value());
            assert!(
                sent.send()
                    .await
                    .is_ok_and(|sent| sent.status().is_success())
            );
        };
        let server = ("nchan", nginx.url(), nginx.pid());
        self.measure(server, |_| "/sub".to_owned(), write).await
    }
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    assert!(
        Path::new(NCHAN_MODULE).exists(),
        "install nginx-light and libnginx-mod-nchan"
    );
    let many = options.clients;
    let seconds = options.seconds;
    let work = |clients, rate, has_keys| Work {
        clients,
        rate,
        has_keys,
        seconds,
    };
    let mut table = Table::new([
        "work",
        "CPU µs a delivery",
        "p50 ms",
        "p99 ms",
        "kB a client",
    ]);
    // The broker's JVM compiles its code during the first requests.
    work(1, 1_000, false).on_sluice(kafka, || ()).await?;
    for work in [work(many / 10, 100, false), work(many, 2, false)] {
        table.row(work.on_sluice(kafka, || ()).await?);
        table.row(work.on_nchan().await);
    }
    if !options.all {
        println!("{table}");
        return Ok(());
    }
    for clients in [100, many] {
        table.row(work(clients, 5_000, true).on_sluice(kafka, || ()).await?);
    }
    println!("{table}");

    let logging = TestKafka::start().await;
    logging.log_requests().await?;
    let mut table = Table::new(["clients", "fetch requests a record"]);
    for clients in [1, many] {
        let counts = RefCell::new(Vec::new());
        let count = || logging.count_requests("FETCH").expect("it has a log");
        let note = || counts.borrow_mut().push(count());
        work(clients, 2, false).on_sluice(&logging, note).await?;
        // The fetches before these records depend on how long the clients take to connect.
        let measured = &counts.borrow()[3..];
        let fetches = (measured[measured.len() - 1] - measured[0]) as f64;
        let records = (measured.len() - 1) as f64;
        table.row([clients.to_string(), format!("{:.1}", fetches / records)]);
    }
    println!("{table}");
    Ok(())
}
