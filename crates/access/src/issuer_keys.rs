//! Fetches the keys of an issuer of tokens in the background, and renews them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use reqwest::Client;
use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use serde::Deserialize;
use sluice_access_rules::{InvalidKeySet, InvalidUrl, Issuer, KeySet, SecureUrl};
use sluice_runtime::{Backoff, Trust, http_client_builder, root_cause};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

/// The time after which keys are fetched again. A key that the issuer has withdrawn is accepted for
/// so long.
const RENEW_INTERVAL: Duration = Duration::from_secs(600);

/// How long keys are kept while the issuer cannot be reached.
const MAX_KEY_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// The minimum time between two fetches because of tokens with an unknown key. Anybody can send
/// such tokens.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_secs(30);

/// The longest pause after a failed fetch.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long a fetch may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request waits for keys.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The public keys of one token issuer. A task renews them as long as a clone exists.
#[derive(Clone)]
pub(crate) struct IssuerKeys {
    issuer: Arc<Issuer>,
    state: watch::Receiver<KeyState>,
    fetch_request: Arc<Notify>,
}

struct KeyState {
    keys: Option<Arc<KeySet>>,
    fetched_at: Instant,
    is_fetching: bool,
    /// The number of attempts to fetch the keys that have ended.
    attempts: u64,
    /// The number of attempts that have failed since the last successful one.
    failures: u32,
    /// From when on a token with an unknown key has the keys fetched again.
    next_request: Instant,
}

impl IssuerKeys {
    pub(crate) fn start(issuer: &Issuer) -> Self {
        let settings = issuer.clone();
        Self::start_with(issuer, move || fetch_keys(settings.clone()))
    }

    fn start_with<F>(issuer: &Issuer, fetch: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<KeySet, FetchError>> + Send,
    {
        let now = Instant::now();
        let (sender, state) = watch::channel(KeyState {
            keys: None,
            fetched_at: now,
            is_fetching: true,
            attempts: 0,
            failures: 0,
            next_request: now,
        });
        let keys = Self {
            issuer: Arc::new(issuer.clone()),
            state,
            fetch_request: Arc::default(),
        };
        let issuer = Arc::clone(&keys.issuer);
        let request = Arc::clone(&keys.fetch_request);
        tokio::spawn(async move { renew(&issuer, &sender, &request, fetch).await });
        keys
    }

    /// Returns the token issuer to which the keys belong.
    pub(crate) fn issuer(&self) -> &Issuer {
        &self.issuer
    }

    /// Returns whether the last attempt to fetch the keys has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.state.borrow().failures > 0
    }

    /// Returns the public keys of the token issuer. Directly after the start, waits for the first
    /// attempt to fetch them. Later, `None` is returned at once while the issuer cannot be reached.
    ///
    /// Keep only a `Weak` of the keys: when the issuer has others, these must be dropped, so that
    /// the tokens that were checked with them are checked again.
    pub(crate) async fn get(&self) -> Option<Arc<KeySet>> {
        let mut state = self.state.clone();
        let known = state.wait_for(|state| state.keys.is_some() || state.attempts > 0);
        timeout(MAX_WAIT, known).await.ok()?.ok()?.keys.clone()
    }

    /// Returns the newest keys, because a token names one that is not known. They are fetched again
    /// if this has not happened for 30 s. Returns `None` if the issuer cannot be reached.
    pub(crate) async fn newest(&self) -> Option<Arc<KeySet>> {
        let (attempts, is_fetching, can_request) = {
            let state = self.state.borrow();
            let can_request = Instant::now() >= state.next_request;
            (state.attempts, state.is_fetching, can_request)
        };
        if !is_fetching && can_request {
            self.fetch_request.notify_one();
        }
        if is_fetching || can_request {
            let mut state = self.state.clone();
            let fetched = state.wait_for(|state| state.attempts > attempts);
            timeout(MAX_WAIT, fetched).await.ok()?.ok()?;
        }
        let state = self.state.borrow();
        state.keys.clone().filter(|_| state.failures == 0)
    }
}

impl KeyState {
    fn end_attempt(&mut self, fetched: Result<KeySet, FetchError>) {
        self.is_fetching = false;
        self.attempts += 1;
        match fetched {
            Ok(keys) => {
                // Tokens that were checked with the same keys do not have to be checked again.
                if self.keys.as_deref() != Some(&keys) {
                    self.keys = Some(Arc::new(keys));
                }
                self.fetched_at = Instant::now();
                self.failures = 0;
            }
            Err(_) => {
                self.failures = self.failures.saturating_add(1);
                if self.fetched_at.elapsed() >= MAX_KEY_AGE {
                    self.keys = None;
                }
            }
        }
    }

    /// Returns how long to wait before the keys are fetched again.
    fn pause(&self) -> Duration {
        match self.failures {
            0 => RENEW_INTERVAL,
            failures => Backoff::new(Duration::from_secs(1), MAX_RETRY_DELAY).delay(failures),
        }
    }
}

