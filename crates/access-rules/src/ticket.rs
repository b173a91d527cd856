//! Creates and opens tickets, which stand in for a credential in a URL.
//!
//! A ticket is `ticket_` and a sealed grant. No node stores it. It is encrypted because proxies log
//! URLs, and the grant has the name and claims of a user.

use crate::Grant;
use crate::sealing::{SealingKeys, random};

const PREFIX: &str = "ticket_";

/// The keys for tickets.
#[derive(Debug, Default)]
pub struct TicketKeys(SealingKeys);

impl TicketKeys {
    pub const MIN_SECRET_BYTES: usize = SealingKeys::MIN_SECRET_BYTES;

    /// Derives the keys from the secrets that all nodes of a cluster have.
    pub fn from_secrets<'a>(cluster: &str, secrets: impl Iterator<Item = &'a [u8]>) -> Self {
        Self(SealingKeys::derive("sluice ticket 1", cluster, secrets))
    }

    /// Creates a key that only this process has.
    pub fn random() -> Self {
        let secret = random::<32>();
        Self::from_secrets("", secret.iter().map(|secret| &secret[..]))
    }

    /// Returns the ticket for a grant; `None` if there is no key. Without a grant, the ticket
    /// identifies nobody.
    pub fn seal(&self, grant: Option<&Grant>) -> Option<String> {
        Some(format!("{PREFIX}{}", self.0.seal(&grant)?))
    }

    /// Returns the grant in a ticket of this cluster. It may have ended.
    pub fn open(&self, ticket: &str) -> Option<Grant> {
        self.0.open(ticket.strip_prefix(PREFIX)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Caller;

    const OLD: &str = "the old secret of the cluster";
    const NEW: &str = "the new secret of the cluster";

    fn keys(cluster: &str, secrets: &[&str]) -> TicketKeys {
        TicketKeys::from_secrets(cluster, secrets.iter().map(|secret| secret.as_bytes()))
    }

    #[test]
    fn a_ticket_opens_only_unchanged_and_with_a_secret_of_its_cluster() {
        let grant = Caller::for_tests("alice", "").grant();
        let ticket = keys("a", &[OLD]).seal(grant.as_ref()).unwrap();
        assert_eq!(keys("a", &[NEW, OLD]).open(&ticket), grant);
        for other in [keys("a", &[NEW]), keys("b", &[OLD]), TicketKeys::random()] {
            assert_eq!(other.open(&ticket), None);
        }
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            let other = if &ticket[at..=at] == "A" { "B" } else { "A" };
            changed.replace_range(at..=at, other);
            assert_eq!(keys("a", &[OLD]).open(&changed), None);
        }
        assert_eq!(keys("a", &["short"]).seal(grant.as_ref()), None);
    }
}
