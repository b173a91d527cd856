//! The commands of `sluice` that are clients of a node. They send and read the types of [`sluice_api_types`],
//! and use no part of a node. The program's other commands share its output and its exit statuses.

#![forbid(unsafe_code)]

mod admin_port;
mod credential;
pub mod exit_status;
mod follow;
mod groups;
mod produce;
mod queues;
mod runbook;
mod sessions;
mod smoke_test;
mod status;
mod table;
pub mod terminal;
mod text;
mod time;
mod topics;

use std::process::ExitCode;

pub use admin_port::{Failure, exit_code};
pub use table::Table;
pub use text::decode_text;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Shows whether the cluster is healthy, its alerts, its nodes and its heaviest principals
    Status(status::Args),
    /// Explains an alert, or all of them
    Runbook { alert: Option<String> },
    /// Lists the sessions with their lag, explains one, or ends it
    Sessions(sessions::Args),
    /// Lists, shows and deletes consumer groups, and resets their offsets
    Groups(groups::Args),
    /// Manages queues, their messages and their dead letters
    Queues(Box<queues::Args>),
    /// Lists, shows, creates, changes, empties and deletes topics
    Topics(topics::Args),
    /// Writes each line of standard input to a topic
    Produce(produce::Args),
    /// Prints a topic's records as they arrive: partition/offset, key, value and headers
    Follow(follow::Args),
    /// Checks the nodes behind a Service, for `helm test`
    #[command(hide = true)]
    SmokeTest(smoke_test::Args),
}

impl Command {
    /// Runs the command, prints its failure, and returns the exit status.
    pub async fn run(&self) -> ExitCode {
        match self {
            Self::Status(args) => args.port.run(args, status::run).await,
            Self::Sessions(args) => args.port.run(args, sessions::run).await,
            Self::Groups(args) => args.port.run(args, groups::run).await,
            Self::Queues(args) => args.port.run(args.as_ref(), queues::run).await,
            Self::Topics(args) => args.port.run(args, topics::run).await,
            Self::Produce(args) => args.port.run(args, produce::run).await,
            Self::Follow(args) => args.port.run(args, follow::run).await,
            Self::SmokeTest(args) => exit_code(smoke_test::run(args).await),
            Self::Runbook { alert } => runbook::run(alert.as_deref()),
        }
    }
}
