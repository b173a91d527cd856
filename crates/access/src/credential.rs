//! Defines what a request can show to authenticate its sender.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use sluice_access_rules::{InvalidMeshHeader, InvalidToken};
use sluice_types::Timestamp;

/// Access to the credentials of a request. They are read only if the rules need them.
pub trait RequestCredentials {
    /// Returns the API key or token, or an error if it is malformed or there are several.
    fn secret(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential>;
    /// Does the same, but reads only the header `Authorization`.
    fn authorization(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential>;
    fn ticket(&self) -> Option<&str>;
    /// Returns the verified certificate of the client in DER, and when it expires.
    fn certificate(&self) -> Option<(&[u8], Option<Timestamp>)>;
    /// Returns the values of a header, such as the one in which a service mesh names the client.
    fn header(&self, name: &'static str) -> Vec<&[u8]>;
    /// Returns the other end of the connection.
    fn peer_address(&self) -> Option<SocketAddr>;

    /// Returns what is needed beside the secret to check a Kafka login.
    fn login_source(&self) -> LoginSource;
}

/// Where a Kafka password or token comes from.
#[derive(Debug, Default)]
pub struct LoginSource {
    /// The user of HTTP Basic. Without one, the secret is a token.
    pub basic_user: Option<String>,
    /// Whether nobody can have read the secret on its way from the client.
    pub is_encrypted: bool,
    /// The address of the client, by which failed logins are limited.
    pub address: Option<IpAddr>,
}

/// The reason why the credential of a request is not valid. It is for the log: the sender sees
/// only its [`advice`](Self::advice).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCredential {
    /// The credential is not text.
    #[error("the credential is not text")]
    NotText,
    /// The header has a scheme that Sluice does not support.
    #[error("the header authorization has neither the scheme Bearer nor Basic")]
    UnknownScheme,
    /// The value of Basic cannot be decoded.
    #[error("the header authorization does not have user:password in base64")]
    MalformedBasic,
    #[error("the user or the password is not UTF-8")]
    BasicEncoding,
    /// The request has several different credentials.
    #[error("the request has several different credentials")]
    Contradictory,
    #[error("the ticket is damaged, or was made with another cluster.secret")]
    Ticket,
    #[error("the credential has expired, or the access file no longer accepts it")]
    Ended,
    #[error("the signature matches no secret of a principal that may write to the topic")]
    Signature,
    #[error("the signature is valid, but its time is more than 5 minutes from this node's clock")]
    SignatureTime,
    #[error("kafka refuses the password or token")]
    KafkaRefusal,
    /// Kafka responds in the same way to a wrong password, and to a user without one for the mechanism.
    #[error("kafka refuses the password for {mechanism}")]
    KafkaPasswordRefusal { mechanism: String },
    #[error("the name cannot be that of a kafka user")]
    KafkaUser,
    #[error("the password is empty or has a null character")]
    KafkaPassword,
    #[error("the password begins with white space")]
    KafkaPasswordStart,
    #[error("the secret is neither an API key nor a JWT with exp and access.kafka_token_claim")]
    KafkaToken,
    #[error("this node's sasl.mechanisms takes no password")]
    KafkaMechanism,
    /// The credential is neither a known API key nor a valid token.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The identity header of a service mesh is malformed, or comes from an untrusted address.
    #[error(transparent)]
    MeshHeader(#[from] InvalidMeshHeader),
}

impl InvalidCredential {
    /// Returns what the sender can correct, if that says nothing about which users or secrets exist.
    pub fn advice(&self) -> Option<String> {
        let advice = match self {
            Self::KafkaPasswordRefusal { mechanism } => {
                return Some(format!(
                    "Kafka refuses this user and password: one is wrong, or the user has no password \
                     for {mechanism}, the mechanism with which this node logs in."
                ));
            }
            Self::BasicEncoding => "The user and the password of Basic must be encoded as UTF-8.",
            Self::KafkaUser => {
                "The name of a Kafka user cannot begin or end with white space, begin with $, have a \
                 control character, or be empty or very long."
            }
            Self::KafkaPassword => "A Kafka password cannot be empty, or have a null character.",
            Self::KafkaPasswordStart => {
                "Sluice cannot send Kafka a password that begins with white space: remove it, or \
                 change the password."
            }
            Self::KafkaMechanism => {
                "This node logs in to Kafka with a mechanism that takes no password: send a token."
            }
            _ => return None,
        };
        Some(advice.to_owned())
    }
}
