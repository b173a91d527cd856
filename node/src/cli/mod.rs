//! Parses the command line, and runs a node or another command. Those that are clients of a node are in
//! [`sluice_cli`].

mod access;
mod data_dir;
mod dev;
mod kafka;
mod recover;
mod registry;
mod signals;

use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use futures::FutureExt;
use sluice_cli::exit_code;
use sluice_cli::exit_status::{
    EXIT_INTERNAL, EXIT_INTERRUPTED, EXIT_SUCCESS, EXIT_TOO_OLD, EXIT_USAGE, EXIT_VOLUME,
};
use sluice_cli::terminal::{check_output, final_status, print_stdout};
use sluice_cluster::FatalError;
use sluice_config::{Config, ConfigErrors, Env, Flags};
use sluice_runtime::{Deadline, telemetry};
use sluice_types::TopicName;

use self::access::{AccessCommand, KeyCommand};
use crate::app::{App, Options, RunningNode};

/// An HTTP proxy in front of Apache Kafka
#[derive(Debug, Parser)]
#[command(name = "sluice", version = concat!(env!("CARGO_PKG_VERSION"), " (librdkafka 2.16.0, patched)"))]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Runs a node
    Serve(ServeArgs),
    /// Runs one node or several with a broker and sample records, to try out the API
    Dev(dev::Args),
    /// Runs a node of `sluice dev --nodes`, which starts this process
    #[command(hide = true)]
    DevNode(dev::NodeArgs),
    /// Compiles schemas and validates records for the node that starts this process
    #[command(hide = true)]
    SchemaWorker,
    #[command(flatten)]
    Client(Box<sluice_cli::Command>),
    /// Creates a new cluster from one node, after a majority was lost
    Recover(recover::Args),
    /// Copies the sessions and queues of a stopped cluster into a new one
    #[command(subcommand)]
    Registry(registry::RegistryCommand),
    /// Checks or explains the configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Checks what works with a Kafka cluster
    #[command(subcommand)]
    Kafka(kafka::KafkaCommand),
    /// Creates API keys
    #[command(subcommand)]
    Key(KeyCommand),
    /// Checks the access file, and explains what it allows
    #[command(subcommand)]
    Access(AccessCommand),
    /// Prints a script that completes these commands in a shell
    Completions { shell: clap_complete::Shell },
}

#[derive(Debug, Args)]
struct ServeArgs {
    /// The configuration file
    #[arg(long, value_name = "FILE", env = "SLUICE_CONFIG")]
    config: Option<PathBuf>,
    /// The address for clients, instead of http.bind
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// The address for operators, instead of admin.bind
    #[arg(long, value_name = "ADDRESS")]
    admin: Option<String>,
    /// The Kafka brokers, instead of kafka.bootstrap_servers
    #[arg(long, value_name = "HOST:PORT,…")]
    kafka: Option<String>,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Checks a configuration file together with the environment, and prints all errors
    Check {
        /// The configuration file
        file: PathBuf,
    },
    /// Prints a configuration file with every key, its default, the allowed values and a
    /// description
    Reference,
}

/// Runs the command and returns the exit status of the process.
///
/// This function is not generic. Otherwise, the whole program would be compiled again with
/// `main.rs`.
pub fn run(args: std::env::ArgsOs, env: &Env) -> ExitCode {
    final_status(match Cli::try_parse_from(args) {
        Ok(cli) => run_command(cli.command, env).unwrap_or_else(|status| status),
        Err(help) if !help.use_stderr() => {
            check_output(help.print());
            ExitCode::SUCCESS
        }
        Err(mistake) if stderr().is_terminal() => {
            // If even the terminal is gone, the error cannot be reported.
            let _ = mistake.print();
            ExitCode::from(EXIT_USAGE)
        }
        Err(mistake) => report_mistake(mistake.to_string().trim_end()),
    })
}