/// Fetches the keys again and again, until nobody needs them any more.
async fn renew<F>(
    issuer: &Issuer,
    state: &watch::Sender<KeyState>,
    request: &Notify,
    fetch: impl Fn() -> F,
) where
    F: Future<Output = Result<KeySet, FetchError>>,
{
    loop {
        let fetched = tokio::select! {
            fetched = timeout(FETCH_TIMEOUT, fetch()) => fetched.unwrap_or(Err(FetchError::Timeout)),
            () = state.closed() => return,
        };
        log(issuer, &state.borrow(), &fetched);
        state.send_modify(|state| state.end_attempt(fetched));
        let next = Instant::now() + state.borrow().pause();
        loop {
            tokio::select! {
                () = sleep_until(next) => break,
                () = request.notified() => {
                    let now = Instant::now();
                    // Several tokens can have asked at the same time.
                    if now >= state.borrow().next_request {
                        state.send_modify(|state| state.next_request = now + MIN_REQUEST_INTERVAL);
                        break;
                    }
                }
                () = state.closed() => return,
            }
        }
        state.send_modify(|state| state.is_fetching = true);
    }
}

/// Logs the first fetch, and when the issuer goes away or comes back.
fn log(issuer: &Issuer, before: &KeyState, fetched: &Result<KeySet, FetchError>) {
    let url = &issuer.url;
    let issuer = &issuer.name;
    match fetched {
        Ok(_) if before.keys.is_none() || before.failures > 0 => {
            tracing::info!(%issuer, %url, "fetched the signing keys of the issuer");
        }
        Err(error) if before.failures == 0 => {
            tracing::warn!(
                %issuer,
                %error,
                "the keys of the issuer cannot be fetched; known keys stay valid for a day"
            );
        }
        _ => {}
    }
}

