//! Recognises commands that run beside the node, for example through `kubectl exec`.
//!
//! The address of a request cannot show that: sidecar proxies and port-forwards also connect from
//! loopback. So the node writes a random token to a file that only its own user can read.

use std::io::{self, Write};
use std::path::Path;

use actix_web::http::header::HeaderMap;
use ring::digest::{SHA256, digest};
use sluice_api_types::admin::TOKEN_HEADER;
use tempfile::NamedTempFile;
use uuid::Uuid;

/// A secret of this process, with which the admin port serves all that it does on a loopback
/// address. It gives no right that enforced access rules deny.
pub struct AdminToken(String);

impl AdminToken {
    pub(crate) fn random() -> Self {
        Self(Uuid::new_v4().simple().to_string())
    }

    /// Replaces the file with one that has the token, and the mode 0600.
    ///
    /// # Errors
    /// If its folder does not exist or cannot be written.
    pub fn write_to(&self, path: &Path) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(self.0.as_bytes())?;
        file.persist(path)?;
        Ok(())
    }

    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        // The time for comparing digests tells nothing about the token.
        headers.get(TOKEN_HEADER).is_some_and(|sent| {
            digest(&SHA256, sent.as_bytes()).as_ref() == digest(&SHA256, self.0.as_bytes()).as_ref()
        })
    }
}
