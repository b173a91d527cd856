//! Defines `[cluster]`: the identity of this node, and the cluster that it belongs to.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_raft::ConsensusTiming;
use sluice_types::NodeName;

use crate::key::Kind;
use crate::raw::Env;
use crate::secret::Secret;
use crate::section::{SectionParser, section};
use crate::value::{
    HostPort, address, boolean, duration, file, list, number, path, size, text, trimmed,
};

section! {
    /// The identity of this node, and the cluster that it belongs to.
    ["cluster"]
    pub struct ClusterSettings {
        /// The name of the node. It must be unique, and stay the same across restarts.
        pub node_name: NodeName = name()
            .computed("the host's name", "sluice-0")
            .map(|name, env| name.unwrap_or_else(|| default_name(env))),
        /// The name of the cluster. Nodes of different clusters reject each other.
        pub id: String = name().default("sluice").map(|id, _| id.into()),
        /// Where the node stores the cluster's registry of sessions, queues and nodes. Each node
        /// needs its own.
        pub data_dir: Option<PathBuf> = path("the path of a directory")
            .computed("the state directory of the service or the user", "/var/lib/sluice"),
        /// Whether a node without `data_dir` keeps the cluster's registry only in memory. A restart
        /// then ends all sessions, and a group whose offsets have expired counts as new.
        pub in_memory: bool = boolean().default(false),
        /// The address to listen on for other nodes.
        pub bind: Option<SocketAddr> = address().optional("0.0.0.0:7070"),
        /// The address at which other nodes reach this one.
        pub advertise: Option<HostPort> = Kind::new("a host with its port", trimmed)
            .with_example()
            .computed(
                "`bind`, or `node_name` with the port of `bind` if that is `0.0.0.0`",
                "sluice-0.sluice:7070",
            ),
        /// The IP address of the host in `advertise`. The node reports it to the others, so that
        /// they need not wait for DNS when it changes.
        pub advertise_ip: Option<IpAddr> = Kind::new("an IP address", trimmed).optional("10.0.3.7"),
        /// The addresses of the nodes that form the cluster, including this one. The list must be
        /// the same on all of them, and all must run for the cluster to form. Several peers require
        /// `bind`, `data_dir` and a secret.
        pub peers: Vec<HostPort> = list("hosts with their ports", trimmed)
            .such_as("sluice-0:7070,sluice-1:7070")
            .optional(vec!["sluice-0.sluice:7070", "sluice-1.sluice:7070", "sluice-2.sluice:7070"])
            .or_empty(),
        /// The secret with which nodes authenticate to each other. Given two, the node uses the first
        /// and accepts both. With `[cluster.tls]` it is optional. Tickets need at least 16 bytes.
        pub secret: Vec<Secret> = secrets().alternative().or_empty(),
        /// A file with one secret per line, instead of `secret`.
        secret_file: Option<PathBuf> = file().optional("/etc/sluice/secret"),
        /// The node is not ready while the volume of `data_dir` has less free space than this.
        pub min_free_bytes: u64 = size("1MiB"..="1PiB").default("64MiB"),
        /// How long a node may serve manually assigned sessions without contact with the leader. It
        /// must be more than 2.88 s, and the same on all nodes. Lower it only while all nodes are
        /// stopped, or two nodes could serve the same session.
        pub lease: Duration = long_duration().default("3s"),
        /// A node counts as dead after this time without a heartbeat, or earlier if its port
        /// refuses connections. It must be longer than `lease`, and the same on all nodes.
        pub death_after: Duration = long_duration().default("5s"),
        /// A node that is no longer a voter is removed after being absent for this time.
        pub forget_after: Duration = long_duration().default("10min"),
        /// Whether a busy session [moves](../operate/sizing.md#a-session-follows-its-client) to the
        /// node that its requests reach.
        pub follow_clients: bool = boolean().default(true),
        /// The number of Raft log entries between two snapshots.
        pub snapshot_every: u64 = number(50..=1_000_000).default(5000),
        /// The highest protocol version that the node offers. Set it before an
        /// [upgrade](../operate/install.md#upgrade) to keep a rollback possible.
        pub max_protocol_version: Option<u32> = number(1..=1_000).optional(1),
    }
}

