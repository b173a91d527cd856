//! A session ends when its principal loses a right, and no principal exceeds its session limit.

use sluice_access_rules::{AccessDenied, Rules};
use sluice_types::Right;

use super::*;

/// The rights of `billing`.
const WITH_ORDERS: &str = "read = [\"orders\"]\ngroups = [\"g\"]\nsessions = 1";
const WITHOUT_ORDERS: &str = "groups = [\"g\"]";

fn billing(rights: &str) -> Caller {
    Caller::for_tests("billing", rights)
}

/// Sets rules that begin with `head`, and give these rights to `billing` and all to `shop`.
fn set_rules(head: &str, billing: &str) {
    let text = format!(
        "{head}\n[principal.billing]\nroles = [\"billing\"]\n[role.billing]\n{billing}\n\
         [principal.shop]\nroles = [\"shop\"]\n[role.shop]\nread = [\"*\"]\ngroups = [\"*\"]"
    );
    let rules = Rules::parse(&text).unwrap();
    script().rules.send_replace(Some(Arc::new(rules)));
}

fn lost_orders() -> Response {
    Err(Error::AccessDenied(AccessDenied {
        principal: "billing".parse().unwrap(),
        missing: vec![Right::Read("orders".parse().unwrap())],
    })
    .into())
}

impl Scene {
    /// Starts a node with these rights of `billing`, which has a session there.
    fn with_billing(rights: &str) -> Self {
        set_rules("", rights);
        let mut scene = Self::new(1);
        scene.subscribe_for("billing", "c").unwrap();
        scene
    }

    fn subscribe_for(&mut self, name: &str, id: &str) -> Response {
        self.request(subscribe().of(id).by(&principal(name)))
    }
}

#[test]
fn a_session_ends_when_its_principal_loses_a_right_and_no_other_does() {
    simulate(1, || {
        let mut scene = Scene::with_billing(WITH_ORDERS);
        scene.subscribe_for("shop", "other").unwrap();
        set_rules("", WITHOUT_ORDERS);
        scene.run_until(|scene| scene.entry().is_none());
        assert_eq!(epochs(Step::FinishWithoutCommit), [1]);
        assert!(!has_taken(Step::Finish));
        assert_eq!(epochs(Step::Leave), [1]);

        let other = scene.registry().lookup(&"other".parse().unwrap()).unwrap();
        assert_eq!(running_claims(), [other.claim()]);
        assert_eq!(other.epoch.get(), 1);
    });
}

#[test]
fn the_client_is_told_which_right_its_session_has_lost() {
    simulate(1, || {
        let mut scene = Scene::with_billing(WITH_ORDERS);
        let denied = billing(WITHOUT_ORDERS);
        assert_eq!(scene.request(poll().by(&denied)), lost_orders());
        set_rules("", WITHOUT_ORDERS);
        scene.run_until(Scene::is_free);
        assert_eq!(scene.request(poll().by(&denied)), lost_orders());
        assert_eq!(scene.request(delete().by(&denied)), lost_orders());

        let allowed = billing(WITH_ORDERS);
        for caller in [&principal("shop"), &allowed] {
            let polled = scene.request(poll().by(caller));
            assert_eq!(polled, Err(Error::ConsumerNotFound.into()));
        }
        set_rules("", WITH_ORDERS);
        scene.subscribe_for("billing", "c").unwrap();
        assert_eq!(scene.request(poll().by(&allowed)), Ok(3));
    });
}

/// As after the loss of the owner while the rules changed.
#[test]
fn rights_are_checked_before_a_session_is_opened() {
    simulate(1, || {
        set_rules("", WITHOUT_ORDERS);
        let mut scene = Scene::new(1);
        let denied = billing(WITHOUT_ORDERS);
        scene.create_in_registry(SessionSpec {
            principal: denied.principal().cloned(),
            ..spec(&["orders"])
        });
        scene.run_until(Scene::is_free);
        // It was only opened to take the member over and to leave the group.
        assert_eq!(epochs(Step::Open), [2]);
        assert_eq!(epochs(Step::Leave), [2]);
        assert_eq!(scene.request(poll().by(&denied)), lost_orders());
    });
}