/// An error is the exit status of a command that cannot begin. Its cause is already reported.
fn run_command(command: CliCommand, env: &Env) -> Result<ExitCode, ExitCode> {
    Ok(match command {
        CliCommand::Serve(serve) => {
            let flags = Flags {
                http_bind: serve.http,
                admin_bind: serve.admin,
                bootstrap_servers: serve.kafka,
                ..Flags::default()
            };
            let file = serve.config;
            let mut config = load_config(file.as_deref(), env, &flags)?;
            config.kafka.check_files().map_err(report_config_errors)?;
            access::check_configured_file(&config.access)?;
            data_dir::apply_default(&mut config, env).map_err(|text| report_mistake(&text))?;
            let env_copy = env.clone();
            let options = Options {
                reload: Arc::new(move || Config::load(file.as_deref(), &env_copy, &flags).ok()),
                ..Options::default()
            };
            run_node_and_exit(env, self::serve(config, options))
        }
        CliCommand::Dev(args) => dev(&args, env)?,
        CliCommand::DevNode(args) => dev_node(&args, env)?,
        CliCommand::SchemaWorker => {
            let Err(_node_has_ended) = sluice_formats::run_worker();
            ExitCode::from(EXIT_INTERNAL)
        }
        // These commands print to the terminal. They do not write a log.
        CliCommand::Client(command) => run_on_runtime(command.run()),
        CliCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "sluice", &mut script);
            print_stdout(String::from_utf8_lossy(&script));
            ExitCode::SUCCESS
        }
        CliCommand::Recover(args) => {
            let config = load_config(args.node.config.as_deref(), env, &args.node.flags())?;
            run_on_runtime(recover::run(&args, &config).map(exit_code))
        }
        CliCommand::Registry(command) => registry(&command, env)?,
        CliCommand::Config(ConfigCommand::Reference) => {
            print_stdout(Config::reference());
            ExitCode::SUCCESS
        }
        CliCommand::Config(ConfigCommand::Check { file }) => {
            let config = load_config(Some(&file), env, &Flags::default())?;
            config
                .kafka
                .check_keystores()
                .map_err(report_config_errors)?;
            print_stdout(format_args!("{} is valid\n", file.display()));
            ExitCode::SUCCESS
        }
        CliCommand::Kafka(kafka::KafkaCommand::Check(args)) => {
            let config = load_config(args.config.as_deref(), env, &args.flags())?;
            config.kafka.check_files().map_err(report_config_errors)?;
            let status = run_on_runtime(kafka::check(args, &config));
            sluice_kafka::exit_without_cleanup(final_status(status))
        }
        CliCommand::Key(command) => access::run_key(&command),
        CliCommand::Access(command) => access::run_access(&command)?,
    })
}

fn dev(args: &dev::Args, env: &Env) -> Result<ExitCode, ExitCode> {
    dev::Args::check(env).map_err(report_config_errors)?;
    let broker = dev::DevBroker::start(args).map_err(|error| {
        telemetry::write_plain_text(&format!("the broker cannot start: {error}"));
        ExitCode::from(EXIT_INTERNAL)
    })?;
    let config = load_config(None, env, &args.flags(&broker, env))?;
    access::check_configured_file(&config.access)?;
    run_node_and_exit(env, dev::run(args, config, broker))
}

fn dev_node(args: &dev::NodeArgs, env: &Env) -> Result<ExitCode, ExitCode> {
    let mut config = load_config(None, &args.env(env), &Flags::default())?;
    let options = Options {
        shares_addresses: true,
        ..dev::node_options(&mut config, !args.real_kafka)
    };
    run_node_and_exit(env, async {
        tokio::select! {
            status = serve(config, options) => status,
            () = dev::wait_for_parent_exit() => EXIT_SUCCESS,
        }
    })
}

fn registry(command: &registry::RegistryCommand, env: &Env) -> Result<ExitCode, ExitCode> {
    match command {
        registry::RegistryCommand::Export(args) => {
            let data_dir = match &args.data_dir {
                Some(data_dir) => Some(data_dir.clone()),
                None => {
                    let config = load_config(args.config.as_deref(), env, &Flags::default())?;
                    config.cluster.data_dir
                }
            };
            let exporting = registry::export(args, data_dir.as_deref());
            Ok(run_on_runtime(exporting.map(exit_code)))
        }
        registry::RegistryCommand::Import(args) => {
            let config = load_config(args.node.config.as_deref(), env, &args.node.flags())?;
            let importing = registry::import(args, &config);
            Ok(run_on_runtime(importing.map(exit_code)))
        }
    }
}

