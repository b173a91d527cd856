//! Builds the versions of the node that a benchmark compares.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use sluice_tests::node_binary::{build_node, node_binary};
use sluice_tests::run_dir::RunDir;
use sluice_tests::{Error, TestKafka, TestNode, TestNodeBuilder, workspace};

use super::source_commit::SourceCommit;

/// The binary of one version of the node. It is a copy, so a build during the benchmark does
/// not change what is measured.
#[derive(Debug)]
pub(crate) struct NodeVersion {
    binary: PathBuf,
    _folder: RunDir,
}

impl NodeVersion {
    /// Builds the node of the working tree.
    ///
    /// # Errors
    /// If it cannot be built.
    pub(crate) async fn of_working_tree() -> Result<Self, Error> {
        Self::copy(node_binary().await?)
    }

    /// Builds the node of a commit with the same profile and the same flags, and blocks until it is
    /// complete. What is compiled is kept in a folder of cargo's target folder for the next time.
    ///
    /// # Errors
    /// If it cannot be built.
    pub(crate) fn of_commit(commit: &SourceCommit) -> Result<Self, Error> {
        let folder = workspace::target_dir().join("bench-compare");
        let lock = || {
            fs::create_dir_all(&folder)?;
            let lock = File::create(folder.join("lock"))?;
            lock.lock()?;
            Ok(lock)
        };
        // Another process may want to build another commit there.
        let _lock = lock().map_err(Error::io(format!("lock {}", folder.display())))?;
        let source = commit.extract_into(&folder)?;
        Self::copy(&build_node(&source, &folder.join("target"))?)
    }

    fn copy(binary: &Path) -> Result<Self, Error> {
        let folder = RunDir::create("binary")?;
        let copy = folder.path().join("sluice");
        fs::copy(binary, &copy).map_err(Error::io(format!("copy {}", binary.display())))?;
        Ok(Self {
            binary: copy,
            _folder: folder,
        })
    }

    pub(crate) fn builder(&self, kafka: &TestKafka) -> TestNodeBuilder {
        TestNode::builder().binary(&self.binary).kafka(kafka)
    }
}
