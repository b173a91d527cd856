//! The periodic checks of a session: whether Kafka responds and allows it to read, and whether its
//! topics have changed.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use sluice_kafka::member::MemberOp;
use sluice_types::{TopicId, TopicName};

use super::{Ctx, SessionActor};
use crate::EndReason;
use crate::session::access_check::{AccessStep, ConsumerState};
use crate::session::operations::recreated_topics::{self, CurrentIds};
use crate::session::partition_check::{self, CheckStep};

impl SessionActor {
    /// Starts the checks that are due.
    pub(super) fn run_checks(&mut self, ctx: &mut Ctx) {
        self.check_outage(ctx);
        self.check_access(ctx);
        if self.is_steady() {
            self.check_partitions(ctx);
            self.check_recreated_topics(ctx);
            self.remember_group(ctx);
        }
    }

    /// Reports to the circuit breaker if a broker responds to this session, unless it is known that
    /// none does. This costs a request to Kafka only while the circuit breaker is in doubt.
    ///
    /// If the network allows no new connections, a session may still have its old ones. Then it can
    /// read and commit, and the circuit breaker must not refuse that.
    fn check_outage(&self, ctx: &mut Ctx) {
        if self.member.connection().is_none() || self.member.are_brokers_down() {
            return;
        }
        let Some(permit) = self
            .setup
            .env
            .kafka
            .accounts
            .breaker()
            .begin_session_check()
        else {
            return;
        };
        self.spawn(ctx, self.probe_broker(), move |has_response, actor, _| {
            if has_response {
                actor.setup.env.kafka.accounts.breaker().note_response();
            }
            drop(permit);
        });
    }

    /// Checks whether a broker responds to the session's Kafka consumer.
    fn probe_broker(&self) -> BoxFuture<'static, bool> {
        let topic = self.setup.spec.topics.first();
        match self.member.connection().cloned() {
            Some(connection) => self.member.probe_broker(connection, topic),
            None => Box::pin(async { false }),
        }
    }

    fn check_access(&mut self, ctx: &mut Ctx) {
        self.access_check
            .refresh_credentials(&self.setup, &self.member);
        self.access_check.end_if_restored(&self.member);
        // A session that is not running gets a new assignment first, which clears the error.
        if self.is_running() && self.member.kafka_error().is_some() {
            let step = self.access_check.next_step(ConsumerState::of(&self.member));
            self.take_access_step(step, ctx);
        }
        if let Some(asking) = self.access_check.ask_for_acls(&self.setup, &self.member) {
            self.spawn(ctx, asking, |asked, actor, _| {
                if let Ok(lost_acl) = asked {
                    actor.access_check.lost_acl = lost_acl;
                }
            });
        }
    }

    fn take_access_step(&mut self, step: Option<AccessStep>, ctx: &mut Ctx) {
        match step {
            Some(AccessStep::Refetch) => {
                let positions = self.member.state.fetch_positions();
                self.member.ops.push(MemberOp::Reposition(positions));
                self.start_next_op(ctx);
            }
            Some(AccessStep::Probe) => {
                self.spawn(ctx, self.probe_broker(), |has_response, actor, ctx| {
                    let step = actor.access_check.note_probe(has_response);
                    actor.take_access_step(step, ctx);
                });
            }
            Some(AccessStep::Restore) => {
                tracing::info!(parent: &self.setup.span, "kafka no longer refuses the session");
                self.member.recover();
            }
            None => {}
        }
    }

    fn check_partitions(&mut self, ctx: &mut Ctx) {
        if !self.setup.is_of_group(&self.member) {
            return;
        }
        if self.partition_check.is_due() && !self.member.unsubscribed().is_empty() {
            self.partition_check.require_rejoin();
        }
        let generation = self.member.state.last_generation();
        let step = self.partition_check.next_step(generation);
        self.take_partition_step(step, ctx);
    }

    /// Subscribes the Kafka consumer after a change of the session's topics.
    pub(super) fn subscribe_consumer(&mut self) {
        self.subscribe_timer.note_fired();
        if !self.setup.is_of_group(&self.member) || self.phase.is_ending() {
            return;
        }
        partition_check::subscribe(&self.setup, &self.member);
        if !self.member.unsubscribed().is_empty() {
            self.partition_check.require_rejoin();
        }
    }

    fn take_partition_step(&mut self, step: Option<CheckStep>, ctx: &mut Ctx) {
        match step {
            Some(CheckStep::RequestReport) => {
                let request = partition_check::request_report(self.setup.clone());
                self.spawn(ctx, request, |report, actor, ctx| {
                    let known = &actor.member.metadata().known_topics;
                    let step = actor.partition_check.note_report(report, known);
                    actor.take_partition_step(step, ctx);
                });
            }
            Some(CheckStep::Rejoin(counts)) => {
                if let Some(storing) = partition_check::rejoin(&self.setup, &self.member, counts) {
                    self.spawn(ctx, storing, |(), _, _| {});
                }
            }
            Some(CheckStep::RestoreSubscription) => {
                partition_check::subscribe(&self.setup, &self.member);
            }
            None => {}
        }
    }

    fn check_recreated_topics(&mut self, ctx: &mut Ctx) {
        match recreated_topics::current_ids(&self.setup, &mut self.member) {
            Some(CurrentIds::Cached(ids)) => self.compare_topic_ids(&ids, ctx),
            Some(CurrentIds::Requested(request)) => self.spawn(ctx, request, |ids, actor, ctx| {
                if let Ok(ids) = ids {
                    actor.compare_topic_ids(&ids, ctx);
                }
            }),
            None => {}
        }
    }

    fn remember_group(&mut self, ctx: &mut Ctx) {
        if let Some(request) = self.group_memory.next_request(&self.setup, &self.member) {
            self.spawn(ctx, request, |has_succeeded, actor, _| {
                actor.group_memory.note_result(has_succeeded);
            });
        }
    }

    fn compare_topic_ids(&mut self, ids: &BTreeMap<TopicName, TopicId>, ctx: &mut Ctx) {
        if self.is_steady() && self.member.check_topic_ids(ids).is_some() {
            self.stop(EndReason::TopicRecreated, ctx);
        }
    }
}
