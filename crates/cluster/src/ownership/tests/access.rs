//! Tests that a session ends when its principal loses a right, and that no principal exceeds its
//! session limit.

use sluice_access_rules::AccessDenied;
use sluice_types::{Principal, Right};

use super::*;

/// The rights of `billing`.
const BILLING: &str = r#"
    read = ["orders"]
    groups = ["g"]
    sessions = 1
"#;

/// The rights of `billing` after it has lost its topic.
const BILLING_WITHOUT_ORDERS: &str = r#"groups = ["g"]"#;

const SHOP: &str = r#"
    read = ["*"]
    groups = ["*"]
"#;

/// Returns the rules with these rights of `billing`.
fn rules(billing: &str) -> String {
    format!(
        "[principal.billing]\nroles = [\"billing\"]\n[role.billing]\n{billing}\n\
         [principal.shop]\nroles = [\"shop\"]\n[role.shop]\n{SHOP}"
    )
}

fn principal(name: &str) -> Principal {
    Principal::named(name.parse().unwrap())
}

/// Returns a request of a principal with these rights.
fn request_of(name: &str, rights: &str) -> RoutedRequest {
    RoutedRequest::from_client(Caller::for_tests(name, rights))
}

fn lost_orders() -> Error {
    Error::AccessDenied(AccessDenied {
        principal: "billing".parse().unwrap(),
        missing: vec![Right::Read("orders".parse().unwrap())],
    })
}

impl NodeFixture {
    fn set_rules(&self, text: &str) {
        let rules = Rules::parse(text).unwrap();
        self.rules.send_replace(Some(Arc::new(rules)));
    }

    async fn subscribe_as(&self, name: &str, id: &str) -> Result<SubscribeResult, Error> {
        let spec = SessionSpec {
            principal: Some(principal(name)),
            ..spec(&["orders"])
        };
        let id = id.parse().unwrap();
        let request = request_of(name, SHOP);
        let subscribing = self.ownership.subscribe(
            id,
            spec,
            ResumeFrom::Committed,
            subscribe_until(default_deadline()),
            &request,
        );
        subscribing.await.map(here)
    }

    /// Returns the epoch that serves a request for the session `c`.
    async fn request_as(&self, request: &RoutedRequest) -> Result<u64, Error> {
        let call = |session: fake::FakeSession| async move { session.work(Duration::ZERO).await };
        self.ownership
            .with_session(&id(), default_deadline(), request, call)
            .await
            .map(here)
    }

