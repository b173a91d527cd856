//! `sluice dev` runs one node or several with a broker, to try out the API.
//!
//! ```text
//!   --nodes 1    this process: broker, node
//!   --nodes 3    this process: broker <-- node process, node process, node process
//! ```
//! The processes of several nodes can be killed one by one, like those of a real cluster. With
//! `--real-kafka`, the broker is a process too.

mod broker;
mod cluster;
mod demo;
mod topic;
mod welcome;

use std::path::PathBuf;

use sluice_config::{Config, ConfigError, ConfigErrors, Env, Flags};
use tokio::io::AsyncReadExt;

use crate::app::{App, Options};
use crate::cli::signals;

pub(crate) use broker::DevBroker;
use sluice_cli::exit_status::EXIT_INTERNAL;
use sluice_cli::terminal::print_stdout;
use topic::DevTopic;
use welcome::Welcome;

/// The session timeout of Kafka consumers. The embedded broker does not support static members, so
/// it keeps the partitions of a lost node for this long. At each rebalance it waits a second less
/// for members, even if none is missing.
const CONSUMER_PROPERTIES: [(&str, &str); 2] = [
    ("session.timeout.ms", "3000"),
    ("heartbeat.interval.ms", "500"),
];

/// The flags of `sluice dev`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// The number of nodes. If there are several, each is a separate process that you can kill
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Starts Apache Kafka instead of the embedded broker, for transactions. Needs
    /// Java 25. FOLDER is an unpacked Kafka release; without it, Maven downloads Kafka once
    #[arg(long, value_name = "FOLDER")]
    real_kafka: Option<Option<PathBuf>>,
    /// An additional topic. Can be repeated
    #[arg(long = "topic", value_name = "NAME:PARTITIONS")]
    topics: Vec<DevTopic>,
    /// The address for clients, instead of http.bind [default: 127.0.0.1:8080]
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// The address for operators, instead of admin.bind
    #[arg(long, value_name = "ADDRESS")]
    admin: Option<String>,
    /// The access file, to try out its rules, instead of access.file
    #[arg(long, value_name = "FILE")]
    access: Option<String>,
    /// Also runs four sample consumers, one of them slow, and the workers of a queue, to look at in the
    /// console
    #[arg(long, conflicts_with = "access")]
    demo: bool,
}

/// The arguments of a node process that `sluice dev` has started.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The name of the node
    name: String,
    #[arg(long)]
    pub(crate) real_kafka: bool,
}

/// The address for clients if none is configured. Only this machine can reach it.
const DEFAULT_HTTP_BIND: &str = "127.0.0.1:8080";

/// The variable that configures the address for clients.
const HTTP_BIND_VARIABLE: &str = "SLUICE_HTTP__BIND";

/// The variable that configures the address of Kafka.
const KAFKA_VARIABLE: &str = "SLUICE_KAFKA__BOOTSTRAP_SERVERS";

/// The variable that configures the name of a node.
const NAME_VARIABLE: &str = "SLUICE_CLUSTER__NODE_NAME";

/// Variables that `sluice dev` refuses, with the reason. `KAFKA_BOOTSTRAP_SERVERS` is ignored
/// instead, because other programs use it too.
const REFUSED_VARIABLES: [(&str, &str); 5] = [
    (
        KAFKA_VARIABLE,
        "sluice dev starts its own broker: unset this variable, or use sluice serve",
    ),
    (
        "SLUICE_CONFIG",
        "sluice dev reads no configuration file: unset this variable, or use sluice serve",
    ),
    ("SLUICE_HTTP__TLS__CERT_FILE", NO_TLS),
    ("SLUICE_ADMIN__TLS__CERT_FILE", NO_TLS),
    ("SLUICE_CLUSTER__TLS__CERT_FILE", NO_TLS),
];

const NO_TLS: &str = "sluice dev uses no TLS: unset this variable, or use sluice serve";

impl Args {
    /// Checks that the environment has no configuration variable that `sluice dev` does not
    /// support.
    ///
    /// # Errors
    /// One error for each such variable.
    pub(crate) fn check(env: &Env) -> Result<(), ConfigErrors> {
        let errors: Vec<ConfigError> = REFUSED_VARIABLES
            .iter()
            .filter(|(name, _)| env.contains_key(*name))
            .map(|(name, why)| ConfigError::new(*name, *why))
            .collect();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(ConfigErrors(errors))
        }
    }

    /// Returns the flags for a node that uses this broker.
    pub(crate) fn flags(&self, broker: &DevBroker, env: &Env) -> Flags {
        let is_set = self.http.is_some() || env.contains_key(HTTP_BIND_VARIABLE);
        let default_bind = (!is_set).then(|| DEFAULT_HTTP_BIND.to_owned());
        Flags {
            http_bind: self.http.clone().or(default_bind),
            admin_bind: self.admin.clone(),
            bootstrap_servers: Some(broker.address().to_owned()),
            data_dir: None,
            access_file: self.access.clone(),
        }
    }
}

impl NodeArgs {
    /// Returns the environment of this process, with the name of the node.
    pub(crate) fn env(&self, env: &Env) -> Env {
        let mut env = env.clone();
        env.insert(NAME_VARIABLE.to_owned(), self.name.clone());
        env
    }
}

