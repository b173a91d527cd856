//! The sessions of one principal do not exist for the others.

use super::*;

/// Returns a subscribe with this `client.id`, for which the API uses the name of the principal.
fn subscribe_as(client_id: &str) -> ClientRequest {
    subscribe_with(SessionSpec {
        client_id: client_id.to_owned(),
        ..spec(&["orders"])
    })
}

#[test]
fn a_delete_of_another_principal_at_any_moment_ends_neither_a_subscribe_nor_its_session() {
    simulate(1, || {
        let [billing, shop] = ["billing", "shop"].map(principal);
        Scene::new(2).at_every_moment(|scene, delay| {
            let subscribing = scene.send(subscribe_as("billing").by(&billing));
            scene.run_for(delay);
            let deleted = scene.request(delete().by(&shop));
            assert_eq!(deleted, Err(Error::ConsumerNotFound.into()));
            scene.wait_for(subscribing).unwrap();
            let described = scene.describe("c", &shop);
            assert_eq!(described.unwrap_err(), Error::ConsumerNotFound);
            let taken = scene.request(subscribe_as("shop").by(&shop));
            assert_eq!(taken, Err(Error::ConsumerExists.into()));
            scene.request(delete().by(&billing)).unwrap();
        });
    });
}

#[test]
fn a_session_without_a_principal_continues_for_one_that_has_its_rights() {
    simulate(1, || {
        let mut scene = Scene::with_session(1);
        let billing = principal("billing");
        scene.request(subscribe_as("billing").by(&billing)).unwrap();
        assert_eq!(openings(), 1);
        let without_group = Caller::for_tests("shop", "read = [\"orders\"]");
        let deleted = scene.request(delete().by(&without_group));
        assert_eq!(deleted, Err(Error::ConsumerNotFound.into()));
    });
}

#[test]
fn a_session_from_before_the_rules_were_enforced_keeps_its_id_only_for_its_principal() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let ownership = scene.home.ownership.clone();
        let full_id = |caller: &Caller| ownership.full_id(id(), caller);
        let with_principal = |name: &str| id().with_principal(&name.parse().unwrap());
        let billing = principal("billing");
        assert_eq!(full_id(&Caller::UNRESTRICTED), id());
        assert_eq!(full_id(&billing), with_principal("billing"));

        scene.request(subscribe_as("billing").by(&billing)).unwrap();
        assert_eq!(full_id(&billing), id());
        assert_eq!(full_id(&principal("shop")), with_principal("shop"));
    });
}

/// As if the access file was removed. Observed rules refuse nothing either.
#[test]
fn without_enforced_rules_the_session_of_a_principal_continues_for_everybody() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let created = scene.request(subscribe_as("billing").by(&principal("billing")));
        assert_eq!(scene.request(subscribe()), Ok(created.unwrap()));
        assert_eq!(openings(), 1);
    });
}

/// Otherwise, others could use up the quota of the principal in Kafka.
#[test]
fn a_shared_session_with_the_name_of_a_principal_exists_only_for_this_principal() {
    simulate(1, || {
        let mut scene = Scene::new(1);
        let shop = principal("shop");
        let rights = "read = [\"*\"]\ngroups = [\"*\"]\nown_kafka_clients = true";
        let billing = Caller::for_tests("billing", rights);
        for (owner, other, client) in [(&billing, &shop, "billing"), (&shop, &billing, "sluice")] {
            let id = format!("{}{client}", ConsumerId::SHARED_PREFIX);
            scene
                .request(subscribe_as(client).of(&id).by(owner))
                .unwrap();
            let described = scene.describe(&id, other);
            assert_eq!(described.unwrap_err(), Error::ConsumerNotFound);
            scene.describe(&id, owner).unwrap();
        }
    });
}
