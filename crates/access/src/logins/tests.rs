//! Tests when Kafka is asked about a login, on a paused clock.

use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tokio::task::JoinSet;

use super::*;

const SECRET: &[u8] = b"the secret of the cluster";

/// A wall clock that follows the paused one.
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0.elapsed().as_millis() as i64)
    }
}

/// A node's logins, and a Kafka that accepts one password and every token.
struct Fixture {
    logins: Arc<KafkaLogins>,
    password: Arc<Mutex<&'static str>>,
    questions: Arc<AtomicUsize>,
    /// How long Kafka takes to decide.
    delay: Arc<Mutex<Duration>>,
}

fn fixture(secret: &[u8]) -> Arc<Fixture> {
    let keys = SealingKeys::derive("test", "cluster", [secret].into_iter());
    let clock = Arc::new(PausedClock(Instant::now()));
    let fixture = Fixture {
        logins: KafkaLogins::new("sub".to_owned(), "PLAIN".to_owned(), keys, clock).unwrap(),
        password: Arc::new(Mutex::new("right")),
        questions: Arc::default(),
        delay: Arc::new(Mutex::new(Duration::from_millis(10))),
    };
    let delay = Arc::clone(&fixture.delay);
    let right = Arc::clone(&fixture.password);
    let questions = Arc::clone(&fixture.questions);
    let ask = move |login: KafkaLogin| -> Asking {
        questions.fetch_add(1, Ordering::Relaxed);
        let is_accepted = match &*login.credentials {
            KafkaCredentials::Password { password, .. } => password == *right.lock(),
            _ => true,
        };
        let delay = *delay.lock();
        Box::pin(async move {
            sleep(delay).await;
            Ok(is_accepted)
        })
    };
    fixture.logins.ask_kafka.get_or_init(|| Box::new(ask));
    Arc::new(fixture)
}

impl Fixture {
    async fn send(&self, user: Option<&str>, secret: &str) -> Result<Login, NotIdentified> {
        let source = LoginSource {
            basic_user: user.map(str::to_owned),
            is_encrypted: true,
            address: None,
        };
        let deadline = || Deadline::after(Duration::from_secs(30));
        self.logins.authenticate(&source, secret, deadline).await
    }

    async fn accepts(&self, password: &str) -> bool {
        self.send(Some("alice"), password).await.is_ok()
    }

    /// Returns the password with which the Kafka clients of `alice` log in.
    fn secret_in_use(&self) -> Option<String> {
        self.secret_of(&KafkaUserName::of_login("alice"))
    }

    fn secret_of(&self, user: &KafkaUserName) -> Option<String> {
        match &*self.logins.credentials(user)? {
            KafkaCredentials::Password { password, .. } => Some(password.clone()),
            KafkaCredentials::Token { token, .. } => Some(token.clone()),
            KafkaCredentials::Certificate { .. } => None,
        }
    }

    fn questions(&self) -> usize {
        self.questions.load(Ordering::Relaxed)
    }
}

