//! `tests/golden/COMMIT.tar.gz` has all that one node of an earlier commit has stored, so that the
//! tests can upgrade from it without building it. `bin/record.rs` writes such an archive.
//!
//! It has the broker's whole data folder, because sessions and queues remember the ids of topics,
//! which a new broker cannot be given.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::run_dir::RunDir;
use crate::{AccessFile, ApiClient, TestKafka, TestNode, TestNodeBuilder, workspace};

/// The URL of a queue with push. It is never called, because that queue has no messages.
pub const PUSH_URL: &str = "http://127.0.0.1:9/";

const PRINCIPAL: &str = "shop";
const RULES: &str = "
    [role.shop]
    read = ['*']
    write = ['*']
    groups = ['*']
    manage_queues = ['*']
    push_queues = ['*']
";

const KAFKA_DIR: &str = "kafka";
const VOLUME_DIR: &str = "volume";
const EXPORT_FILE: &str = "export.jsonl";
const CLIENTS_FILE: &str = "clients.json";

/// What the clients of the recorded node still hold.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeldByClients {
    pub session_cursor: String,
    pub stream_cursor: String,
    pub acknowledged_receipt: String,
    /// Its message was in flight when the node stopped.
    pub open_receipt: String,
}

/// An unpacked archive, or one that is being recorded. Its folder is removed when this value is
/// dropped, so drop the broker and the node first.
#[derive(Debug)]
pub struct GoldenState {
    run: RunDir,
    access: AccessFile,
}

impl GoldenState {
    pub fn empty() -> Self {
        Self {
            run: RunDir::create("golden").expect("the folder can be created"),
            access: AccessFile::create(&[PRINCIPAL], RULES).expect("the file can be written"),
        }
    }

    pub fn unpack(commit: &str) -> Self {
        let state = Self::empty();
        let mut tar = state.tar(commit);
        run(tar.args(["--extract", "--no-same-owner"]));
        state
    }

    /// Writes the archive of a commit. The node and the broker must have stopped.
    pub fn pack(&self, commit: &str, kafka: &TestKafka, held: &HeldByClients) {
        assert!(!archive(commit).exists(), "{commit} is already recorded");
        let json = serde_json::to_string_pretty(held).expect("strings can be encoded");
        fs::write(self.path(CLIENTS_FILE), json).expect("the file can be written");
        let data = kafka.brokers()[0].data_dir();
        fs::rename(data, self.path(KAFKA_DIR)).expect("the broker has a data folder");
        let mut tar = self.tar(commit);
        tar.args(["--create", "--sparse", "--numeric-owner"]);
        run(tar.args([KAFKA_DIR, VOLUME_DIR, EXPORT_FILE, CLIENTS_FILE]));
    }

    fn tar(&self, commit: &str) -> Command {
        let mut tar = Command::new("tar");
        tar.arg("--gzip").arg("--file").arg(archive(commit));
        tar.current_dir(self.run.path());
        tar
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.run.path().join(name)
    }

    pub fn volume(&self) -> PathBuf {
        self.path(VOLUME_DIR)
    }

    pub fn export(&self) -> PathBuf {
        self.path(EXPORT_FILE)
    }

    pub fn held_by_clients(&self) -> HeldByClients {
        let json = fs::read(self.path(CLIENTS_FILE)).expect("the archive has this file");
        serde_json::from_slice(&json).expect("the file has all fields")
    }

    /// Starts a broker with the archive's data, if it has any. Nothing expires on it, however old
    /// the archive is.
    pub async fn start_kafka(&self) -> TestKafka {
        let mut builder = TestKafka::builder()
            .property("log.retention.ms", -1)
            .property("offsets.retention.minutes", i32::MAX);
        let data = self.path(KAFKA_DIR);
        if data.exists() {
            builder = builder.property("log.dirs", data.display());
        }
        builder.start().await
    }

    /// Returns the settings of a single node with this volume and with access rules.
    pub fn node(&self, volume: &Path) -> TestNodeBuilder {
        TestNode::builder()
            .access(&self.access)
            .env("SLUICE_CLUSTER__NODE_NAME", "sluice-0")
            .env("SLUICE_CLUSTER__DATA_DIR", volume.display())
            .env("SLUICE_CLUSTER__SNAPSHOT_EVERY", 50)
            .env("SLUICE_PUSH__ALLOWED_URLS", PUSH_URL)
            .env("SLUICE_DRAIN__LINGER", "0s")
    }

    /// Returns a client of the principal that owns all sessions and queues.
    pub fn client(&self, node: &TestNode) -> ApiClient {
        self.access.client(PRINCIPAL, &node.client())
    }
}

fn archive(commit: &str) -> PathBuf {
    workspace::root().join(format!("tests/golden/{commit}.tar.gz"))
}

fn run(command: &mut Command) {
    let status = command.status().expect("tar is missing: install it");
    assert!(status.success(), "{command:?} has ended with {status}");
}