/// Runs the nodes until a signal stops this process. Prints to the terminal how to use them.
/// Returns the exit status.
pub(crate) async fn run(args: &Args, config: Config, broker: DevBroker) -> u8 {
    if broker.is_embedded() {
        tracing::warn!(
            broker = broker.address(),
            "the embedded broker is not kafka and keeps its records in memory only"
        );
    }
    let mut stop_signals = match signals::StopSignals::listen() {
        Ok(stop_signals) => stop_signals,
        Err(error) => {
            tracing::error!(%error, "cannot listen for signals");
            return EXIT_INTERNAL;
        }
    };
    let status = if args.nodes == 1 {
        run_node(args, config, &broker, &mut stop_signals).await
    } else {
        cluster::run(args, &config, &broker, &mut stop_signals).await
    };
    // The broker is dropped last: without it, Kafka clients take long to close. Dropping it blocks.
    let ended = tokio::task::spawn_blocking(move || drop(broker)).await;
    if let Err(error) = ended {
        tracing::error!(%error, "the broker did not stop cleanly");
    }
    status
}

/// Runs a node in this process, and returns the exit status.
async fn run_node(
    args: &Args,
    mut config: Config,
    broker: &DevBroker,
    stop_signals: &mut signals::StopSignals,
) -> u8 {
    let options = node_options(&mut config, broker.is_embedded());
    let access_file = config.access.file.clone();
    let running = match App::start(config, options).await {
        Ok(running) => running,
        Err(error) => return error.report(),
    };
    if args.demo {
        demo::start(running.http[0]);
    }
    print(Welcome {
        http: running.http[0],
        admin: running.admin,
        broker,
        nodes: &[],
        access_file: access_file.as_deref(),
    });
    super::run_until_stopped(running, stop_signals).await
}

/// Returns the options of a node, and lets everybody create topics unless access rules say otherwise.
/// With an access file, teams get their console. For the embedded broker, this also sets the properties of
/// Kafka consumers that suit it, if they are not configured.
pub(crate) fn node_options(config: &mut Config, has_embedded_broker: bool) -> Options {
    config.access.anyone_manages_topics = true;
    config.http.console |= config.access.file.is_some();
    // The broker is new, and on this machine.
    config.admin.late_commit_window = std::time::Duration::ZERO;
    if has_embedded_broker {
        for (name, value) in CONSUMER_PROPERTIES {
            let consumer = &mut config.kafka.consumer.0;
            consumer
                .entry(name.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    Options {
        is_dev: true,
        has_embedded_broker,
        ..Options::default()
    }
}

/// Waits until the process that has started this node ends: its end of the pipe is closed then.
pub(crate) async fn wait_for_parent_exit() {
    // An error has the same meaning.
    let _ = tokio::io::stdin().read(&mut [0]).await;
}

/// Prints a text. This blocks if nobody reads the output, so it has its own thread.
fn print(text: impl ToString) {
    let text = text.to_string();
    tokio::task::spawn_blocking(move || print_stdout(text));
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct DevCommand {
        #[command(flatten)]
        args: Args,
    }

    fn parse(words: &[&str]) -> Result<Args, clap::Error> {
        let words = ["dev"].iter().chain(words);
        DevCommand::try_parse_from(words).map(|command| command.args)
    }

    #[test]
    fn the_environment_says_where_clients_connect_unless_a_flag_does() {
        let broker = DevBroker::start(&parse(&[]).unwrap()).unwrap();
        let http_bind =
            |words: &[&str], env: &Env| parse(words).unwrap().flags(&broker, env).http_bind;
        let empty = Env::new();
        let env = Env::from([(HTTP_BIND_VARIABLE.to_owned(), "127.0.0.1:9".to_owned())]);
        assert_eq!(http_bind(&[], &empty).as_deref(), Some(DEFAULT_HTTP_BIND));
        assert_eq!(http_bind(&[], &env), None);
        let flag = ["--http", "[::1]:7"];
        assert_eq!(http_bind(&flag, &env).as_deref(), Some("[::1]:7"));
    }

    #[test]
    fn unsupported_variables_are_refused_by_name() {
        let env: Env = REFUSED_VARIABLES
            .map(|(name, _)| (name.to_owned(), "x".to_owned()))
            .into();
        let refused = Args::check(&env).unwrap_err().to_string();
        for (name, why) in REFUSED_VARIABLES {
            assert!(refused.contains(&format!("{name}: {why}")), "{refused}");
        }
        assert_eq!(Args::check(&Env::new()), Ok(()));
    }

    #[test]
    fn a_topic_has_a_name_and_partitions() {
        let args = parse(&["--topic", "payments:6", "--topic", "orders:1"]).unwrap();
        let broker = DevBroker::start(&args).unwrap();
        let topics: Vec<(&str, i32)> = broker
            .samples
            .topics()
            .iter()
            .map(|(name, partitions)| (name.as_str(), *partitions))
            .collect();
        assert_eq!(topics, [("orders", 1), ("events", 2), ("payments", 6)]);
        for wrong in ["payments", "payments:", "payments:0", "pay ments:1", ":1"] {
            let refused = parse(&["--topic", wrong]).unwrap_err().to_string();
            assert!(refused.contains("such as payments:6"), "{refused}");
        }
    }
}
