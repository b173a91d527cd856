//! Logs which senders were refused on the internal port.

use std::collections::HashSet;

use parking_lot::Mutex;

use crate::handshake::Rejection;

/// The maximum number of remembered senders. It limits the memory and the log if a sender keeps
/// changing its name.
const MAX_REMEMBERED: usize = 1000;

/// The refused senders, so that each is logged only once for each reason.
#[derive(Debug, Default)]
pub(crate) struct RejectedPeers(Mutex<HashSet<(String, Rejection)>>);

impl RejectedPeers {
    /// Logs a refused sender. There is only one warning about each node.
    pub(crate) fn log(&self, sender: &str, rejection: Rejection) {
        if rejection == Rejection::OtherProtocol {
            // Port scanners and health checks do this.
            tracing::debug!(reason = %rejection, "refused a connection on the internal port");
        } else if self.is_new(sender, rejection) {
            tracing::warn!(sender, reason = %rejection, "refused a connection on the internal port");
        }
    }

    fn is_new(&self, sender: &str, rejection: Rejection) -> bool {
        let mut remembered = self.0.lock();
        remembered.len() < MAX_REMEMBERED && remembered.insert((sender.to_owned(), rejection))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_peer_is_logged_once_for_each_reason() {
        let rejected_peers = RejectedPeers::default();
        assert!(rejected_peers.is_new("a", Rejection::WrongSecret));
        assert!(!rejected_peers.is_new("a", Rejection::WrongSecret));
        assert!(rejected_peers.is_new("a", Rejection::ForeignCluster));
        assert!(rejected_peers.is_new("b", Rejection::WrongSecret));
    }

    #[test]
    fn the_number_of_remembered_peers_is_limited() {
        let rejected_peers = RejectedPeers::default();
        let new = (0..2 * MAX_REMEMBERED)
            .filter(|n| rejected_peers.is_new(&n.to_string(), Rejection::WrongSecret));
        assert_eq!(new.count(), MAX_REMEMBERED);
    }
}
