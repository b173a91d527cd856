//! Renews the token of a client at an identity provider, and gives it to the Kafka clients that log
//! in with it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use sluice_types::KafkaTokenError;
use tokio::runtime;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::request::{OauthToken, request_token};
use super::settings::TokenSettings;
use crate::Error;

/// A token is renewed when this part of its time is over. The rest is for an identity provider that
/// does not respond. librdkafka logs in again when 90% of the time of a login are over.
const RENEWAL: f64 = 0.8;

/// The minimum time between two requests.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two requests while there is no new token.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The minimum time between two requests because a broker has refused a token. A new token does not
/// help if the settings of the broker are wrong.
const MIN_REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// The sources of this process. Each is kept by the clients that use it.
static SOURCES: Mutex<Vec<Weak<TokenSource>>> = Mutex::new(Vec::new());

/// A callback that sets the token of one client. Must not block.
type TokenReceiver = Box<dyn Fn(&OauthToken) + Send>;

/// The source of the tokens with which Kafka clients log in (SASL mechanism `OAUTHBEARER`). All
/// clients of the process with the same credentials share one source, so that the identity provider
/// gets few requests.
pub(crate) struct TokenSource {
    state: watch::Sender<TokenState>,
    clients: Mutex<HashMap<u64, TokenReceiver>>,
    next_client: AtomicU64,
    /// The signal to have the token renewed, because a broker has refused it.
    refusal: Notify,
    settings: TokenSettings,
}

#[derive(Default)]
struct TokenState {
    /// The last token. It may have expired.
    token: Option<OauthToken>,
    /// Why the last request has failed.
    error: Option<KafkaTokenError>,
}

impl TokenState {
    /// Returns the last token while it is valid, and then why there is no new one. Returns `None`
    /// if the first request has not ended.
    fn current(&self) -> Option<Result<&OauthToken, &KafkaTokenError>> {
        match &self.token {
            Some(token) if token.is_valid() => Some(Ok(token)),
            _ => self.error.as_ref().map(Err),
        }
    }
}

/// Gives a client each new token, until it is dropped.
pub(in crate::client) struct TokenFeed {
    source: Arc<TokenSource>,
    client: u64,
}

impl Drop for TokenFeed {
    fn drop(&mut self) {
        self.source.clients.lock().remove(&self.client);
    }
}

impl TokenSource {
    /// Returns the token source for a new client of librdkafka, and takes its settings out of those
    /// of the client. Returns `None` if the client does not log in with tokens.
    ///
    /// # Errors
    /// [`Error::Internal`].
    pub(in crate::client) fn take_from(
        client: &mut ClientConfig,
    ) -> Result<Option<Arc<Self>>, Error> {
        let settings = TokenSettings::take_from(client)
            .map_err(|invalid| Error::Internal(format!("kafka settings: {invalid}")))?;
        let source = settings.map(Self::shared).transpose();
        source.map_err(|error| Error::Internal(format!("cannot start a thread: {error}")))
    }

    fn shared(settings: TokenSettings) -> io::Result<Arc<Self>> {
        let mut sources = SOURCES.lock();
        sources.retain(|source| source.strong_count() > 0);
        let mut running = sources.iter().filter_map(Weak::upgrade);
        if let Some(source) = running.find(|source| source.settings == settings) {
            return Ok(source);
        }
        let source = Arc::new(Self::new(settings.clone()));
        // The runtime of the caller may end before its clients, or have no timers or sockets.
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let renewed = Arc::clone(&source);
        thread::Builder::new()
            .name("sluice-tokens".to_owned())
            .spawn(move || runtime.block_on(renew(renewed, || request_token(settings.clone()))))?;
        sources.push(Arc::downgrade(&source));
        Ok(source)
    }

    fn new(settings: TokenSettings) -> Self {
        Self {
            state: watch::Sender::default(),
            clients: Mutex::default(),
            next_client: AtomicU64::new(0),
            refusal: Notify::new(),
            settings,
        }
    }

    /// Calls `receiver` with each new token, and now with the last one.
    pub(in crate::client) fn feed(self: Arc<Self>, receiver: TokenReceiver) -> TokenFeed {
        let client = self.next_client.fetch_add(1, Ordering::Relaxed);
        {
            // A new token is stored before the lock is taken, so that the client cannot miss it.
            let mut clients = self.clients.lock();
            self.give_token(&receiver);
            clients.insert(client, receiver);
        }
        TokenFeed {
            source: self,
            client,
        }
    }

    /// Records that a broker has refused the token, although it is valid: the identity provider may
    /// have replaced its keys. The token is renewed, at most every 30 s.
    pub(crate) fn note_refusal(&self) {
        self.refusal.notify_one();
    }

    /// Returns why clients cannot log in now.
    fn error(&self) -> Option<KafkaTokenError> {
        let state = self.state.borrow();
        state.current()?.err().cloned()
    }

    /// Stores the result of a request, and gives a new token to all clients.
    fn end_request(&self, requested: Result<OauthToken, KafkaTokenError>) {
        match requested {
            Err(error) => self.state.send_modify(|state| state.error = Some(error)),
            Ok(token) => {
                self.state.send_replace(TokenState {
                    token: Some(token),
                    error: None,
                });
                for receiver in self.clients.lock().values() {
                    self.give_token(receiver);
                }
            }
        }
    }

    fn give_token(&self, receiver: &TokenReceiver) {
        if let Some(Ok(token)) = self.state.borrow().current() {
            receiver(token);
        }
    }
}

impl TokenFeed {
    /// Returns why the Kafka client cannot log in with a token now.
    pub(in crate::client) fn error(&self) -> Option<KafkaTokenError> {
        self.source.error()
    }
}

