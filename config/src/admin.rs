//! Defines `[admin]`: the port for operators.

use std::net::SocketAddr;

use crate::section::section;
use crate::value::{address, boolean, host_names};

section! {
    /// The port for operators: metrics, lists of sessions and nodes, and commands that change the
    /// cluster.
    ["admin"]
    pub struct AdminSettings {
        /// The address to listen on. Port 0 selects a free port. Anyone who can reach this address
        /// sees all sessions, can end them, and can drain nodes. By default, only this machine can.
        pub bind: SocketAddr = address().default("127.0.0.1:9091"),
        /// As `http.allowed_hosts`, for this port. If `bind` is a loopback address, other names are
        /// always refused.
        pub allowed_hosts: Vec<String> = host_names().default_empty(),
        /// Whether anyone who reaches this port can read and write records there, as the console
        /// does, while no access rules are enforced. If `bind` is a loopback address, they always
        /// can.
        pub anyone_uses_records: bool = boolean().default(false),
    }
}
