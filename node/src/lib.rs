//! Runs one Sluice node: the HTTP API in front of Apache Kafka.
//!
//! [`app`] creates the parts of a node and connects them. [`cli`] runs it as a process. [`http`]
//! parses a request, finds the node for it with [`ownership`], and runs its handler in [`api`]
//! there.

#![forbid(unsafe_code)]

pub mod access;
mod access_cli;
pub mod api;
pub mod app;
mod async_produce;
mod audit;
mod capacity;
pub mod cli;
mod cluster;
mod cluster_answer;
pub mod config;
pub mod dev;
mod exit_status;
mod fatal_error;
pub mod http;
mod identity;
mod local_id;
mod metrics;
mod node_admin;
mod node_health;
pub mod ownership;
mod peer;
mod queues;
mod recover;
mod registry;
pub mod signals;
mod status;
pub mod telemetry;
mod terminal;
pub mod tls;
mod unique_id;
