//! Creates an access file for nodes under test, with an API key for each principal.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use sluice_access_rules::{ApiKey, KeyHash};

use crate::run_dir::RunDir;
use crate::{ApiClient, Error};

/// An access file with an API key for each principal of a test. Pass its path to nodes with
/// [`TestNodeBuilder::access`] or [`TestClusterBuilder::access`]. It is removed when this value is
/// dropped.
///
/// ```no_run
/// # async fn example(kafka: &sluice_tests::TestKafka) -> Result<(), sluice_tests::Error> {
/// use sluice_tests::{AccessFile, TestNode};
///
/// let access = AccessFile::create(
///     &["billing"],
///     r#"
///     [role.billing]
///     read = ["orders"]
///     groups = ["billing-*"]
///     "#,
/// )?;
/// let node = TestNode::builder().kafka(kafka).access(&access).start().await;
/// let billing = access.client("billing", &node.client());
/// # Ok(())
/// # }
/// ```
///
/// [`TestNodeBuilder::access`]: crate::TestNodeBuilder::access
/// [`TestClusterBuilder::access`]: crate::TestClusterBuilder::access
#[derive(Debug)]
pub struct AccessFile {
    keys: BTreeMap<String, ApiKey>,
    run: RunDir,
}

impl AccessFile {
    /// Creates an access file for nodes under test. Each of these principals gets an API key, and
    /// the role of the same name. `rules` is the rest of the file, with the roles.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(principals: &[&str], rules: &str) -> Result<Self, Error> {
        let key = |name: &&str| {
            let key = ApiKey::generate().expect("the system has random numbers");
            ((*name).to_owned(), key)
        };
        let file = Self {
            keys: principals.iter().map(key).collect(),
            run: RunDir::create("access")?,
        };
        file.replace_rules(rules)?;
        Ok(file)
    }

    /// Replaces the rules in the access file. The principals keep their keys. Nodes notice this
    /// within some seconds.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn replace_rules(&self, rules: &str) -> Result<(), Error> {
        // The file is never incomplete, because a node may read it at any time.
        let new = self.run.path().join("new.toml");
        let written =
            fs::write(&new, self.text(rules)).and_then(|()| fs::rename(&new, self.path()));
        written.map_err(Error::io("write an access file"))
    }

    /// Returns the text of an access file with these principals and other rules.
    pub fn text(&self, rules: &str) -> String {
        let principals = self.keys.iter().map(|(name, key)| {
            let hash = KeyHash::of(key.reveal());
            format!("[principal.{name}]\nkeys = [\"{hash}\"]\nroles = [\"{name}\"]\n")
        });
        // Keys without a section must come first.
        format!("{rules}\n{}", principals.collect::<String>())
    }

    /// Returns the path from which nodes read the access file.
    pub fn path(&self) -> PathBuf {
        self.run.path().join("access.toml")
    }

    /// Returns the API key of a principal.
    ///
    /// # Panics
    /// If the file was created without this principal.
    #[track_caller]
    pub fn key(&self, principal: &str) -> &str {
        match self.keys.get(principal) {
            Some(key) => key.reveal(),
            None => panic!("the access file has no principal {principal}"),
        }
    }

    /// Returns a client that sends the API key of a principal to the same address as `client`.
    ///
    /// # Panics
    /// If the file was created without this principal.
    #[track_caller]
    pub fn client(&self, principal: &str, client: &ApiClient) -> ApiClient {
        client.clone().with_key(self.key(principal))
    }
}