/// As after a restart, when the new access file has not reached this node yet.
#[test]
fn the_rules_with_which_a_node_starts_end_no_new_session() {
    simulate(1, || {
        Scene::with_billing(WITHOUT_ORDERS).run_for(QUIET_TIME);
        assert_eq!(running_claims().len(), 1);
    });
}

#[test]
fn without_a_quorum_a_session_leaves_its_group_until_its_rights_are_back() {
    simulate(1, || {
        let mut scene = Scene::with_billing(WITH_ORDERS);
        scene.registry().set_quorum_for_tests(false);
        set_rules("", WITHOUT_ORDERS);
        scene.run_until(|_| running_claims().is_empty());
        assert_eq!(epochs(Step::Leave), [1]);
        set_rules("", WITH_ORDERS);
        scene.registry().set_quorum_for_tests(true);
        assert_eq!(scene.request(poll().by(&billing(WITH_ORDERS))), Ok(2));
    });
}

#[test]
fn rules_that_are_only_observed_end_and_refuse_nothing() {
    simulate(1, || {
        let mut scene = Scene::with_billing(WITH_ORDERS);
        set_rules("mode = \"observe\"", "groups = [\"h\"]\nsessions = 1");
        scene.run_for(QUIET_TIME);
        assert_eq!(scene.request(poll()), Ok(1));
        scene.subscribe_for("billing", "second").unwrap();
    });
}

#[test]
fn a_principal_at_its_limit_gets_a_session_when_another_one_ends() {
    simulate(1, || {
        let mut scene = Scene::with_billing(WITH_ORDERS);
        let limit_reached = Error::SessionLimitReached {
            principal: "billing".parse().unwrap(),
            limit: 1,
        };
        assert_eq!(
            scene.subscribe_for("billing", "second"),
            Err(limit_reached.into())
        );
        // The same subscribe again finds the session that exists.
        scene.subscribe_for("billing", "c").unwrap();
        scene.subscribe_for("shop", "other").unwrap();
        scene.request(delete().by(&billing(WITH_ORDERS))).unwrap();
        scene.subscribe_for("billing", "second").unwrap();
    });
}

#[test]
fn a_shared_session_counts_for_the_principal_that_has_created_it() {
    simulate(1, || {
        set_rules("", WITH_ORDERS);
        let mut scene = Scene::new(1);
        let [first, second] = ["a", "b"].map(|it| format!("{}{it}", ConsumerId::SHARED_PREFIX));
        scene.subscribe_for("billing", &first).unwrap();
        let refused = scene.subscribe_for("billing", &second);
        assert_eq!(refused.unwrap_err().code, Code::SessionLimitReached);
        // It belongs to nobody, so others can use it, and what `billing` may do does not matter.
        scene.subscribe_for("shop", &first).unwrap();
        scene.subscribe_for("shop", &second).unwrap();
        scene.subscribe_for("billing", &second).unwrap();
        set_rules("", WITHOUT_ORDERS);
        scene.run_for(QUIET_TIME);
        assert_eq!(running_claims().len(), 2);
    });
}

#[test]
fn a_session_ends_with_its_kafka_user_and_can_be_subscribed_again() {
    simulate(1, || {
        let user = "[kafka.billing]\nusername = \"b\"\npassword_file = \"p\"";
        set_rules(user, WITH_ORDERS);
        let mut scene = Scene::new(1);
        let with_user = SessionSpec {
            kafka_user: "billing".parse().ok(),
            ..spec(&["orders"])
        };
        scene.request(subscribe_with(with_user)).unwrap();
        set_rules("", WITH_ORDERS);
        scene.run_until(Scene::is_free);
        assert_eq!(epochs(Step::Finish), [1]);
        assert_eq!(epochs(Step::Leave), [1]);
        assert_eq!(scene.request(poll()), Err(Error::ConsumerNotFound.into()));
        scene.request(subscribe()).unwrap();
    });
}
