//! Writes records: `/api/topics/{topic}/produce`, `/api/produce/status/…`, and transactions.
//!
//! ```text
//! records.rs   writes the records of a request
//! single.rs    parses and writes a body that is one record
//! status.rs    returns the results of a request with `async=true`
//! transactions.rs       writes records in transactions, also together with a commit
//! transaction_input.rs  parses their records
//! idempotency.rs  writes the records of a request with an `Idempotency-Key`, for all APIs
//! body.rs      parses the records without copying them
//! schema_choice.rs  checks the fields that name schemas
//! new_schema.rs  registers the schemas that a request brings
//! ```

pub(crate) mod body;
pub(crate) mod idempotency;
pub(crate) mod new_schema;
mod records;
pub(crate) mod schema_choice;
pub(crate) mod single;
mod status;
#[cfg(test)]
mod tests;
mod transaction_input;
mod transactions;

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client],
    "produce",
    &[&records::PRODUCE, &status::STATUS],
);

/// The part that operators also have on the admin port.
pub(crate) static ADMIN_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Admin],
    routes: &[&records::PRODUCE],
    ..API
};

pub(crate) static TRANSACTIONS_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "transactions",
    dialect: &Dialect::SLUICE,
    routes: &[
        &transactions::TRANSACTION,
        &transactions::WRITE_AND_COMMIT,
        &transactions::WRITER,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<status::GetStatus>(),
    PeerRoute::call::<idempotency::WriteOnce>(),
    PeerRoute::call::<transactions::Write>(),
    PeerRoute::call::<transactions::WriteAndCommitInput>(),
    PeerRoute::call::<transactions::LastSequence>(),
    query_route!(sluice_cluster::UsedIdNotice, |state, notice| {
        state.transaction_recovery.note_used_id(notice);
    }),
];
