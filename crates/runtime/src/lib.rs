//! Provides what all parts of a node need to run: deadlines, backoff, budgets, the capacity of the
//! process, limits for work, supervised tasks, threads for blocking calls, TLS and HTTP clients,
//! the log, and gauges.

#![forbid(unsafe_code)]

mod backoff;
mod blocking_pool;
mod budget;
mod capacity;
mod deadline;
mod http_client;
mod metric_values;
mod permits;
mod response_budget;
mod scraped_gauges;
mod tasks;
pub mod telemetry;
mod tls;
pub mod work;

pub use backoff::Backoff;
pub use blocking_pool::{BlockingError, BlockingPool};
pub use budget::{Budget, BudgetExhausted, Count, Memory, Reservation, fair_share};
pub use capacity::{Admission, Capacity, Headroom, Resources};
pub use deadline::Deadline;
pub use http_client::{crypto_provider, http_client_builder, root_cause, send_request};
pub use metric_values::{raised_labels, values_by_label};
pub use permits::{Permit, Permits};
pub use response_budget::{HeldBytes, ResponseBudget, StreamedResponse, WaitingShare};
pub use scraped_gauges::register_scraped;
pub use tasks::{TaskFailure, Tasks};
pub use tls::{Trust, certificate_subject};
