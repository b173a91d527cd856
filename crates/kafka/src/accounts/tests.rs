//! Tests how many Kafka accounts are open, and with which credentials.

use super::*;
use crate::KafkaCredentials;
use crate::client::base_config;
use std::collections::BTreeMap;

/// Every user has the password that is set here.
struct OnePassword(Mutex<String>);

impl KafkaUsers for OnePassword {
    fn credentials(&self, user: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String> {
        Ok(Arc::new(KafkaCredentials::Password {
            username: user.to_string(),
            password: self.0.lock().clone(),
        }))
    }
}

fn accounts() -> (KafkaAccounts, Arc<OnePassword>) {
    let sasl = [
        ("security.protocol", "sasl_plaintext"),
        ("sasl.mechanisms", "PLAIN"),
        // librdkafka creates no client without these.
        ("sasl.username", "sluice"),
        ("sasl.password", "of-the-node"),
    ];
    let sasl = sasl.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let config = Config {
        bootstrap_servers: "127.0.0.1:1".to_owned(),
        properties: sasl.into(),
        consumer_properties: BTreeMap::new(),
        property_files: Default::default(),

        close_timeout: Duration::from_secs(5),
        schema_registry: None,
        has_embedded_broker: false,
    };
    let users = Arc::new(OnePassword(Mutex::new("first".to_owned())));
    let closer = Closer::new(config.close_timeout);
    let blocking = BlockingPool::new().unwrap();
    let accounts = KafkaAccounts::new(config, users.clone(), closer, blocking);
    (accounts.unwrap(), users)
}

/// Returns the identity that all share who have this Kafka user.
fn shared(user: &str) -> KafkaIdentity {
    KafkaIdentity::shared(user.parse().ok())
}

/// Returns the `client.id` of each account, except the node's own.
fn client_ids(accounts: &KafkaAccounts) -> Vec<String> {
    let open = accounts.all();
    let ids = open.iter();
    let ids = ids.filter_map(|account| account.login().client_id);
    let mut ids: Vec<String> = ids.collect();
    ids.sort_unstable();
    ids
}

#[tokio::test]
async fn the_least_recently_used_account_is_closed_first_and_none_that_is_in_use() {
    let (accounts, _) = accounts();
    let in_use = accounts.get(&shared("a")).await.unwrap();
    for user in ["b", "c", "b"] {
        accounts.get(&shared(user)).await.unwrap();
    }
    assert!(accounts.close_least_recently_used());
    assert_eq!(client_ids(&accounts), ["a", "b"]);
    assert!(accounts.close_least_recently_used());
    assert!(!accounts.close_least_recently_used());
    let again = accounts.get(&shared("a")).await.unwrap();
    assert!(Arc::ptr_eq(&in_use, &again));
}

#[tokio::test]
async fn a_principal_can_have_clients_that_it_shares_with_nobody() {
    let (accounts, _) = accounts();
    accounts.get(&shared("a")).await.unwrap();
    for (user, username) in [(None, "sluice"), ("a".parse().ok(), "a")] {
        let principal = "billing".parse().ok();
        let account = accounts.get(&KafkaIdentity { user, principal }).await;
        let mut client = base_config(&accounts.config);
        account.unwrap().login().apply(&mut client).unwrap();
        assert_eq!(client.get("sasl.username"), Some(username));
        assert_eq!(client.get("client.id"), Some("billing"));
    }
    assert_eq!(accounts.all().len(), 4);
}

#[tokio::test]
async fn other_credentials_replace_the_clients_of_an_account() {
    let (accounts, users) = accounts();
    let first = accounts.get(&shared("a")).await.unwrap().cluster();
    *users.0.lock() = "second".to_owned();
    let second = accounts.get(&shared("a")).await.unwrap().cluster();
    assert_ne!(first.login(), second.login());
    let again = accounts.get(&shared("a")).await.unwrap().cluster();
    assert!(Arc::ptr_eq(&second, &again));
}

#[tokio::test]
async fn an_idle_account_is_closed() {
    let (accounts, _) = accounts();
    accounts.get(&shared("a")).await.unwrap();
    tokio::time::pause();
    tokio::time::sleep(IDLE_TIMEOUT + Duration::from_secs(2)).await;
    assert_eq!(accounts.all().len(), 1, "only the node's own is left");
}