/// Requests tokens until nobody else has the source.
async fn renew<F>(mut source: Arc<TokenSource>, request: impl Fn() -> F)
where
    F: Future<Output = Result<OauthToken, KafkaTokenError>>,
{
    let mut failures = 0;
    loop {
        let began = Instant::now();
        let requested = request().await;
        let interval = match &requested {
            Ok(token) => {
                if failures > 0 {
                    tracing::info!("the identity provider gives tokens for kafka again");
                }
                failures = 0;
                token.lifetime.mul_f64(RENEWAL).max(MIN_INTERVAL)
            }
            Err(error) => {
                if failures == 0 {
                    tracing::warn!(
                        %error,
                        "there is no new token for kafka; a valid one is still used"
                    );
                }
                failures += 1;
                (MIN_INTERVAL * failures).min(MAX_RETRY_INTERVAL)
            }
        };
        source.end_request(requested);
        let refused = async {
            source.refusal.notified().await;
            sleep_until(began + MIN_REFUSAL_INTERVAL).await;
        };
        tokio::select! {
            () = sleep_until(began + interval) => {}
            () = refused => {}
        }
        match keep_if_used(source) {
            Some(used) => source = used,
            None => return,
        }
    }
}

/// Returns the source if somebody else has it, too.
fn keep_if_used(source: Arc<TokenSource>) -> Option<Arc<TokenSource>> {
    // Otherwise, a new client could get the source at this moment.
    let _sources = SOURCES.lock();
    Arc::try_unwrap(source).err()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize};

    use tokio::time::{advance, sleep};

    use super::super::settings::OidcSettings;
    use super::*;

    const LIFETIME: Duration = Duration::from_secs(300);

    /// An identity provider that numbers its tokens, or is away.
    #[derive(Clone, Default)]
    struct TestProvider {
        is_away: Arc<AtomicBool>,
        requests: Arc<AtomicUsize>,
    }

    impl TestProvider {
        fn issue(&self) -> Result<OauthToken, KafkaTokenError> {
            let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
            if self.is_away.load(Ordering::Relaxed) {
                return Err(KafkaTokenError::Unavailable("away".to_owned()));
            }
            Ok(OauthToken {
                value: number.to_string(),
                client_id: String::new(),
                extensions: Vec::new(),
                requested_at: Instant::now(),
                lifetime: LIFETIME,
            })
        }

        fn set_away(&self, is_away: bool) {
            self.is_away.store(is_away, Ordering::Relaxed);
        }

        fn requests(&self) -> usize {
            self.requests.load(Ordering::Relaxed)
        }

        fn start(&self) -> Arc<TokenSource> {
            let settings = TokenSettings::Oidc(OidcSettings::of_client("sluice", "hunter2").into());
            let source = Arc::new(TokenSource::new(settings));
            let renewed = Arc::clone(&source);
            let provider = self.clone();
            tokio::spawn(renew(renewed, move || std::future::ready(provider.issue())));
            source
        }
    }

    impl TokenSource {
        /// Waits for the first token, and returns the current one.
        async fn token(&self) -> Result<String, KafkaTokenError> {
            let mut state = self.state.subscribe();
            let known = state.wait_for(|it| it.current().is_some()).await.unwrap();
            let current = known.current().unwrap();
            current.map(|it| it.value.clone()).map_err(Clone::clone)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_clients_cause_one_request_and_get_each_token_in_time() {
        let provider = TestProvider::default();
        let source = provider.start();
        let received = Arc::new(Mutex::new(Vec::new()));
        let feed = |_| {
            let received = Arc::clone(&received);
            let receive = move |token: &OauthToken| received.lock().push(token.value.clone());
            Arc::clone(&source).feed(Box::new(receive))
        };
        let early: Vec<TokenFeed> = (0..250).map(feed).collect();
        assert_eq!(source.token().await, Ok("1".to_owned()));
        let late: Vec<TokenFeed> = (0..250).map(feed).collect();
        assert_eq!(*received.lock(), vec!["1"; 500]);
        assert_eq!(provider.requests(), 1);

        drop(early);
        sleep(LIFETIME).await;
        assert_eq!(received.lock()[500..], vec!["2"; 250]);
        assert_eq!(provider.requests(), 2);
        drop((late, source));
        sleep(2 * LIFETIME).await;
        assert_eq!(provider.requests(), 2, "nobody needs a token");
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_used_until_it_expires_if_it_cannot_be_renewed() {
        let provider = TestProvider::default();
        let source = provider.start();
        assert_eq!(source.token().await, Ok("1".to_owned()));
        provider.set_away(true);
        sleep(LIFETIME - Duration::from_secs(1)).await;
        assert!(provider.requests() > 2, "it is tried again");
        assert_eq!(source.token().await, Ok("1".to_owned()));
        assert_eq!(source.error(), None);
        sleep(2 * MAX_RETRY_INTERVAL).await;
        let away = KafkaTokenError::Unavailable("away".to_owned());
        assert_eq!(source.token().await, Err(away.clone()));
        assert_eq!(source.error(), Some(away));
        provider.set_away(false);
        sleep(MAX_RETRY_INTERVAL).await;
        assert_eq!(source.error(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_token_is_renewed_but_not_often() {
        let provider = TestProvider::default();
        let source = provider.start();
        assert_eq!(source.token().await, Ok("1".to_owned()));
        advance(MIN_REFUSAL_INTERVAL).await;
        for _ in 0..20 {
            source.note_refusal();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(source.token().await, Ok("2".to_owned()));
        sleep(MIN_REFUSAL_INTERVAL).await;
        assert_eq!(provider.requests(), 3, "the new token was refused, too");
    }
}
