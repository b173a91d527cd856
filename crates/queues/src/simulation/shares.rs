//! Tests that no tenant and no repair can take all the memory for entries.

use super::*;

/// About 500 entries fit.
const MEMORY: u64 = 400_000;
const HOUR: Duration = Duration::from_secs(3_600);
const FAILING: u32 = 1;
const HEALTHY: u32 = 0;

fn with_tenants(order: QueueOrder) -> QueueSpec {
    QueueSpec {
        order,
        tenant_header: Some(TENANT_HEADER.to_owned()),
        ..default_spec()
    }
}

/// Produces jobs of a tenant that each have a key of their own.
fn produce_for(world: &World, tenant: u32, count: u32, job: Job) {
    for _ in 0..count {
        world.produce(Job {
            key: Some(world.produced.load(Relaxed)),
            tenant: Some(tenant),
            ..job
        });
    }
}

/// Checks that new jobs of another tenant all come within a second.
async fn assert_others_are_served(world: &World, job: Job) {
    let first = world.produced.load(Relaxed);
    produce_for(world, HEALTHY, 20, job);
    assert_eq!(
        numbers(&world.drain(secs(1)).await),
        Vec::from_iter(first..first + 20)
    );
}

/// Returns a world in which one tenant has used its share.
async fn fail_one_tenant(order: QueueOrder, action: &Action, jobs: u32, memory: u64) -> Arc<World> {
    let world = World::start(with_tenants(order), memory).await;
    produce_for(&world, FAILING, jobs, JOB);
    world.finish_all(action, secs(30)).await;
    assert_others_are_served(&world, JOB).await;
    world.crash().await;
    assert_others_are_served(&world, JOB).await;
    assert!(!world.status().await.is_full);
    world
}

#[test]
fn a_tenant_whose_jobs_all_fail_stops_no_other_and_loses_nothing() {
    let cases = [
        (QueueOrder::None, fail_for(HOUR)),
        (QueueOrder::Key, fail_for(HOUR)),
        (QueueOrder::Key, postpone_for(HOUR)),
    ];
    for (order, action) in cases {
        run(1, async {
            let world = fail_one_tenant(order, &action, 2_000, MEMORY).await;
            sleep(HOUR).await;
            assert_eq!(
                numbers(&world.drain(secs(5)).await),
                Vec::from_iter(0..2_000)
            );
        });
    }
}

#[test]
fn twenty_tenants_that_fail_one_after_the_other_stop_no_other() {
    run(2, async {
        let world = World::start(with_tenants(QueueOrder::None), 4 * MEMORY).await;
        for tenant in 1..=20 {
            produce_for(&world, tenant, 800, JOB);
            world.finish_all(&fail_for(HOUR), secs(2)).await;
        }
        assert_others_are_served(&world, JOB).await;
    });
}

#[test]
fn a_tenant_that_is_held_back_leaves_the_cache_to_the_others() {
    run(3, async {
        let world = World::start(with_tenants(QueueOrder::Key), MEMORY).await;
        let large = Job {
            value_bytes: 10_000,
            ..JOB
        };
        produce_for(&world, FAILING, 1_000, large);
        world.finish_all(&fail_for(HOUR), secs(5)).await;
        produce_for(&world, HEALTHY, 200, large);
        assert_eq!(
            numbers(&world.drain(secs(2)).await),
            Vec::from_iter(1_000..1_200)
        );
    });
}

#[test]
fn the_failing_reminders_of_a_tenant_do_not_delay_those_of_another() {
    for order in [QueueOrder::None, QueueOrder::Key] {
        run(4, async {
            let world = World::start(with_tenants(order), MEMORY).await;
            let start = Instant::now();
            produce_for(&world, HEALTHY, 20, delayed(secs(120)));
            produce_for(&world, FAILING, 1_200, delayed(secs(30)));
            world.finish_all(&fail_for(HOUR), secs(40)).await;
            assert_others_are_served(&world, JOB).await;

            // From here on, the reminders in the backlog need their copies.
            world.broker.delete_records(&partition(TOPIC, 0), 1_240);
            world.crash().await;
            tokio::time::sleep_until(start + secs(120)).await;
            assert_eq!(numbers(&world.drain(secs(1)).await), Vec::from_iter(0..20));

            sleep(HOUR).await;
            assert_eq!(
                numbers(&world.drain(secs(5)).await),
                Vec::from_iter(20..1_220)
            );
        });
    }
}
