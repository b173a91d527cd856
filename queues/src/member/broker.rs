//! Sends the requests of a member to one broker, one at a time.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::{sleep, sleep_until};

use super::context::ShareMemberContext;
use super::retry::FailureCount;
use crate::kafka::{BrokerId, Error, ShareSession};
use crate::state::BrokerStep;

/// Serves a broker as long as it leads a partition of the queue.
pub(super) async fn run(context: Arc<ShareMemberContext>, broker: BrokerId, member_id: String) {
    let mut failures = FailureCount::default();
    context.wait_until_ready().await;
    while context.update(|state, _| state.is_leader(broker)) {
        let client = &context.resources.client;
        let group = &context.queue.name;
        let served = match ShareSession::connect(client, broker, group, &member_id).await {
            Ok(session) => serve(&context, broker, session, &mut failures).await,
            Err(error) => Err(error),
        };
        let Err(error) = served else { break };
        let delay = failures.add("the connection to a broker is lost", &error);
        context.update(|state, now| {
            state.broker_lost(broker, now);
            state.set_problem(error.into(), now);
        });
        sleep(delay).await;
    }
}

/// Sends requests until the connection is lost, or until the broker leads no partition any more.
async fn serve(
    context: &ShareMemberContext,
    broker: BrokerId,
    mut session: ShareSession,
    failures: &mut FailureCount,
) -> Result<(), Error> {
    context.update(|state, _| state.broker_connected(broker));
    loop {
        // If the member had to join again, it is not ready for a moment.
        context.wait_until_ready().await;
        // Registered before the state is asked, so that no notification is missed.
        let mut work = pin!(context.work.notified());
        work.as_mut().enable();
        let can_fetch = !context.resources.memory.is_full();
        match context.update(|state, now| state.next_step(broker, can_fetch, now)) {
            BrokerStep::Fetch(partitions, limits) => {
                let response = session.fetch(&partitions, limits).await?;
                failures.reset();
                context.update(|state, now| state.fetched(broker, response, now));
            }
            BrokerStep::Acknowledge(acks) => {
                let response = session.acknowledge(&acks).await?;
                context.update(|state, now| state.acknowledged(broker, &response, now));
            }
            BrokerStep::Wait(None) => tokio::select! {
                () = work => {}
                error = session.closed() => return Err(error),
            },
            BrokerStep::Wait(Some(until)) => tokio::select! {
                () = work => {}
                () = sleep_until(until) => {}
                error = session.closed() => return Err(error),
            },
            BrokerStep::Leave => return Ok(()),
        }
    }
}
