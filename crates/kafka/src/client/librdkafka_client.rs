//! Creates the clients of librdkafka, and keeps them logged in.

use std::ops::Deref;
use std::sync::Arc;

use rdkafka::ClientConfig;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{Producer, ProducerContext, ThreadedProducer};
use sluice_runtime::{Admission, Capacity, Headroom};

use super::oauth::{OauthToken, TokenFeed, TokenSource, take_user_token};
use super::open_clients::{self, Registration};
use super::{ClientUser, ffi, forward_log, known_brokers};
use crate::Error;

/// A Kafka consumer or producer of librdkafka. If it logs in with tokens (SASL mechanism
/// `OAUTHBEARER`), it gets each new one at once.
pub(crate) struct LibrdkafkaClient<T> {
    // Dropped before `client`. Otherwise, the thread that sets the tokens could be the last to have the
    // client, and would have to close it.
    tokens: Option<TokenFeed>,
    _registration: Registration,
    client: Arc<T>,
    pub(crate) user: ClientUser,
}

impl<T> Deref for LibrdkafkaClient<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.client
    }
}

impl<T> LibrdkafkaClient<T> {
    /// Creates a Kafka consumer or producer. Its context gets the [`RefusedLogins`], and must tell
    /// them all errors. It never makes a broker create a topic, whatever `config` says.
    ///
    /// # Errors
    /// [`Error::Internal`] if librdkafka refuses a property.
    pub(crate) fn create<C>(
        config: &ClientConfig,
        context: impl FnOnce(RefusedLogins) -> C,
    ) -> Result<Self, Error>
    where
        C: ClientContext + 'static,
        T: FromClientConfigAndContext<C> + RdkafkaClient<C>,
    {
        Self::create_with(config, context, |_| {})
    }

    /// Creates a Kafka client like [`create`](Self::create), but calls `prepare` before the client
    /// is shared.
    pub(crate) fn create_with<C>(
        config: &ClientConfig,
        context: impl FnOnce(RefusedLogins) -> C,
        prepare: impl FnOnce(&mut T),
    ) -> Result<Self, Error>
    where
        C: ClientContext + 'static,
        T: FromClientConfigAndContext<C> + RdkafkaClient<C>,
    {
        let configured_servers = config
            .get("bootstrap.servers")
            .unwrap_or_default()
            .to_owned();
        let mut config = config.clone();
        // A producer goes on asking for the metadata of every topic to which it has written. By
        // default, that brings a deleted topic back, with the broker's default settings.
        config.set("allow.auto.create.topics", "false");
        if let Some(servers) = config.get("bootstrap.servers").map(known_brokers::extend) {
            config.set("bootstrap.servers", servers);
        }
        let user = ClientUser::of(&config);
        let user_token = take_user_token(&mut config);
        let source = match user_token {
            Some(_) => None,
            None => TokenSource::take_from(&mut config)?,
        };
        let context = context(RefusedLogins(source.clone()));
        let mut client: T = config
            .create_with_context(context)
            .map_err(|error| Error::Internal(format!("kafka settings: {error}")))?;
        prepare(&mut client);
        if let Some(token) = &user_token {
            set_token(client.base(), token);
        }
        let client = Arc::new(client);
        let tokens = source.map(|source| {
            let receiver = Arc::downgrade(&client);
            source.feed(Box::new(move |token: &OauthToken| {
                if let Some(client) = receiver.upgrade() {
                    set_token(client.base(), token);
                }
            }))
        });
        let listening = Arc::clone(&client);
        let listener = move |brokers: &[i32]| ffi::refresh_if_outdated(listening.base(), brokers);
        Ok(Self {
            tokens,
            _registration: open_clients::register(configured_servers, Box::new(listener)),
            client,
            user,
        })
    }

    /// Returns the Kafka client for librdkafka queues and other objects that keep it.
    pub(crate) fn shared(&self) -> Arc<T> {
        Arc::clone(&self.client)
    }

    /// Checks whether the client has a token, if it needs one. Directly after its creation, it may
    /// still wait for the token.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::KafkaUnavailable`]: the reason of the identity provider.
    pub(crate) fn check_token(&self) -> Result<(), Error> {
        let error = self.tokens.as_ref().and_then(TokenFeed::error);
        error.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Reserves capacity for a Kafka client that belongs to no session.
pub(crate) fn admit_client(headroom: Headroom) -> Result<Admission, Error> {
    let admitted = Capacity::of_process().admit(headroom);
    admitted.map_err(Error::LimitReached)
}

pub(super) fn set_token<C: ClientContext>(client: &Client<C>, token: &OauthToken) {
    if let Err(reason) = ffi::set_oauth_token(client, token) {
        tracing::warn!(reason, "a kafka client does not accept its token");
    }
}

/// Access to the librdkafka client inside a Kafka consumer or producer. rdkafka has separate traits
/// for them.
pub(crate) trait RdkafkaClient<C: ClientContext>: Send + Sync + 'static {
    fn base(&self) -> &Client<C>;
}

impl<C: ConsumerContext + 'static> RdkafkaClient<C> for BaseConsumer<C> {
    fn base(&self) -> &Client<C> {
        self.client()
    }
}

impl<C: ProducerContext + 'static> RdkafkaClient<C> for ThreadedProducer<C> {
    fn base(&self) -> &Client<C> {
        self.client()
    }
}

/// A handle that requests a new token for a Kafka client when a broker refuses the current token.
#[derive(Default)]
pub(crate) struct RefusedLogins(Option<Arc<TokenSource>>);

impl RefusedLogins {
    /// Checks whether an error of the Kafka client means that a broker has refused its token.
    pub(crate) fn note(&self, error: &KafkaError) {
        let is_refusal = matches!(
            error.rdkafka_error_code(),
            Some(Code::Authentication | Code::SaslAuthenticationFailed)
        );
        if let Some(source) = &self.0
            && is_refusal
        {
            source.note_refusal();
        }
    }
}

/// The context of a client that needs no events. It forwards librdkafka's log lines and errors to
/// Sluice's log.
pub(crate) struct LoggingContext(pub(crate) RefusedLogins);

impl ClientContext for LoggingContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        forward_log(level as i32, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.note(&error);
        tracing::debug!(%error, reason, "kafka error");
    }
}

impl ConsumerContext for LoggingContext {}

impl ffi::ResponseObserver for LoggingContext {}
