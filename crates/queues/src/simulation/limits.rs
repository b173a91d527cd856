//! Tests how tenants share the workers, and the limits of a queue.

use sluice_types::{DeliveryLimits, DeliveryRate};

use super::*;
use crate::{Backpressure, LimitKind, Traffic};

fn per_second(rate: f64) -> DeliveryLimits {
    DeliveryLimits {
        rate: DeliveryRate::new(rate),
        ..DeliveryLimits::NONE
    }
}

fn in_flight(most: u32) -> DeliveryLimits {
    DeliveryLimits {
        max_in_flight: most.try_into().ok(),
        ..DeliveryLimits::NONE
    }
}

fn limited(limits: DeliveryLimits, tenant_limits: DeliveryLimits) -> QueueSpec {
    QueueSpec {
        limits,
        tenant_limits,
        ..spec(QueueOrder::None)
    }
}

fn tenant_of(message: &Message) -> u32 {
    let name = message.headers.iter().next().unwrap().value.unwrap();
    str::from_utf8(name).unwrap().parse().unwrap()
}

/// The time in which a worker has worked on a message.
#[derive(Clone, Copy)]
struct Work {
    tenant: u32,
    began: Instant,
    ended: Instant,
}

/// Starts ten workers. `work_time` is called with a tenant. Returns their work, in the order of its beginning.
fn start_workers(
    world: &Arc<World>,
    batch: usize,
    work_time: fn(u32) -> Duration,
) -> Arc<Mutex<Vec<Work>>> {
    let history = Arc::<Mutex<Vec<Work>>>::default();
    for _ in 0..10 {
        let world = Arc::clone(world);
        let history = Arc::clone(&history);
        tokio::spawn(async move {
            loop {
                let queue = world.queue().await;
                let receive = Receive {
                    visibility: secs(6),
                    ..request(batch, secs(5))
                };
                let received = queue.receive(receive).await.unwrap_or_default();
                let messages = received.messages().to_vec();
                received.set_sent();
                let tenants = messages.iter().map(tenant_of);
                let Some(time) = tenants.clone().map(work_time).max() else {
                    continue;
                };
                let began = Instant::now();
                let ended = began + time;
                history.lock().extend(tenants.map(|tenant| Work {
                    tenant,
                    began,
                    ended,
                }));
                sleep(time).await;
                let receipts = Vec::from_iter(messages.iter().map(|message| message.receipt));
                while world
                    .queue()
                    .await
                    .finish(&receipts, &Action::Acknowledge)
                    .await
                    .is_err()
                {}
            }
        });
    }
    history
}

fn work_of(history: &[Work], tenant: u32) -> Vec<Work> {
    history
        .iter()
        .copied()
        .filter(|work| work.tenant == tenant)
        .collect()
}

#[test]
fn a_tenant_with_slow_jobs_leaves_workers_for_another() {
    run(1, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        world.produce_many(1_000, of_tenant(0));
        let history = start_workers(
            &world,
            1,
            |tenant| if tenant == 0 { secs(5) } else { ms(10) },
        );
        sleep(secs(1)).await;
        assert_eq!(history.lock().len(), 10);

        world.produce_many(200, of_tenant(1));
        sleep(secs(6)).await;

        assert_eq!(work_of(&history.lock(), 1).len(), 200);
    });
}

/// Asserts that the work of this time has kept its limits, and has made use of them.
#[track_caller]
fn assert_kept(history: &[Work], limits: DeliveryLimits, time: Duration) {
    if let Some(limit) = limits.max_in_flight {
        let open_at = |at| {
            history
                .iter()
                .filter(|work| (work.began..work.ended).contains(&at))
                .count()
        };
        let most = history.iter().map(|work| open_at(work.began)).max();
        assert_eq!(most, Some(limit.get() as usize));
    }
    if let Some(rate) = limits.rate {
        // The burst, and the varying time of a write to the log.
        let tolerance = ms(120);
        let mut due = history[0].began;
        for work in history {
            assert!(due <= work.began + tolerance, "{limits:?}");
            due = due.max(work.began) + rate.interval();
        }
        let used = history.len() as f64 / (rate.per_second() * time.as_secs_f64());
        assert!(used > 0.8, "{used} of {limits:?}");
    }
}

