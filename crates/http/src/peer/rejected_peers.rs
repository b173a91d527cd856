//! Logs which senders were refused on the internal port.

use std::collections::HashSet;

use parking_lot::Mutex;

use super::PeerRejection;

/// The maximum number of remembered senders. It limits the memory and the log if a sender keeps
/// changing its name.
const MAX_REMEMBERED: usize = 1000;

/// The refused senders, so that each is logged only once for each reason.
#[derive(Debug, Default)]
pub struct RejectedPeers(Mutex<HashSet<(String, PeerRejection)>>);

impl RejectedPeers {
    /// Logs a refused sender, unless it was logged before.
    pub(crate) fn log_once(&self, sender: &str, rejection: PeerRejection) {
        if self.is_new(sender, rejection) {
            tracing::warn!(sender, reason = %rejection, "refused a request on the internal port");
        }
    }

    fn is_new(&self, sender: &str, rejection: PeerRejection) -> bool {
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
        assert!(rejected_peers.is_new("a", PeerRejection::WrongSecret));
        assert!(!rejected_peers.is_new("a", PeerRejection::WrongSecret));
        assert!(rejected_peers.is_new("a", PeerRejection::ForeignCluster));
        assert!(rejected_peers.is_new("b", PeerRejection::WrongSecret));
    }

    #[test]
    fn the_number_of_remembered_peers_is_limited() {
        let rejected_peers = RejectedPeers::default();
        let new = (0..2 * MAX_REMEMBERED)
            .filter(|n| rejected_peers.is_new(&n.to_string(), PeerRejection::WrongSecret));
        assert_eq!(new.count(), MAX_REMEMBERED);
    }
}
