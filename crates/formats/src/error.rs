//! Defines why records cannot be converted at the moment. A record that does not fit its format is
//! no such error: it is returned as base64, or refused on its own.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("no schema registry is configured")]
    SchemaRegistryNotConfigured,
    #[error("the schema registry cannot be reached: {0}")]
    SchemaRegistryUnavailable(String),
    /// A key or a value needs more memory than a worker process has.
    #[error("a record needs more than {limit} bytes of memory")]
    TooLarge { limit: u64 },
    /// No worker process could be started, or it has used up its processor time.
    #[error("the records were not converted in time")]
    Overloaded,
    #[error("{0}")]
    Internal(String),
}
