//! `sluice recover` creates a new cluster from one node, after a majority was lost.

use std::path::{Path, PathBuf};

use sluice_cli::Failure;
use sluice_cli::exit_status::{EXIT_USAGE, EXIT_VOLUME};
use sluice_cli::terminal::print_stdout;
use sluice_config::{Config, Flags, HostPort};
use sluice_raft::{ConsensusError, RaftMember, RestoredCluster, VolumeError};
use sluice_types::{Clock, SystemClock};

use crate::app;

/// The flags of `sluice recover`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Without --i-have-lost-a-majority, the command only prints what it would do.

Exit status: 0 if the volume now belongs to a new cluster, 64 if the confirmation is missing or \
the configuration is invalid, 74 if the volume cannot be used. In the last case, repair it and run \
the command again.")]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) node: NodeArgs,
    /// Confirms that most volumes of the cluster are permanently lost
    #[arg(long)]
    i_have_lost_a_majority: bool,
}

/// The flags that select the node of a new cluster.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct NodeArgs {
    /// The configuration file of the node
    #[arg(long, value_name = "FILE", env = "SLUICE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The directory of the node's volume, instead of cluster.data_dir
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

impl NodeArgs {
    /// Returns the configuration values that the flags replace.
    pub(crate) fn flags(&self) -> Flags {
        Flags {
            data_dir: self.data_dir.clone(),
            ..Flags::default()
        }
    }
}

/// Prints the plan for creating a new cluster from this node. If it is confirmed, carries it out
/// and prints the result.
pub(super) async fn run(args: &Args, config: &Config) -> Result<(), Failure> {
    let (data_dir, member) =
        volume_and_member(config).map_err(|why| Failure::new(EXIT_USAGE, why))?;
    let address = member.address.clone();
    print_stdout(plan_text(config, data_dir, &address));
    if !args.i_have_lost_a_majority {
        print_stdout("\nNothing has been done. To do it, add --i-have-lost-a-majority.\n");
        return Err(Failure::new(EXIT_USAGE, ""));
    }
    let recovered = recover(data_dir, member).await.map_err(|why| {
        print_stdout("\n");
        Failure::new(EXIT_VOLUME, format!("the cluster was not recovered: {why}"))
    })?;
    print_stdout(result_text(config, &address, &recovered));
    Ok(())
}

/// Returns the volume for the new cluster, and this node as its first member.
///
/// # Errors
/// A sentence that names the missing or invalid part of the configuration.
pub(crate) fn volume_and_member(config: &Config) -> Result<(&Path, RaftMember), String> {
    let Some(data_dir) = &config.cluster.data_dir else {
        return Err("there is no volume: use --data-dir, or set cluster.data_dir".to_owned());
    };
    let bind = config.cluster.bind;
    if bind.is_some_and(|bind| bind.port() == 0) && config.cluster.advertise.is_none() {
        return Err(
            "other nodes could not find this one: set cluster.advertise, or a port in cluster.bind"
                .to_owned(),
        );
    }
    let address = app::advertised_address(config, bind).map_err(|error| error.to_string())?;
    let peers = &config.cluster.peers;
    let is_named = |peer: &HostPort| peer.to_string() == address.as_str();
    // To nodes with empty volumes, this start looks like the first start of the cluster.
    if !peers.is_empty() && !peers.iter().any(is_named) {
        return Err(format!(
            "{address} is not in cluster.peers: nodes with empty volumes would not find this node, \
             and would form a cluster of their own. Add it to cluster.peers on all nodes first"
        ));
    }
    let name = config.cluster.node_name.to_string();
    let address = address.to_string();
    Ok((data_dir, RaftMember { name, address }))
}

async fn recover(data_dir: &Path, member: RaftMember) -> Result<RestoredCluster, String> {
    // An empty directory is probably a wrong path. It must not become a new volume.
    let mut content = std::fs::read_dir(data_dir)
        .map_err(|error| format!("{} cannot be read: {error}", data_dir.display()))?;
    if content.next().is_none() {
        return Err(format!("{} is empty", data_dir.display()));
    }
    let recovered = sluice_raft::recover(data_dir.to_owned(), member, SystemClock.now()).await;
    recovered.map_err(|error| error_text(&error))
}

pub(crate) fn error_text(error: &ConsensusError) -> String {
    match error {
        ConsensusError::Volume(VolumeError::Locked(_)) => format!("{error}; end the node first"),
        _ => error.to_string(),
    }
}

fn plan_text(config: &Config, data_dir: &Path, address: &str) -> String {
    format!(
        "\
This creates a new cluster from one node of a cluster that has lost its majority:

  volume   {}
  node     {}, at the address {address}

The new cluster starts with the data of this volume. Data that only other volumes had is lost:
sessions, seeks and assignments that this node had not received yet. Committed offsets are in
Kafka and are not affected. All sessions get a new epoch, so that the former nodes own none of them.
Former nodes are refused if they return with their old volumes: stop them permanently.

If a majority of the nodes can still be started, start it instead: the cluster then recovers by
itself, and nothing is lost. If not, run this on one node only: the one that has applied the most
log entries.
",
        data_dir.display(),
        config.cluster.node_name,
    )
}

fn result_text(config: &Config, address: &str, recovered: &RestoredCluster) -> String {
    format!(
        "
Done: this volume now belongs to a new cluster.

  cluster     {}
  generation  {}
  sessions    {}

Start {} now: it serves these sessions. Then start the other nodes, each with an empty
cluster.data_dir and with {address} in cluster.peers: they join as new members.
",
        recovered.cluster_id,
        recovered.generation,
        recovered.session_count,
        config.cluster.node_name,
    )
}
