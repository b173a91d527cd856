//! Reads and stores the secrets of the principals that sign their webhooks.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;
use sluice_access_rules::{Rules, SignatureScheme, Signing};

use super::{InvalidSecret, Secret};
use crate::kafka_users::read_file;

/// The shortest secret. Users choose the one for GitHub themselves, and one signed request is
/// enough to search for it offline.
const MIN_SECRET_BYTES: usize = 16;

/// Each secret costs one pass over a body.
const MAX_SECRETS: usize = 4;

/// The secrets as they were last read. `rules_file.rs` has them read again regularly, so
/// requests never wait for a file.
#[derive(Default)]
pub(crate) struct SecretFiles(RwLock<HashMap<Signing, KnownSecrets>>);

#[derive(Clone, Default)]
struct KnownSecrets {
    /// The last ones that could be read.
    secrets: Arc<[Secret]>,
    /// Why the file cannot be used now.
    error: Option<String>,
}

impl SecretFiles {
    /// Reads the files that the rules name, and forgets all others. This blocks.
    pub(crate) fn read(&self, rules: &Rules) {
        let read = rules.signers().iter().map(|(identity, signing)| {
            let mut known = self.0.read().get(signing).cloned().unwrap_or_default();
            let error = read_secrets(signing)
                .map(|secrets| known.secrets = secrets)
                .err();
            if error.is_some() && error != known.error {
                tracing::error!(
                    principal = %identity.principal().name,
                    error,
                    keeps_last = !known.secrets.is_empty(),
                    "the secret for the signatures of a principal cannot be read"
                );
            }
            (signing.clone(), KnownSecrets { error, ..known })
        });
        let read = read.collect();
        *self.0.write() = read;
    }

    pub(super) fn secrets(&self, signing: &Signing) -> Arc<[Secret]> {
        let known = self.0.read();
        let secrets = known.get(signing).map(|known| Arc::clone(&known.secrets));
        secrets.unwrap_or_default()
    }
}

/// Reads the file of a principal, which has one secret on each line. This blocks.
///
/// # Errors
/// Why the file cannot be used. The text names the file, and shows nothing of it.
pub fn read_secrets(signing: &Signing) -> Result<Arc<[Secret]>, String> {
    let text = read_file(&signing.secret_file)?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let secrets = lines.enumerate().map(|(index, line)| match signing.scheme {
        _ if index == MAX_SECRETS => Err(format!("a file has at most {MAX_SECRETS} secrets")),
        SignatureScheme::Standard => line.parse().map_err(|it: InvalidSecret| it.to_string()),
        _ if line.len() < MIN_SECRET_BYTES => Err(format!(
            "a secret has at least {MIN_SECRET_BYTES} characters"
        )),
        // Stripe's secrets also begin with `whsec_`, but are not decoded.
        _ => Ok(Secret::new(line.as_bytes())),
    });
    let secrets: Result<_, String> = secrets.collect();
    secrets.map_err(|rule| format!("{} cannot be used: {rule}", signing.secret_file.display()))
}
