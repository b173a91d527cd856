//! Detects from the brokers' `ApiVersions` which features they lack. librdkafka would retry until a
//! timeout, or continue without the feature.

use std::fmt;

use rdkafka::client::{Client, ClientContext};

use super::ffi;
use crate::Error;

const METADATA: u8 = 3;
const FIND_COORDINATOR: u8 = 10;
const JOIN_GROUP: u8 = 11;
const INIT_PRODUCER_ID: u8 = 22;
const ADD_PARTITIONS_TO_TXN: u8 = 24;
const ADD_OFFSETS_TO_TXN: u8 = 25;
const END_TXN: u8 = 26;
const TXN_OFFSET_COMMIT: u8 = 28;

/// A feature of Apache Kafka that other brokers may not have. Its text says what needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    IdempotentProducers,
    Transactions,
    StaticMembers,
}

impl Feature {
    pub(crate) const ALL: [Self; 3] = [
        Self::IdempotentProducers,
        Self::Transactions,
        Self::StaticMembers,
    ];

    /// Returns the API keys that the feature needs, each with its lowest version.
    fn requests(self) -> &'static [(u8, i32)] {
        match self {
            Self::IdempotentProducers => &[(INIT_PRODUCER_ID, 0)],
            Self::Transactions => &[
                (FIND_COORDINATOR, 1),
                (INIT_PRODUCER_ID, 0),
                (ADD_PARTITIONS_TO_TXN, 0),
                (ADD_OFFSETS_TO_TXN, 0),
                (END_TXN, 0),
                // Earlier versions accept the offsets of a member that has lost its partitions.
                (TXN_OFFSET_COMMIT, 3),
            ],
            Self::StaticMembers => &[(JOIN_GROUP, 5)],
        }
    }

    /// Fails if the broker to which the client has connected last lacks the feature. Succeeds if
    /// the client has never been connected.
    pub(crate) fn require<C: ClientContext>(self, client: &Client<C>) -> Result<(), Error> {
        let lacks = |&(key, version): &(u8, i32)| ffi::max_version(client, key) < version;
        if !lacks(&(METADATA, 0)) && self.requests().iter().any(lacks) {
            Err(Error::FeatureMissing(self))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IdempotentProducers => {
                "idempotent producers (KIP-98), without which Sluice writes no records"
            }
            Self::Transactions => "transactions as in Kafka 2.5 (KIP-98, KIP-447)",
            Self::StaticMembers => {
                "static members (KIP-345), without which a session that moves to another node \
                 waits for session.timeout.ms"
            }
        })
    }
}