fn load_config(path: Option<&Path>, env: &Env, flags: &Flags) -> Result<Config, ExitCode> {
    let config = Config::load(path, env, flags).map_err(report_config_errors)?;
    TopicName::set_reserved_prefix(&config.kafka.internal_topic_prefix);
    Ok(config)
}

fn report_config_errors(errors: ConfigErrors) -> ExitCode {
    report_mistake(&format!("the configuration is invalid:\n{errors}"))
}

/// Reports what is wrong with the arguments or the files of a command, and returns the exit status.
fn report_mistake(text: &str) -> ExitCode {
    telemetry::write_plain_text(text);
    ExitCode::from(EXIT_USAGE)
}

/// Runs a node, and ends the process with the status that `work` returns. Kafka clients may still
/// run then, above all after a fatal error. The cleanup of a normal exit could crash them, and the
/// status would be lost.
fn run_node_and_exit(env: &Env, work: impl Future<Output = u8>) -> ! {
    telemetry::init(env);
    let status = run_on_runtime(work);
    telemetry::flush();
    sluice_kafka::exit_without_cleanup(status)
}

fn run_on_runtime<Status: From<u8>>(work: impl Future<Output = Status>) -> Status {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    match runtime {
        Ok(runtime) => {
            let status = runtime.block_on(work);
            // Does not wait for threads that hang in librdkafka.
            runtime.shutdown_background();
            status
        }
        Err(error) => {
            telemetry::write_plain_text(&format!("the async runtime cannot start: {error}"));
            EXIT_INTERNAL.into()
        }
    }
}

async fn serve(config: Config, options: Options) -> u8 {
    let name = config.cluster.node_name.clone();
    let data_dir = config.cluster.data_dir.as_deref().and_then(Path::to_str);
    tracing::info!(
        node = name.as_str(),
        version = env!("CARGO_PKG_VERSION"),
        optimised = !cfg!(debug_assertions),
        data_dir,
        "starting"
    );
    let mut stop_signals = match signals::StopSignals::listen() {
        Ok(stop_signals) => stop_signals,
        Err(error) => {
            tracing::error!(%error, "cannot listen for signals");
            return EXIT_INTERNAL;
        }
    };
    let running = match App::start(config, options).await {
        Ok(running) => running,
        Err(error) => return error.report(),
    };
    run_until_stopped(running, &mut stop_signals).await
}

/// How long a node that has failed waits for Kafka to acknowledge the records that it has accepted.
const FLUSH_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// Waits for a signal and shuts the node down, unless it fails before. Returns the exit status.
async fn run_until_stopped(running: RunningNode, stop_signals: &mut signals::StopSignals) -> u8 {
    let state = running.state.clone();
    let audit = &state.access.audit;
    let mut failing = pin!(running.state.wait_for_failure());
    let failed = tokio::select! {
        signal = stop_signals.next() => {
            let hint = (signal == "SIGINT").then_some("press Ctrl-C again to end the node at once");
            tracing::info!(signal, hint, "stopping");
            tokio::select! {
                () = running.shutdown() => return EXIT_SUCCESS,
                failed = &mut failing => failed,
                () = stop_signals.wait_for_second_interrupt() => {
                    audit.close().await;
                    return EXIT_INTERRUPTED;
                }
            }
        }
        failed = &mut failing => failed,
    };
    // Accepted records do not depend on what has failed.
    let deadline = Deadline::after(FLUSH_AFTER_FAILURE);
    state.guarded.flush(deadline).await;
    audit.close().await;
    report_fatal_error(&failed)
}

/// Logs the error and returns the exit status. The node does not hand its sessions over, because
/// that may need what has failed.
fn report_fatal_error(failed: &FatalError) -> u8 {
    tracing::error!(error = %failed, "the node must stop because of an error");
    match failed {
        FatalError::Volume(_) => EXIT_VOLUME,
        FatalError::TooOld => EXIT_TOO_OLD,
        FatalError::Task(_) => EXIT_INTERNAL,
    }
}
