//! Writes the dead letters of a queue to Kafka.

use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::context::ShareMemberContext;
use crate::state::PendingLetter;
use crate::{DeadLetter, DeadLetterError};

/// The most letters of a queue that are written at the same time.
const MAX_WRITES: usize = 100;

/// Writes the dead letters of a queue until the future is dropped.
pub(super) async fn run(context: Arc<ShareMemberContext>) {
    let mut writes = FuturesUnordered::new();
    loop {
        // Registered before the state is asked, so that no notification is missed.
        let mut work = pin!(context.work.notified());
        work.as_mut().enable();
        while writes.len() < MAX_WRITES
            && let Some(letter) = context.update(|state, _| state.next_letter())
        {
            writes.push(write(&context, letter));
        }
        tokio::select! {
            Some(()) = writes.next() => {}
            () = work => {}
        }
    }
}

async fn write(context: &ShareMemberContext, pending: PendingLetter) {
    let (topic, reason) = (pending.topic, pending.reason);
    let letter = DeadLetter {
        topic: topic.clone(),
        queue: context.queue.name.clone(),
        message: pending.message,
        reason,
    };
    let resources = &context.resources;
    let written = resources.dead_letters.write(letter).await;
    match &written {
        Ok(()) => resources.metrics.count_dead_letter(reason),
        Err(error) => {
            tracing::warn!(%error, %topic, "cannot write a dead letter yet");
        }
    }
    // Somebody has deleted the topic.
    if written == Err(DeadLetterError::TopicNotFound)
        && let Err(error) = resources.node_client.create_letter_topic(&topic).await
    {
        tracing::warn!(%error, "cannot create the topic for dead letters");
    }
    let written = written.map_err(|error| error.to_string());
    context.update(|state, now| state.letter_written(pending.key, written, now));
}