pub(crate) fn name() -> Kind<NodeName> {
    Kind::new("1 to 253 of A-Z a-z 0-9 . _ -", |value| {
        value.as_str()?.parse().ok()
    })
}

fn secrets() -> Kind<Vec<Secret>> {
    let allowed = "one secret, or two during a replacement, none of them empty";
    list(allowed, |value| text(value).map(Secret::new))
        .filter(|secrets| (1..=2).contains(&secrets.len()))
        .secret()
}

fn long_duration() -> Kind<Duration> {
    duration("100ms"..="365days").such_as("5s")
}

/// Reads the section, replaces `secret` with the content of `secret_file`, and checks the keys
/// against each other.
pub(crate) fn parse(
    section: &mut SectionParser<'_>,
    tls_identifies_nodes: bool,
) -> ClusterSettings {
    let mut cluster = ClusterSettings::read(section);
    if let Some(path) = &cluster.secret_file {
        if !cluster.secret.is_empty() {
            section.add_error(
                "secret_file",
                "must not be set together with cluster.secret",
            );
        }
        match read_secrets(path) {
            Ok(secrets) => cluster.secret = secrets,
            Err(reason) => section.add_file_error("secret_file", path, reason),
        }
    }
    let lease = cluster.lease;
    let death_after = cluster.death_after;
    if death_after <= lease {
        section.add_error(
            "death_after",
            format!("is {death_after:?}, but must be longer than cluster.lease ({lease:?})"),
        );
    }
    // After a leader is lost, the next one is elected within twice the longest election
    // timeout. At least half of the lease must remain then.
    let min_lease = 4 * ConsensusTiming::default().election_timeout_max;
    if lease <= min_lease {
        section.add_error(
            "lease",
            format!(
                "is {lease:?}, but must be longer than {min_lease:?}, which is four times the \
                     longest election timeout"
            ),
        );
    }
    let knows_nodes = tls_identifies_nodes || section.has("secret") || section.has("secret_file");
    let is_exposed = |bind: SocketAddr| !bind.ip().to_canonical().is_loopback();
    if cluster.peers.len() > 1 {
        for (key, is_there) in [
            ("bind", section.has("bind")),
            ("data_dir", section.has("data_dir")),
            ("secret", knows_nodes),
        ] {
            if !is_there {
                section.add_error(key, "is missing: nodes with cluster.peers require it");
            }
        }
    } else if cluster.bind.is_some_and(is_exposed) && !knows_nodes {
        section.add_error(
            "secret",
            "is missing: without it, anyone who reaches cluster.bind could join the cluster",
        );
    }
    cluster
}

/// The host name if it is a valid node name, otherwise `sluice`.
fn default_name(env: &Env) -> NodeName {
    let kernel = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    env.get("HOSTNAME")
        .cloned()
        .or_else(kernel)
        .and_then(|name| name.trim().parse().ok())
        .unwrap_or_else(|| {
            NodeName::try_from("sluice".to_owned()).unwrap_or_else(|_| unreachable!())
        })
}

fn read_secrets(path: &Path) -> Result<Vec<Secret>, String> {
    let content =
        std::fs::read_to_string(path).map_err(|error| format!("cannot be read: {error}"))?;
    let lines = content
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    let secrets: Vec<Secret> = lines.map(Secret::new).collect();
    match secrets.len() {
        1 | 2 => Ok(secrets),
        _ => Err("must contain one or two secrets, each on its own line".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_minimum_lease_is_right() {
        let least = 4 * ConsensusTiming::default().election_timeout_max;
        let lease = ClusterSettings::SECTION.key("lease").description;
        assert!(lease.contains(&format!("more than {} s,", least.as_secs_f64())));
    }
}
