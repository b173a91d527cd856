//! Downloads Apache Kafka and runs it on this machine, for `sluice dev --real-kafka` and the tests.
//! All functions block.
//!
//! ```text
//! broker.rs    a single broker in a temporary folder
//! settings.rs  the properties of a small broker
//! jars.rs      Kafka's jars, and the arguments of its JVM
//! maven.rs     downloads with Maven; finds Java
//! process.rs   child processes that end with this process
//! ```

#![forbid(unsafe_code)]

mod broker;
mod jars;
pub mod maven;
pub mod process;
pub mod settings;

use std::io;
use std::path::PathBuf;

pub use broker::LocalKafka;
pub use jars::{DEFAULT_VERSION, Jars};

/// The reason why Kafka cannot be downloaded or started, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "running Kafka needs Java 25 or newer, but {found}: \
         install it (Debian 13: apt-get install openjdk-25-jre-headless) or set JAVA_HOME"
    )]
    JavaMissing { found: String },
    #[error(
        "the download needs Maven, but mvn cannot be run ({0}): \
         install Maven 3.10 or newer"
    )]
    MavenMissing(io::Error),
    #[error(
        "{} has no libs/kafka-clients-*.jar: name the folder of an unpacked binary release of Apache Kafka",
        .0.display()
    )]
    NotKafka(PathBuf),
    #[error("{program} failed ({status}):\n{output}")]
    CommandFailed {
        program: String,
        status: String,
        /// What it printed.
        output: String,
    },
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        source: io::Error,
    },
}

impl Error {
    /// Returns a function that wraps an I/O error and names the action that failed.
    fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}