/// The path of the OpenID Connect discovery document, below the URL of an issuer.
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The largest response that is read. Documents of issuers have a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The reason why the keys of a token issuer could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("{} cannot be read: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the HTTP client cannot be created: {0}")]
    Client(String),
    #[error("{url}: {cause}")]
    Request { url: String, cause: String },
    #[error("{0} does not respond with a JSON document that has issuer and jwks_uri")]
    NoDiscovery(String),
    #[error(
        "the issuer calls itself {0}: write exactly this as its url in the access file, or set keys_url"
    )]
    OtherName(String),
    #[error("the jwks_uri of the issuer must be {0}: set keys_url in the access file")]
    KeysUrl(#[from] InvalidUrl),
    #[error("the jwks_uri or keys_url of the issuer has no usable keys: {0}")]
    Keys(#[from] InvalidKeySet),
    #[error("the issuer does not respond in time")]
    Timeout,
}

/// How an issuer describes itself. It has many more members.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// Fetches the keys of an issuer. The files in its settings are read each time, because they are
/// renewed, too.
pub(crate) async fn fetch_keys(issuer: Issuer) -> Result<KeySet, FetchError> {
    let source = KeySource::new(&issuer).await?;
    if let Some(url) = &issuer.keys_url {
        return Ok(KeySet::parse(&source.get(url).await?)?);
    }
    let base = issuer.url.trim_end_matches('/');
    let url = format!("{base}{DISCOVERY_PATH}");
    let document = source.get(&url).await?;
    let discovery = serde_json::from_slice(&document);
    let discovery: Discovery = discovery.map_err(|_| FetchError::NoDiscovery(url))?;
    // Otherwise, the keys of another issuer would be used.
    if discovery.issuer != issuer.url.as_str() {
        return Err(FetchError::OtherName(discovery.issuer));
    }
    let keys_url: SecureUrl = discovery.jwks_uri.parse()?;
    Ok(KeySet::parse(&source.get(keys_url.as_str()).await?)?)
}

/// A client of an issuer.
struct KeySource {
    http: Client,
    token: Option<String>,
}

impl KeySource {
    async fn new(issuer: &Issuer) -> Result<Self, FetchError> {
        let settings = issuer.clone();
        // Reading the certificates of the system takes 20 ms.
        let created = spawn_blocking(move || Self::create(&settings)).await;
        created.unwrap_or_else(|error| Err(FetchError::Client(error.to_string())))
    }

    fn create(issuer: &Issuer) -> Result<Self, FetchError> {
        // The token must reach only the URLs that the issuer has named.
        let mut http = http_client_builder().redirect(Policy::none());
        let first_url = issuer.keys_url.as_ref().unwrap_or(&issuer.url);
        if let Some(path) = &issuer.ca_file {
            let trust = Trust::ca_file(&read(path)?)
                .map_err(|reason| FetchError::Client(format!("{} {reason}", path.display())))?;
            http = trust.apply(http);
        } else if first_url.starts_with("http:") {
            // HTTP needs no certificates, and some machines have none.
            http = http.tls_certs_only([]).no_proxy();
        }
        let token = issuer.token_file.as_deref().map(read).transpose()?;
        let token = token.map(|token| String::from_utf8_lossy(&token).trim().to_owned());
        let http = http.build().map_err(client_error)?;
        Ok(Self { http, token })
    }

    async fn get(&self, url: &str) -> Result<Vec<u8>, FetchError> {
        let error = |cause: String| FetchError::Request {
            url: url.to_owned(),
            cause,
        };
        let mut request = self.http.get(url).header(ACCEPT, "application/json, */*");
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        let failed = |cause: reqwest::Error| error(root_cause(&cause));
        let mut response = request.send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(error(format!(
                "the response has the status {}",
                response.status()
            )));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(error("the response is too large".to_owned()));
            }
        }
        Ok(body)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, FetchError> {
    fs::read(path).map_err(|source| FetchError::File {
        path: path.to_owned(),
        source,
    })
}

fn client_error(error: reqwest::Error) -> FetchError {
    FetchError::Client(root_cause(&error))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use parking_lot::Mutex;
    use tokio::time::{advance, sleep};

    use super::*;

    /// An issuer that publishes one key, or cannot be reached.
    #[derive(Clone, Default)]
    struct TestIssuer {
        key: Arc<Mutex<Option<String>>>,
        fetches: Arc<AtomicUsize>,
    }

    impl TestIssuer {
        fn publish(&self, key: Option<&str>) {
            *self.key.lock() = key.map(str::to_owned);
        }

        fn fetch(&self) -> Result<KeySet, FetchError> {
            self.fetches.fetch_add(1, Ordering::Relaxed);
            let key = self.key.lock();
            Ok(key_set(key.as_ref().ok_or(FetchError::Timeout)?))
        }

        fn fetches(&self) -> usize {
            self.fetches.load(Ordering::Relaxed)
        }

        fn start(&self) -> IssuerKeys {
            let this = self.clone();
            let settings = issuer();
            IssuerKeys::start_with(&settings, move || std::future::ready(this.fetch()))
        }
    }

    fn issuer() -> Issuer {
        let file = "[issuer.corp]\nurl = \"https://id.example.com\"\naudience = \"sluice\"";
        sluice_access_rules::Rules::parse(file).unwrap().issuers()[0].clone()
    }

    fn key_set(id: &str) -> KeySet {
        let x = "A".repeat(43);
        let key = format!(r#"{{"kty": "OKP", "crv": "Ed25519", "x": "{x}", "kid": "{id}"}}"#);
        KeySet::parse(format!(r#"{{"keys": [{key}]}}"#).as_bytes()).unwrap()
    }

    fn is(found: Option<Arc<KeySet>>, key: &str) -> bool {
        found.is_some_and(|found| *found == key_set(key))
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_keys_have_them_fetched_at_most_once_in_30_seconds() {
        let issuer = TestIssuer::default();
        issuer.publish(Some("one"));
        let keys = issuer.start();
        assert!(is(keys.get().await, "one"));

        issuer.publish(Some("two"));
        assert!(is(keys.newest().await, "two"));
        assert_eq!(issuer.fetches(), 2);
        issuer.publish(Some("three"));
        for _ in 0..10 {
            assert!(is(keys.newest().await, "two"));
        }
        assert_eq!(issuer.fetches(), 2);
        advance(MIN_REQUEST_INTERVAL).await;
        let (one, other) = tokio::join!(keys.newest(), keys.newest());
        assert!(is(one, "three") && is(other, "three"));
        assert_eq!(issuer.fetches(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn keys_stay_valid_for_a_day_while_the_issuer_is_away() {
        let issuer = TestIssuer::default();
        issuer.publish(Some("one"));
        let keys = issuer.start();
        assert!(is(keys.get().await, "one"));

        issuer.publish(None);
        assert!(keys.newest().await.is_none());
        sleep(MAX_KEY_AGE - MAX_RETRY_DELAY).await;
        assert!(is(keys.get().await, "one"));
        sleep(2 * MAX_RETRY_DELAY).await;
        assert!(keys.get().await.is_none());

        issuer.publish(Some("two"));
        sleep(2 * MAX_RETRY_DELAY).await;
        assert!(is(keys.get().await, "two"));
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_renewed_until_nobody_needs_them() {
        let issuer = TestIssuer::default();
        issuer.publish(Some("one"));
        let keys = issuer.start();
        let first = Arc::downgrade(&keys.get().await.unwrap());
        let more_than_an_interval = RENEW_INTERVAL + Duration::from_secs(1);
        sleep(more_than_an_interval).await;
        assert_eq!((issuer.fetches(), first.strong_count()), (2, 1));
        issuer.publish(Some("two"));
        sleep(more_than_an_interval).await;
        assert_eq!((issuer.fetches(), first.strong_count()), (3, 0));
        assert!(is(keys.get().await, "two"));
        let fetches = issuer.fetches();
        drop(keys);
        sleep(3 * RENEW_INTERVAL).await;
        assert_eq!(issuer.fetches(), fetches);
    }
}