#[test]
fn the_limits_hold_for_all_workers_and_through_takeovers() {
    for limits in [
        in_flight(3),
        per_second(0.2),
        per_second(8.0),
        per_second(50.0),
    ] {
        for spec in [
            limited(limits, DeliveryLimits::NONE),
            limited(DeliveryLimits::NONE, limits),
        ] {
            run(2, async {
                let world = World::start(spec.clone(), SMALL_NODE).await;
                for tenant in 0..2 {
                    world.produce_many(2_000, of_tenant(tenant));
                }
                let history = start_workers(&world, 4, |_| ms(fastrand::u64(20..100)));
                for _ in 0..3 {
                    sleep(secs(3)).await;
                    world.crash().await;
                    sleep(secs(3)).await;
                    // The previous owner goes on until it is fenced.
                    world.start_owner();
                }
                let history = history.lock();
                assert_kept(&history, spec.limits, secs(18));
                for tenant in 0..2 {
                    assert_kept(&work_of(&history, tenant), spec.tenant_limits, secs(18));
                }
            });
        }
    }
}

#[test]
fn a_limit_is_named_and_a_change_applies_to_a_waiting_worker() {
    let with_limit = |kind, value: u32| {
        let rate = per_second(0.001 * f64::from(value));
        match kind {
            LimitKind::MaxInFlight => limited(in_flight(value), DeliveryLimits::NONE),
            LimitKind::Rate => limited(rate, DeliveryLimits::NONE),
            LimitKind::TenantMaxInFlight => limited(DeliveryLimits::NONE, in_flight(value)),
            LimitKind::TenantRate => limited(DeliveryLimits::NONE, rate),
            LimitKind::TenantMemory | LimitKind::Push => unreachable!("they are not settings"),
        }
    };
    for kind in [
        LimitKind::MaxInFlight,
        LimitKind::Rate,
        LimitKind::TenantMaxInFlight,
        LimitKind::TenantRate,
    ] {
        run(3, async {
            let world = World::start(with_limit(kind, 1), SMALL_NODE).await;
            world.produce_many(2, JOB);
            world.scan().await;
            assert!(world.status().await.figures.limited_by.is_empty());
            assert_eq!(world.receive_many(2, secs(1)).await.len(), 1);

            let asked_at = Instant::now();
            let refused = world.queue().await.receive(request(1, ms(100))).await;
            assert!(refused.unwrap().messages().is_empty());
            assert!(asked_at.elapsed() < ms(200), "{kind:?}");
            let status = world.status().await;
            assert_eq!(status.figures.limited_by, [kind].into());
            assert_eq!(status.figures.workable, Some(1));

            let raise = async {
                sleep(ms(100)).await;
                world.set_spec(with_limit(kind, 100_000)).await;
            };
            let (message, ()) = tokio::join!(world.receive(ms(200)), raise);
            assert_eq!(message.unwrap().delivery_count, 1);
            assert!(world.status().await.figures.limited_by.is_empty());
        });
    }
}

#[test]
fn blocked_delayed_and_paused_messages_are_not_workable() {
    run(4, async {
        let world = World::start(spec(QueueOrder::Key), SMALL_NODE).await;
        for key in 0..3 {
            world.produce_many(100, keyed(key));
        }
        world.produce(delayed(secs(600)));
        world.scan().await;
        assert_eq!(world.status().await.figures.workable, Some(3));

        let failed = world.receive(secs(1)).await.unwrap();
        let failure = Action::Fail {
            min_delay: secs(600),
            reason: None,
        };
        world.finish(&failed, &failure).await;
        world.receive(secs(1)).await.unwrap();
        assert_eq!(world.status().await.figures.workable, Some(2));

        world
            .set_spec(QueueSpec {
                is_paused: true,
                ..spec(QueueOrder::Key)
            })
            .await;
        assert_eq!(world.status().await.figures.workable, Some(1));
    });
}

#[test]
fn the_records_of_limited_tenants_leave_memory_for_another() {
    for tenants in [1, 100] {
        for delay in [Duration::ZERO, secs(1)] {
            run(5, async {
                let large = |tenant| Job {
                    value_bytes: 6_000,
                    ..of_tenant(tenant)
                };
                let world =
                    World::start(limited(DeliveryLimits::NONE, in_flight(1)), 1 << 20).await;
                for number in 0..300 {
                    world.produce(Job {
                        delay,
                        ..large(number % tenants)
                    });
                }
                for _ in 0..tenants {
                    let message = world.receive(secs(5)).await.unwrap();
                    world.finish(&message, &Action::Extend(secs(3_600))).await;
                }
                assert!(world.receive(secs(5)).await.is_none());

                world.produce_many(100, large(tenants));

                assert_eq!(
                    world.drain(secs(1)).await.len(),
                    100,
                    "{tenants} tenants, {delay:?}"
                );
            });
        }
    }
}