fn token(end_seconds: u64) -> String {
    let claims = format!(r#"{{"sub":"alice","exp":{end_seconds}}}"#);
    let parts = [r#"{"alg":"RS256"}"#, &claims, "signature"];
    parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

#[tokio::test(start_paused = true)]
async fn a_changed_password_counts_within_a_minute_and_no_request_waits_for_the_check() {
    let node = fixture(SECRET);
    assert!(node.accepts("right").await);
    for _ in 0..100 {
        sleep(Duration::from_secs(1)).await;
        let sent_at = Instant::now();
        assert!(node.accepts("right").await);
        assert_eq!(sent_at.elapsed(), Duration::ZERO);
    }
    assert_eq!(node.questions(), 3);

    *node.password.lock() = "new";
    assert!(node.accepts("new").await);
    assert!(
        node.accepts("right").await,
        "the last decision still counts"
    );
    assert_eq!(node.secret_in_use().as_deref(), Some("new"));
    sleep(ACCEPTED_FOR).await;
    assert!(!node.accepts("right").await);
    assert_eq!(node.secret_in_use().as_deref(), Some("new"));
}

#[tokio::test(start_paused = true)]
async fn the_stream_of_a_changed_password_ends_within_a_minute() {
    let node = fixture(SECRET);
    let digest = node.send(Some("alice"), "right").await.unwrap().digest;
    *node.password.lock() = "new";
    let changed_at = Instant::now();
    while node.logins.confirm(digest).await.is_ok() {
        sleep(STREAM_CHECK_INTERVAL).await;
        assert!(changed_at.elapsed() < Duration::from_secs(60));
    }
    assert_eq!(node.secret_in_use(), None);
}

#[tokio::test(start_paused = true)]
async fn wrong_passwords_are_limited_and_do_not_lock_the_user_out() {
    let node = fixture(SECRET);
    assert!(node.accepts("right").await);
    sleep(ACCEPTED_FOR).await;
    let mut guesses = JoinSet::new();
    for guess in 0..1_000 {
        let node = Arc::clone(&node);
        guesses.spawn(async move { node.send(Some("alice"), &guess.to_string()).await });
    }
    sleep(Duration::from_millis(100)).await;
    let sent_at = Instant::now();
    assert!(node.accepts("right").await);
    assert!(node.send(Some("bob"), "right").await.is_ok());
    assert!(sent_at.elapsed() < attempts::PAUSE, "they must not wait");
    let errors = Vec::from_iter(guesses.join_all().await.into_iter().map(Result::unwrap_err));
    let limited = errors
        .iter()
        .filter(|it| **it == NotIdentified::TooManyLogins);
    assert_eq!(limited.count(), 980);
    assert_eq!(node.secret_in_use().as_deref(), Some("right"));

    *node.password.lock() = "new";
    assert!(node.accepts("new").await, "nothing is left of the guesses");
}

#[tokio::test(start_paused = true)]
async fn a_new_password_gets_its_turn_beside_clients_that_keep_sending_wrong_ones() {
    let node = fixture(SECRET);
    let mut clients = JoinSet::new();
    for client in 0..12 {
        let node = Arc::clone(&node);
        clients.spawn(async move {
            for guess in 0..u32::MAX {
                assert!(!node.accepts(&format!("{client}-{guess}")).await);
            }
        });
    }
    sleep(Duration::from_secs(30)).await;
    assert!(node.accepts("right").await);
}

#[tokio::test(start_paused = true)]
async fn a_new_password_gets_in_with_retries_although_too_many_clients_send_wrong_ones() {
    let node = fixture(SECRET);
    let mut clients = JoinSet::new();
    for client in 0..100 {
        let node = Arc::clone(&node);
        clients.spawn(async move {
            for guess in 0..u32::MAX {
                let password = format!("{client}-{guess}");
                node.send(Some("alice"), &password).await.unwrap_err();
            }
        });
    }
    sleep(Duration::from_secs(30)).await;
    // Nothing tells it from the others, so it has their chance: 20 of 100 are checked in time.
    let mut refusals = 0;
    while let Err(refusal) = node.send(Some("alice"), "right").await {
        assert_eq!(refusal, NotIdentified::TooManyLogins);
        refusals += 1;
        assert!(refusals < 10, "the user is locked out");
    }
}

#[tokio::test(start_paused = true)]
async fn guesses_for_many_users_are_limited_for_their_address() {
    let node = fixture(SECRET);
    let mut guesses = JoinSet::new();
    for user in 0..100 {
        let node = Arc::clone(&node);
        guesses.spawn(async move { node.send(Some(&format!("u{user}")), "wrong").await });
    }
    sleep(attempts::PAUSE_OF_ADDRESS).await;
    assert_eq!(node.questions(), attempts::PLACES_OF_ADDRESS);
    let errors = guesses.join_all().await.into_iter().map(Result::unwrap_err);
    let limited = errors.filter(|it| *it == NotIdentified::TooManyLogins);
    assert_eq!(limited.count(), 20);
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_all_services_does_not_look_like_guessing() {
    for has_tokens in [false, true] {
        let node = fixture(SECRET);
        // The last logins wait for longer than one would behind failed ones.
        *node.delay.lock() = Duration::from_millis(2_500);
        let mut logins = JoinSet::new();
        for number in 0..150 {
            let node = Arc::clone(&node);
            logins.spawn(async move {
                if has_tokens {
                    return node.send(None, &token(3_600 + number)).await;
                }
                let password = if number < 3 { "outdated" } else { "right" };
                node.send(Some(&format!("u{number}")), password).await
            });
        }
        let refused = logins.join_all().await.into_iter().filter(Result::is_err);
        assert_eq!(refused.count(), if has_tokens { 0 } else { 3 });
    }
}

#[tokio::test(start_paused = true)]
async fn requests_with_the_same_login_share_one_check() {
    let node = fixture(SECRET);
    let mut requests = JoinSet::new();
    for password in ["right", "wrong"].repeat(50) {
        let node = Arc::clone(&node);
        requests.spawn(async move { node.accepts(password).await == (password == "right") });
    }
    assert_eq!(requests.join_all().await, [true; 100]);
    assert_eq!(node.questions(), 2);
}

#[tokio::test(start_paused = true)]
async fn clients_change_to_a_later_token_before_theirs_expires() {
    let node = fixture(SECRET);
    let [first, second] = [30, 40].map(token);
    let user = node.send(None, &first).await.unwrap().kafka.user;
    node.send(None, &second).await.unwrap();
    assert_eq!(node.secret_of(&user).as_ref(), Some(&first));
    sleep(Duration::from_secs(25)).await;
    for token in [&second, &first] {
        node.send(None, token).await.unwrap();
    }
    assert_eq!(node.secret_of(&user).as_ref(), Some(&second));
    sleep(Duration::from_secs(5)).await;
    let expired = node.send(None, &first).await.unwrap_err();
    assert_eq!(expired, InvalidCredential::Ended.into());
    sleep(Duration::from_secs(10)).await;
    assert_eq!(node.secret_of(&user), None);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_could_stand_for_another_user_never_reaches_kafka() {
    let node = fixture(SECRET);
    for user in [
        "",
        " alice",
        "alice\0bob",
        "$ConnectionString",
        &"a".repeat(300),
    ] {
        let refused = node.send(Some(user), "right").await.unwrap_err();
        assert_eq!(refused, InvalidCredential::KafkaUser.into());
    }
    assert_eq!(node.questions(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_a_node_with_the_secret_can_use_a_sealed_login_and_only_for_its_user() {
    let [entry, owner, stranger] = [SECRET, SECRET, b"the secret of another one"].map(fixture);
    let [alice, bob] = ["alice", "bob"].map(KafkaUserName::of_login);
    assert!(entry.accepts("right").await);
    let sealed = entry.logins.seal(&alice).unwrap();
    let bytes = URL_SAFE_NO_PAD.decode(&sealed).unwrap();
    assert!(!bytes.windows(5).any(|window| window == b"right"));
    assert!(!stranger.logins.receive(&alice, &sealed));
    assert!(!owner.logins.receive(&bob, &sealed));
    assert!(owner.logins.receive(&alice, &sealed));
    assert_eq!(owner.secret_in_use().as_deref(), Some("right"));
}

#[tokio::test(start_paused = true)]
async fn an_accepted_token_is_the_user_of_its_name_only_while_claims_are_ignored() {
    let node = fixture(SECRET);
    let old_nodes = Arc::new(AtomicUsize::new(1));
    let count = Arc::clone(&old_nodes);
    let has_old_nodes = move || count.load(Ordering::Relaxed) > 0;
    node.logins.ignore_claims_while(has_old_nodes);
    let token = token(3_600);
    let of_name = KafkaUserName::of_login("alice");

    let before = node.send(None, &token).await.unwrap();
    assert_eq!(before.kafka.user, of_name);
    assert!(before.principal.claims.is_empty());

    old_nodes.store(0, Ordering::Relaxed);
    let after = node.send(None, &token).await.unwrap();
    assert_ne!(after.kafka.user, of_name);
    assert_eq!(node.secret_of(&after.kafka.user), Some(token));
}
