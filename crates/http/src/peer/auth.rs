//! Authenticates requests between nodes by their headers.
//!
//! The secret of the cluster is never sent. The sender shows that it has the secret: it computes an
//! HMAC over the cluster, its own name and the receiver. A proof is valid only for this receiver,
//! but without TLS anyone who can read the traffic can use it again.

use std::sync::Arc;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use sluice_cluster::NodeIdentity;
use sluice_config::{ClusterSettings, Secret};
use sluice_types::{NodeId, NodeName};

use super::resolver::REPORTED_IP;

const CLUSTER: HeaderName = HeaderName::from_static("sluice-cluster");
const SENDER: HeaderName = HeaderName::from_static("sluice-sender");
const RECEIVER: HeaderName = HeaderName::from_static("sluice-receiver");
const PROOF: HeaderName = HeaderName::from_static("sluice-proof");

/// The reason why a request on the internal port is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum PeerRejection {
    /// The sender belongs to another cluster.
    #[error("it comes from another cluster")]
    ForeignCluster,
    /// The sender has another secret.
    #[error("its secret is wrong")]
    WrongSecret,
    /// The request is for another node, or for another incarnation of this one.
    #[error("it is for another node")]
    OtherReceiver,
}

/// The cluster, the name and the secrets with which this node authenticates to other nodes.
/// Clones are cheap.
#[derive(Clone, Debug)]
pub struct PeerCredentials(Arc<CredentialsInner>);

#[derive(Debug)]
struct CredentialsInner {
    cluster: String,
    sender: NodeName,
    /// Made from the secrets.
    keys: Vec<hmac::Key>,
    /// The value of [`REPORTED_IP`].
    reported_ip: Option<String>,
}

impl PeerCredentials {
    /// Creates the credentials of the node `sender`. It uses the first secret and accepts all of
    /// them, so that a secret can be replaced without an interruption.
    pub fn new(cluster: String, sender: NodeName, secrets: Vec<Secret>) -> Self {
        Self::create(cluster, sender, &secrets, None)
    }

    /// Creates the credentials of a node as [`new`](Self::new) does. Its requests also report
    /// `cluster.advertise_ip`.
    pub fn of(cluster: &ClusterSettings) -> Self {
        let name = cluster.node_name.clone();
        let host = cluster
            .advertise
            .as_ref()
            .map_or(name.as_str(), |it| &it.host);
        let reported_ip = cluster.advertise_ip.map(|ip| format!("{host}={ip}"));
        Self::create(cluster.id.clone(), name, &cluster.secret, reported_ip)
    }

    fn create(
        cluster: String,
        sender: NodeName,
        secrets: &[Secret],
        reported_ip: Option<String>,
    ) -> Self {
        let key = |secret: &Secret| hmac::Key::new(hmac::HMAC_SHA256, secret.reveal().as_bytes());
        Self(Arc::new(CredentialsInner {
            cluster,
            sender,
            keys: secrets.iter().map(key).collect(),
            reported_ip,
        }))
    }

    /// Returns the headers of a request to `receiver`: an address, a node, or an incarnation of a
    /// node.
    pub fn headers(&self, receiver: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let cluster = &*self.0.cluster;
        let sender = self.0.sender.as_str();
        insert_header(&mut headers, CLUSTER, cluster);
        insert_header(&mut headers, SENDER, sender);
        insert_header(&mut headers, RECEIVER, receiver);
        if let Some(report) = &self.0.reported_ip {
            insert_header(&mut headers, REPORTED_IP, report);
        }
        if let Some(key) = self.0.keys.first() {
            let proven = proven_text([cluster, sender, receiver].map(str::as_bytes));
            let proof = STANDARD.encode(hmac::sign(key, &proven));
            insert_header(&mut headers, PROOF, &proof);
        }
        headers
    }

    /// Checks that a request comes from a node of this cluster. Whether it is for this node is not
    /// checked.
    ///
    /// # Errors
    /// If the sender belongs to another cluster, or its secret is wrong.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), PeerRejection> {
        let header = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let cluster = header(CLUSTER);
        if cluster != self.0.cluster.as_bytes() {
            return Err(PeerRejection::ForeignCluster);
        }
        let proof = header(PROOF);
        let is_accepted = match &self.0.keys[..] {
            [] => proof.is_empty(),
            keys => {
                let proof = STANDARD.decode(proof).unwrap_or_default();
                let proven = proven_text([cluster, header(SENDER), header(RECEIVER)]);
                let mut keys = keys.iter();
                keys.any(|key| hmac::verify(key, &proven, &proof).is_ok())
            }
        };
        is_accepted.then_some(()).ok_or(PeerRejection::WrongSecret)
    }

    /// Returns the sender of a request, for the log; `unknown` if it is not a valid name of a node.
    /// Everybody who reaches the port can send this header, and refused senders are remembered, so
    /// a long text would take memory.
    pub fn sender(headers: &HeaderMap) -> &str {
        let sender = headers.get(SENDER).and_then(|sender| sender.to_str().ok());
        let sender = sender.filter(|name| name.parse::<NodeName>().is_ok());
        sender.unwrap_or("unknown")
    }
}

/// The authentication of forwarded requests, including their receiver. Clones are cheap.
#[derive(Clone, Debug)]
pub struct PeerAuth {
    credentials: PeerCredentials,
    identity: NodeIdentity,
}

impl PeerAuth {
    /// Creates the authentication of forwarded requests for the node with this identity.
    pub fn new(credentials: PeerCredentials, identity: NodeIdentity) -> Self {
        Self {
            credentials,
            identity,
        }
    }

    /// Returns the headers of a request to `receiver`.
    pub(crate) fn headers_for(&self, receiver: &NodeId) -> HeaderMap {
        self.credentials.headers(&receiver_value(receiver))
    }

