//! Runs an OIDC issuer that publishes its keys over HTTP, and signs tokens. A client can also
//! request its tokens with a secret.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use sluice_types::{Clock, SystemClock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{Error, unique};

/// How long tokens are valid, in seconds.
const TOKEN_LIFETIME: i64 = 3600;

/// Issues tokens, as a company's login server does. It runs as long as the runtime of the test that
/// has started it.
///
/// ```no_run
/// # async fn example() -> Result<(), sluice_tests::Error> {
/// use serde_json::json;
/// use sluice_tests::TestTokenIssuer;
///
/// let issuer = TestTokenIssuer::start().await?;
/// let rules = format!("[issuer.corp]\nurl = \"{}\"\naudience = \"sluice\"", issuer.url());
/// let token = issuer.token(json!({"sub": "billing"}));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TestTokenIssuer {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    key_id: String,
    key: EcdsaKeyPair,
    is_away: bool,
    numbers_subjects: bool,
    client: Option<TokenClient>,
}

#[derive(Debug)]
struct TokenClient {
    id: String,
    /// The header with its id and its secret.
    authorization: String,
    token_lifetime: Duration,
    tokens: usize,
}

impl TestTokenIssuer {
    /// Starts an issuer on a free port of 127.0.0.1.
    ///
    /// # Errors
    /// If the port cannot be opened.
    pub async fn start() -> Result<Self, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.map_err(Error::io("start a token issuer"))?;
        let address = listener.local_addr();
        let address = address.map_err(Error::io("read the address of a token issuer"))?;
        let state = Arc::new(Mutex::new(State::new()));
        let served = Arc::clone(&state);
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                // A node that gives up is not an error of the issuer.
                let _ = respond(connection, address, &served).await;
            }
        });
        Ok(Self { address, state })
    }

    /// Returns the issuer's URL, as tokens and the access file have it.
    pub fn url(&self) -> String {
        url(self.address)
    }

    /// Signs a token for the audience `sluice` that is valid for an hour. `claims` are added, and
    /// replace these defaults.
    ///
    /// # Panics
    /// If `claims` is not a JSON object.
    #[track_caller]
    pub fn token(&self, claims: Value) -> String {
        self.state().sign(&self.url(), claims)
    }

    /// Returns the URL at which clients get tokens (RFC 6749, section 4.4).
    pub fn token_url(&self) -> String {
        format!("{}/token", self.url())
    }

    /// Lets one client get tokens with this secret. Its id is their claim `sub`. Both may contain
    /// only letters, digits, `-` and `_`.
    pub fn set_client(&self, id: &str, secret: &str, token_lifetime: Duration) {
        self.state().client = Some(TokenClient {
            id: id.to_owned(),
            authorization: format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))),
            token_lifetime,
            tokens: 0,
        });
    }

    /// Gives each token of the client another claim `sub` from now on: its id and a number.
    pub fn number_subjects(&self) {
        self.state().numbers_subjects = true;
    }

    /// Returns how many tokens the client has got.
    pub fn requested_tokens(&self) -> usize {
        self.state()
            .client
            .as_ref()
            .map_or(0, |client| client.tokens)
    }

    /// Replaces the key that signs tokens. The former one is no longer published.
    pub fn replace_key(&self) {
        let mut state = self.state();
        let State { key_id, key, .. } = State::new();
        state.key_id = key_id;
        state.key = key;
    }

    /// Closes all connections without a response from now on, or answers again.
    pub fn set_away(&self, is_away: bool) {
        self.state().is_away = is_away;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random);
        let pkcs8 = pkcs8.expect("the system has random numbers");
        let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random);
        Self {
            key_id: unique("key"),
            key: key.expect("a new key is valid"),
            is_away: false,
            numbers_subjects: false,
            client: None,
        }
    }

    #[track_caller]
    fn sign(&self, url: &str, claims: Value) -> String {
        let now = now();
        let mut all = json!({"iss": url, "aud": "sluice", "iat": now, "exp": now + TOKEN_LIFETIME});
        let Value::Object(claims) = claims else {
            panic!("claims are an object, not {claims}");
        };
        for (name, value) in claims {
            all[name] = value;
        }
        let header = json!({"alg": "ES256", "kid": self.key_id});
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let message = format!("{}.{}", encode(&header), encode(&all));
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes());
        let signature = signature.expect("the system has random numbers");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// Returns the status and the document with which the issuer answers a request.
    fn respond(&mut self, url: &str, request: &str) -> (&'static str, Value) {
        // Like a firewall with the usual rules.
        if header(request, "user-agent").is_none() {
            return ("403 Forbidden", json!({}));
        }
        match request.split(' ').nth(1) {
            Some("/.well-known/openid-configuration") => {
                let document = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
                ("200 OK", document)
            }
            Some("/keys") => ("200 OK", self.key_set()),
            Some("/token") => self.issue_token(url, request),
            _ => ("404 Not Found", json!({})),
        }
    }

    fn issue_token(&mut self, url: &str, request: &str) -> (&'static str, Value) {
        let authorization = header(request, "authorization");
        let client = self.client.as_mut();
        let client = client.filter(|client| authorization == Some(client.authorization.as_str()));
        let Some(client) = client else {
            return ("401 Unauthorized", json!({"error": "invalid_client"}));
        };
        if !request.ends_with("\r\n\r\ngrant_type=client_credentials") {
            return ("400 Bad Request", json!({"error": "invalid_request"}));
        }
        client.tokens += 1;
        let lifetime = client.token_lifetime.as_secs();
        let subject = if self.numbers_subjects {
            format!("{}-{}", client.id, client.tokens)
        } else {
            client.id.clone()
        };
        let claims = json!({"sub": subject, "exp": now().saturating_add_unsigned(lifetime)});
        let token = self.sign(url, claims);
        let document =
            json!({"access_token": token, "token_type": "Bearer", "expires_in": lifetime});
        ("200 OK", document)
    }

    fn key_set(&self) -> Value {
        // The first byte says that both coordinates follow.
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        let x = URL_SAFE_NO_PAD.encode(x);
        let y = URL_SAFE_NO_PAD.encode(y);
        json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": self.key_id, "x": x, "y": y}]})
    }
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

/// Returns the time in seconds, as tokens have it.
fn now() -> i64 {
    SystemClock.now().as_millis() / 1000
}

/// Reads one request and answers it.
async fn respond(
    mut connection: TcpStream,
    address: SocketAddr,
    state: &Mutex<State>,
) -> io::Result<()> {
    let mut request = Vec::new();
    while !is_complete(&request) {
        if connection.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let request = String::from_utf8_lossy(&request);
    let (status, document) = {
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.is_away {
            return Ok(());
        }
        state.respond(&url(address), &request)
    };
    let body = document.to_string();
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    connection.write_all(response.as_bytes()).await?;
    connection.shutdown().await
}

/// Whether the request has its whole body.
fn is_complete(request: &[u8]) -> bool {
    let request = String::from_utf8_lossy(request);
    let Some((head, body)) = request.split_once("\r\n\r\n") else {
        return false;
    };
    let length = header(head, "content-length").map_or(0, |length| length.parse().unwrap_or(0));
    body.len() >= length
}

fn header<'a>(request: &'a str, name: &str) -> Option<&'a str> {
    request.lines().find_map(|line| {
        let (found, value) = line.split_once(": ")?;
        found.eq_ignore_ascii_case(name).then_some(value)
    })
}
