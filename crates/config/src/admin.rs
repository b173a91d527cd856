//! Defines `[admin]`: the port for operators.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::section::section;
use crate::value::{address, boolean, duration, file, host_names};

section! {
    /// The port for operators: the console, metrics, and requests that change the cluster.
    ["admin"]
    pub struct AdminSettings {
        /// The address to listen on. Beyond loopback, the port serves only metrics and probes while no
        /// access rules are enforced.
        pub bind: SocketAddr = address().default("127.0.0.1:9091"),
        /// Like `http.allowed_hosts`. On a loopback address, unlisted names are refused even with an access file.
        pub allowed_hosts: Vec<String> = host_names().default_empty(),
        /// Whether anyone who reaches this port can view the cluster, end sessions and drain nodes while
        /// no access rules are enforced. On a loopback address, they always can.
        pub open: bool = boolean().default(false),
        /// Like `open`, and they can also read, write and skip records.
        pub anyone_uses_records: bool = boolean().default(false),
        /// A file to which the node writes a random token when it starts. Commands that can read it use
        /// the port as if `bind` were a loopback address. Enforced access rules still apply.
        pub token_file: Option<PathBuf> = file().optional("/var/lib/sluice/admin-token"),
        /// How long resets of offsets are `unknown` after a node has ended abruptly, because its commits could
        /// still arrive. Without a volume, this counts from the node's start.
        pub late_commit_window: Duration = duration("0s"..="2min").default("2min"),
    }
}