    /// Checks that a request comes from a node of this cluster, and is for this node's current
    /// incarnation.
    ///
    /// # Errors
    /// If the sender is not a node of this cluster, or the request is for another receiver.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), PeerRejection> {
        self.credentials.check(headers)?;
        let own = self.identity.node();
        let receiver = headers.get(RECEIVER).map_or(&[][..], HeaderValue::as_bytes);
        let is_ours = receiver == receiver_value(&own).as_bytes();
        is_ours.then_some(()).ok_or(PeerRejection::OtherReceiver)
    }

    /// Checks that a request comes from a node of this cluster. The receiver is not checked.
    pub(crate) fn check_sender(&self, headers: &HeaderMap) -> Result<(), PeerRejection> {
        self.credentials.check(headers)
    }
}

fn insert_header(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    if let Ok(value) = HeaderValue::from_str(text) {
        headers.insert(name, value);
    }
}

fn receiver_value(node: &NodeId) -> String {
    format!("{}/{}", node.name, node.incarnation.get())
}

/// Returns the text for which the HMAC is computed. Headers have no line breaks, so two different
/// requests never have the same text.
fn proven_text(headers: [&[u8]; 3]) -> Vec<u8> {
    headers.join(&b'\n')
}

#[cfg(test)]
mod tests {
    use sluice_types::Incarnation;

    use super::*;

    fn node(name: &str) -> NodeId {
        NodeId {
            name: name.parse().unwrap(),
            incarnation: Incarnation::random(),
        }
    }

    fn peer_auth(cluster: &str, node: &NodeId, secrets: &[&str]) -> PeerAuth {
        let secrets = secrets.iter().map(|secret| Secret::new(*secret)).collect();
        let credentials = PeerCredentials::new(cluster.to_owned(), node.name.clone(), secrets);
        PeerAuth::new(credentials, NodeIdentity::standalone(node.clone()))
    }

    #[test]
    fn a_node_of_the_cluster_is_let_in() {
        let a = node("a");
        let b = node("b");
        let receiver = peer_auth("sluice", &b, &["key"]);
        let headers = peer_auth("sluice", &a, &["key"]).headers_for(&b);
        assert_eq!(receiver.check(&headers), Ok(()));
        assert_eq!(PeerCredentials::sender(&headers), "a");
        let open = peer_auth("sluice", &a, &[]).headers_for(&b);
        assert_eq!(peer_auth("sluice", &b, &[]).check(&open), Ok(()));
        assert_eq!(receiver.check(&open), Err(PeerRejection::WrongSecret));
    }

    #[test]
    fn a_node_of_another_cluster_is_rejected() {
        let a = node("a");
        let b = node("b");
        let receiver = peer_auth("sluice", &b, &["key"]);
        for (cluster, secrets, refused) in [
            ("other", &["key"][..], PeerRejection::ForeignCluster),
            ("sluice", &["kex"][..], PeerRejection::WrongSecret),
            ("sluice", &["ke"][..], PeerRejection::WrongSecret),
            ("sluice", &[][..], PeerRejection::WrongSecret),
        ] {
            let headers = peer_auth(cluster, &a, secrets).headers_for(&b);
            assert_eq!(receiver.check(&headers), Err(refused));
        }
        assert_eq!(
            receiver.check(&HeaderMap::new()),
            Err(PeerRejection::ForeignCluster)
        );
    }

    #[test]
    fn a_sender_without_a_valid_name_is_unknown() {
        let too_long = "a".repeat(254);
        for (sent, known) in [
            ("sluice-0", "sluice-0"),
            ("two words", "unknown"),
            (too_long.as_str(), "unknown"),
        ] {
            let mut headers = HeaderMap::new();
            insert_header(&mut headers, SENDER, sent);
            assert_eq!(PeerCredentials::sender(&headers), known);
        }
        assert_eq!(PeerCredentials::sender(&HeaderMap::new()), "unknown");
    }

    #[test]
    fn the_secret_is_not_sent_and_its_proof_is_valid_for_one_receiver() {
        let a = node("a");
        let b = node("b");
        let c = node("c");
        let sender = peer_auth("sluice", &a, &["key"]);
        let mut headers = sender.headers_for(&b);
        let encodings = [
            "key".to_owned(),
            "6b6579".to_owned(),
            STANDARD.encode("key"),
        ];
        for value in headers.iter().filter_map(|(_, value)| value.to_str().ok()) {
            assert!(encodings.iter().all(|secret| !value.contains(secret)));
        }
        // Whoever has seen the request sends it to another node.
        let other = peer_auth("sluice", &c, &["key"]);
        assert_eq!(other.check(&headers), Err(PeerRejection::OtherReceiver));
        insert_header(&mut headers, RECEIVER, &receiver_value(&c));
        assert_eq!(other.check(&headers), Err(PeerRejection::WrongSecret));
    }

    #[test]
    fn a_request_to_an_earlier_run_of_a_node_is_refused() {
        let a = node("a");
        let earlier = node("b");
        let later = node("b");
        let headers = peer_auth("sluice", &a, &["key"]).headers_for(&earlier);
        let receiver = peer_auth("sluice", &later, &["key"]);
        assert_eq!(receiver.check(&headers), Err(PeerRejection::OtherReceiver));
    }

    #[test]
    fn two_secrets_are_valid_while_one_replaces_the_other() {
        let a = node("a");
        let b = node("b");
        let receiver = peer_auth("sluice", &b, &["new", "old"]);
        for secret in ["new", "old"] {
            let headers = peer_auth("sluice", &a, &[secret]).headers_for(&b);
            assert_eq!(receiver.check(&headers), Ok(()));
        }
    }
}
