//! Runs `sluice kafka check`.

use std::path::PathBuf;

use clap::Subcommand;
use sluice_cli::Table;
use sluice_cli::exit_status::{EXIT_MISSING, EXIT_SUCCESS, EXIT_UNAVAILABLE};
use sluice_cli::terminal::{print_stderr, print_stdout};
use sluice_cluster::kafka_check::{self, Report, Resources};
use sluice_config::{Config, Flags};
use sluice_types::{GroupId, QueueName, TopicName};

#[derive(Debug, Subcommand)]
pub(super) enum KafkaCommand {
    /// Shows which features work with this Kafka and its user, and what the others need. It changes
    /// nothing
    Check(Args),
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The configuration file
    #[arg(long, value_name = "FILE", env = "SLUICE_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// The Kafka brokers, instead of kafka.bootstrap_servers
    #[arg(long, value_name = "HOST:PORT,…")]
    kafka: Option<String>,
    /// A topic that clients will read and write; can be repeated
    #[arg(long, value_name = "NAME")]
    topic: Vec<TopicName>,
    /// A consumer group that sessions will use; can be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<GroupId>,
    /// A queue that workers will use; can be repeated
    #[arg(long, value_name = "NAME")]
    queue: Vec<QueueName>,
}

impl Args {
    pub(super) fn flags(&self) -> Flags {
        Flags {
            bootstrap_servers: self.kafka.clone(),
            ..Flags::default()
        }
    }
}

/// Prints the result of the check, and returns the exit status.
pub(super) async fn check(args: Args, config: &Config) -> u8 {
    let resources = Resources {
        topics: args.topic,
        groups: args.group,
        queues: args.queue,
    };
    let reports = match kafka_check::run(&config.kafka, &resources).await {
        Ok(reports) => reports,
        Err(error) => {
            print_stderr(error);
            return EXIT_UNAVAILABLE;
        }
    };
    let rows = Vec::from_iter(reports.iter().flat_map(rows));
    let table = Table::of(&rows)
        .text("FEATURE", |[feature, _, _]| feature)
        .text("RESULT", |[_, result, _]| result)
        .text("DETAIL", |[_, _, detail]| detail);
    print_stdout(table.render());
    if reports.iter().any(|report| !report.missing.is_empty()) {
        EXIT_MISSING
    } else if reports.iter().any(Report::has_failed) {
        EXIT_UNAVAILABLE
    } else {
        EXIT_SUCCESS
    }
}

fn rows(report: &Report) -> impl Iterator<Item = [String; 3]> {
    let ok = (report.missing.is_empty() && !report.has_failed()).then_some(("ok", ""));
    let missing = report.missing.iter().map(|it| ("missing", it.as_str()));
    let unchecked = (report.unchecked.iter()).map(|it| ("not checked", it.reason.as_str()));
    let all = ok.into_iter().chain(missing).chain(unchecked);
    all.map(|(result, detail)| [report.feature, result, detail].map(str::to_owned))
}
