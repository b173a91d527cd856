//! Tests that the sessions of one principal do not exist for the others.

use super::*;

/// Returns a request of a principal with all rights for topics and groups.
pub(super) fn request_of(principal: &str) -> RoutedRequest {
    let rights = "read = [\"*\"]\ngroups = [\"*\"]";
    RoutedRequest::from_client(Caller::for_tests(principal, rights))
}

/// Subscribes the session `c` for the principal of this request.
pub(super) async fn subscribe_as(
    ownership: Ownership<FakeHost>,
    request: RoutedRequest,
) -> Result<SubscribeResult, Error> {
    let mut spec = spec(&["orders"]);
    if let Some(principal) = request.caller().principal() {
        spec.client_id = principal.name.to_string();
        spec.principal = Some(principal.clone());
    }
    let from = ResumeFrom::Committed;
    ownership
        .subscribe(
            id(),
            spec,
            from,
            subscribe_until(default_deadline()),
            &request,
        )
        .await
        .map(here)
}

#[tokio::test(start_paused = true)]
async fn a_delete_of_another_principal_ends_neither_a_subscribe_nor_its_session() {
    for delay in 0..80 {
        let node = node();
        let id = id();
        let subscribing = subscribe_as(node.ownership.clone(), request_of("billing"));
        let subscribing = tokio::spawn(subscribing);
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let other = request_of("shop");
        let deleted = node.ownership.delete(&id, default_deadline(), &other);
        assert_eq!(deleted.await, Err(Error::ConsumerNotFound), "{delay} ms");
        subscribing.await.unwrap().unwrap();
        let described = node.ownership.describe(&id, default_deadline(), &other);
        assert_eq!(described.await.unwrap_err(), Error::ConsumerNotFound);
        let taken = subscribe_as(node.ownership.clone(), other).await;
        assert_eq!(taken.unwrap_err(), Error::ConsumerExists);
    }
}

#[tokio::test(start_paused = true)]
async fn a_delete_ends_the_subscribe_of_a_session_that_will_belong_to_nobody() {
    for delay in 1..80 {
        let node = node();
        let id = id();
        let subscribing = node.spawn_subscribe();
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let billing = request_of("billing");
        let deleted = node.ownership.delete(&id, default_deadline(), &billing);
        let deleted = deleted.await;
        let is_found = matches!(deleted, Ok(()) | Err(Error::ConsumerNotFound));
        assert!(is_found, "after {delay} ms: {deleted:?}");
        let subscribed = subscribing.await.unwrap();
        let session = node.registry.lookup(&id);
        let is_active = session.is_some_and(|session| session.is_active());
        assert!(!is_active, "after {delay} ms: {subscribed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_without_an_owner_goes_on_for_a_principal_with_its_rights() {
    let node = node();
    let id = id();
    node.subscribed().await;
    let billing = request_of("billing");
    let joined = subscribe_as(node.ownership.clone(), billing).await;
    assert_eq!(joined.unwrap().consumer_id, id);
    assert_eq!(node.host.openings(), 1);
    let rights = "read = [\"orders\"]";
    let without_group = RoutedRequest::from_client(Caller::for_tests("shop", rights));
    let deleted = node
        .ownership
        .delete(&id, default_deadline(), &without_group);
    assert_eq!(deleted.await, Err(Error::ConsumerNotFound));
}

/// As if the access file was removed. Observed rules refuse nothing either.
#[tokio::test(start_paused = true)]
async fn without_enforced_rules_the_session_of_a_principal_goes_on_for_everybody() {
    let node = node();
    let billing = subscribe_as(node.ownership.clone(), request_of("billing")).await;
    let joined = subscribe_as(node.ownership.clone(), FROM_CLIENT.clone()).await;
    assert_eq!(joined.unwrap().consumer_id, billing.unwrap().consumer_id);
    assert_eq!(node.host.openings(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_session_from_before_the_rules_were_enforced_keeps_its_id_only_for_its_principal() {
    let node = node();
    let full_id = |request: &RoutedRequest| node.ownership.full_id(id(), request.caller());
    let of_principal = |name: &str| id().with_principal(&name.parse().unwrap());
    let billing = request_of("billing");
    assert_eq!(full_id(&FROM_CLIENT), id());
    assert_eq!(full_id(&billing), of_principal("billing"));

    let subscribing = subscribe_as(node.ownership.clone(), billing.clone());
    assert_eq!(subscribing.await.unwrap().consumer_id, id());
    assert_eq!(full_id(&billing), id());
    assert_eq!(full_id(&request_of("shop")), of_principal("shop"));
}

/// Otherwise, others could use up the quota of the principal in Kafka.
#[tokio::test(start_paused = true)]
async fn a_shared_session_with_the_name_of_a_principal_exists_only_for_this_principal() {
    let node = node();
    let shop = request_of("shop");
    let rights = "read = [\"*\"]\ngroups = [\"*\"]\nown_kafka_clients = true";
    let billing = RoutedRequest::from_client(Caller::for_tests("billing", rights));
    for (owner, other, client_id) in [(&billing, &shop, "billing"), (&shop, &billing, "sluice")] {
        let id = format!("{}{client_id}", ConsumerId::SHARED_PREFIX);
        let id: ConsumerId = id.parse().unwrap();
        let spec = SessionSpec {
            client_id: client_id.to_owned(),
            ..spec(&["orders"])
        };
        let from = ResumeFrom::Committed;
        let deadline = default_deadline();
        let ownership = &node.ownership;
        let subscribing =
            ownership.subscribe(id.clone(), spec, from, subscribe_until(deadline), owner);
        subscribing.await.unwrap();
        let described = ownership.describe(&id, default_deadline(), other).await;
        assert_eq!(described.unwrap_err(), Error::ConsumerNotFound);
        let described = ownership.describe(&id, default_deadline(), owner).await;
        described.unwrap();
    }
}