#[test]
fn backpressure_holds_back_only_retries_and_the_tenants_that_it_names() {
    run(6, async {
        let world = World::start(spec(QueueOrder::None), SMALL_NODE).await;
        let mut ids = Vec::new();
        for tenant in 0..2 {
            world.produce(of_tenant(tenant));
            ids.push(world.drain(secs(1)).await[0].tenant);
        }
        world.produce_many(10, of_tenant(2));
        world.scan().await;
        let failed = world.receive_many(10, secs(1)).await;
        world.finish_many(&failed, &fail("refused")).await;
        world.queue().await.set_backpressure(Backpressure {
            rates: [(
                Traffic::FirstAttempts(ids[0]),
                DeliveryRate::new(5.0).unwrap(),
            )]
            .into(),
            failing_tenants: [ids[1]].into(),
            max_likely_to_fail: Some(4),
        });
        for tenant in 0..3 {
            world.produce_many(10, of_tenant(tenant));
        }
        sleep(secs(1)).await;

        let messages = world.receive_many(100, secs(1)).await;

        let new_of = |tenant| {
            messages
                .iter()
                .filter(|message| message.failures == 0 && tenant_of(message) == tenant)
                .count()
        };
        assert_eq!(new_of(0), 1);
        assert_eq!(new_of(2), 10);
        assert_eq!(messages.len(), 1 + 10 + 4);
        assert_eq!(
            world.queue().await.status().figures.limited_by,
            [LimitKind::Push].into()
        );
        assert!(world.receive(ms(150)).await.is_none());
        assert_eq!(tenant_of(&world.receive(ms(100)).await.unwrap()), 0);
    });
}

#[test]
fn a_limited_worker_gets_no_error_although_the_backlog_fills_the_memory() {
    run(7, async {
        let world = World::start(limited(DeliveryLimits::NONE, per_second(0.01)), 100_000).await;
        world.produce_many(20_000, JOB);
        world.ack(&world.receive(secs(1)).await.unwrap()).await;

        let received = world.queue().await.receive(request(1, secs(60))).await;

        assert!(received.unwrap().messages().is_empty());
        assert!(world.status().await.figures.read_ahead_limited);
    });
}

#[test]
fn many_tenants_get_their_rates_and_are_forgotten_afterwards() {
    run(8, async {
        let world = World::start(limited(DeliveryLimits::NONE, per_second(0.5)), SMALL_NODE).await;
        for number in 0..1_500 {
            world.produce(of_tenant(number / 3));
        }
        let history = start_workers(&world, 10, |_| ms(10));
        sleep(secs(3)).await;
        assert_eq!(history.lock().len(), 1_000);

        sleep(secs(6)).await;

        assert_eq!(history.lock().len(), 1_500);
        assert_eq!(
            world
                .queue()
                .await
                .0
                .lock()
                .engine
                .view()
                .state
                .rates
                .size(),
            0
        );
    });
}

#[test]
fn the_reminders_of_one_limited_tenant_do_not_put_those_of_another_behind_its_backlog() {
    run(9, async {
        let world = World::start(limited(DeliveryLimits::NONE, per_second(0.2)), 1 << 20).await;
        let reminder = |tenant, delay| Job {
            delay,
            ..of_tenant(tenant)
        };
        world.produce(reminder(0, secs(2)));
        world.produce_many(100, of_tenant(0));
        world.produce_many(1_000, reminder(1, secs(3)));

        let mut delivered = Vec::new();
        for _ in 0..8 {
            let message = world.receive(secs(10)).await.unwrap();
            world.ack(&message).await;
            delivered.push(number_of(&message));
        }

        assert!(delivered.contains(&0), "{delivered:?}");
    });
}

#[test]
fn the_status_names_a_rate_between_the_requests_that_it_limits() {
    let rate = per_second(50.0);
    for (kind, spec) in [
        (LimitKind::Rate, limited(rate, DeliveryLimits::NONE)),
        (LimitKind::TenantRate, limited(DeliveryLimits::NONE, rate)),
    ] {
        run(20, async {
            let world = World::start(spec, SMALL_NODE).await;
            world.produce_many(500, JOB);
            for _ in 0..10 {
                let messages = world.receive_many(100, secs(1)).await;
                world.finish_many(&messages, &Action::Acknowledge).await;
                sleep(ms(300)).await;
                assert_eq!(world.status().await.figures.limited_by, [kind].into());
            }
            sleep(secs(2)).await;
            assert!(world.status().await.figures.limited_by.is_empty());
        });
    }
}