    async fn wait_until_removed(&self) {
        wait_until("the session is removed", || {
            self.registry.lookup(&id()).is_none()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_ends_when_its_principal_loses_a_right_and_no_other_does() {
    let node = node();
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    node.subscribe_as("shop", "other").await.unwrap();
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    node.wait_until_removed().await;
    // It commits nothing more.
    let done = |action| node.host.epochs(&id(), action);
    assert_eq!(done(FakeAction::FinishedWithoutCommit), [1]);
    assert!(done(FakeAction::Finished).is_empty());
    assert_eq!(done(FakeAction::LeftGroup), [1]);

    let other = node.registry.lookup(&"other".parse().unwrap()).unwrap();
    assert_eq!(node.host.claims(), [other.claim()]);
    assert_eq!(other.epoch.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_client_is_told_which_right_its_session_has_lost() {
    let node = node();
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    let billing = request_of("billing", BILLING_WITHOUT_ORDERS);
    assert_eq!(node.request_as(&billing).await, Err(lost_orders()));
    node.wait_until_removed().await;
    assert_eq!(node.request_as(&billing).await, Err(lost_orders()));
    let deleted = node
        .ownership
        .delete(&id(), default_deadline(), &billing)
        .await;
    assert_eq!(deleted, Err(lost_orders()));

    let shop = request_of("shop", SHOP);
    assert_eq!(node.request_as(&shop).await, Err(Error::ConsumerNotFound));
    // With the right, the client can subscribe again.
    let billing = request_of("billing", BILLING);
    assert_eq!(
        node.request_as(&billing).await,
        Err(Error::ConsumerNotFound)
    );
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    assert_eq!(node.request_as(&billing).await, Ok(3));
}

/// As after the loss of the owner while the rules changed.
#[tokio::test(start_paused = true)]
async fn rights_are_checked_before_a_session_is_opened() {
    let node = node();
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    let creation = NewSession {
        id: id(),
        creation_stamp: CreationStamp::random(),
        spec: SessionSpec {
            principal: Some(principal("billing")),
            ..spec(&["orders"])
        },
        session_limit: None,
        group_partition_counts: Default::default(),
        owner: node.id.clone(),
        created_at: Timestamp::from_millis(0),
        known_topics: Default::default(),
    };
    let created = node.registry.propose(Command::Create(creation)).await;
    assert!(matches!(created, Ok(CommandOutcome::SessionChanged(_))));
    node.wait_until_removed().await;
    // It was only opened to take the member over and to leave the group.
    assert_eq!(node.host.epochs(&id(), FakeAction::Opened), [2]);
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [2]);
    let billing = request_of("billing", BILLING_WITHOUT_ORDERS);
    assert_eq!(node.request_as(&billing).await, Err(lost_orders()));
}

/// As after a restart, when the new access file has not reached this node yet.
#[tokio::test(start_paused = true)]
async fn the_rules_with_which_a_node_starts_end_no_new_session() {
    let node = node();
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    node.subscribe_as("billing", "c").await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(node.host.claims().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_session_leaves_its_group_until_its_rights_are_back() {
    let node = node();
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    node.registry.set_quorum_for_tests(false);
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    wait_until("the group is left", || node.host.claims().is_empty()).await;
    assert_eq!(node.host.epochs(&id(), FakeAction::LeftGroup), [1]);
    node.set_rules(&rules(BILLING));
    node.registry.set_quorum_for_tests(true);
    let billing = request_of("billing", BILLING);
    assert_eq!(node.request_as(&billing).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn rules_that_are_only_observed_end_and_refuse_nothing() {
    let node = node();
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    let observed = format!(
        "mode = \"observe\"\n{}",
        rules("groups = [\"h\"]\nsessions = 1")
    );
    node.set_rules(&observed);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(
        node.request(Duration::ZERO, default_deadline()).await,
        Ok(1)
    );
    node.subscribe_as("billing", "second").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_principal_at_its_limit_gets_a_session_when_another_one_ends() {
    let node = node();
    node.set_rules(&rules(BILLING));
    node.subscribe_as("billing", "c").await.unwrap();
    let refused = node.subscribe_as("billing", "second").await;
    let limit_reached = Error::SessionLimitReached {
        principal: "billing".parse().unwrap(),
        limit: 1,
    };
    assert_eq!(refused.unwrap_err(), limit_reached);
    // The same subscribe again finds the session that exists.
    node.subscribe_as("billing", "c").await.unwrap();
    node.subscribe_as("shop", "other").await.unwrap();
    let billing = request_of("billing", BILLING);
    node.ownership
        .delete(&id(), default_deadline(), &billing)
        .await
        .unwrap();
    node.subscribe_as("billing", "second").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shared_session_counts_for_the_principal_that_has_created_it() {
    let node = node();
    node.set_rules(&rules(BILLING));
    let [first, second] = ["a", "b"].map(|name| format!("{}{name}", ConsumerId::SHARED_PREFIX));
    node.subscribe_as("billing", &first).await.unwrap();
    let refused = node.subscribe_as("billing", &second).await;
    assert!(matches!(refused, Err(Error::SessionLimitReached { .. })));
    // It belongs to nobody, so others can use it, and what `billing` may do does not matter.
    node.subscribe_as("shop", &first).await.unwrap();
    node.subscribe_as("shop", &second).await.unwrap();
    node.subscribe_as("billing", &second).await.unwrap();
    node.set_rules(&rules(BILLING_WITHOUT_ORDERS));
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(node.host.claims().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_session_whose_kafka_user_was_removed_ends_and_can_be_subscribed_again() {
    let node = node();
    let user = "[kafka.billing]\nusername = \"b\"\npassword_file = \"p\"";
    node.set_rules(&format!("{}\n{user}", rules(BILLING)));
    let with_user = SessionSpec {
        kafka_user: "billing".parse().ok(),
        ..spec(&["orders"])
    };
    let subscribed = node.subscribe(with_user, default_deadline()).await;
    subscribed.unwrap();
    node.set_rules(&rules(BILLING));
    node.wait_until_removed().await;
    let done = |action| node.host.epochs(&id(), action);
    assert_eq!(done(FakeAction::Finished), [1]);
    assert_eq!(done(FakeAction::LeftGroup), [1]);
    let late = node.request(Duration::ZERO, default_deadline()).await;
    assert_eq!(late, Err(Error::ConsumerNotFound));
    node.subscribed().await;
}
