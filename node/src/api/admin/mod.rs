//! Serves operators: metrics, the list of sessions, and the nodes of the cluster.

mod metrics;
mod nodes;
mod routes;
mod schema;
mod sessions;

pub(super) use routes::API;
