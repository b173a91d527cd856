//! Defines the commands with which operators inspect a queue, repair it and go back in time.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sluice_queues::{
    ActionResult, BulkRequest, Cancelled, CancelledMessages, DeadLetter, DeadLetterAction,
    InspectedMessage, Intervention, JobPosition, PageRequest, ReasonCounts, ReplayId,
    ReplaySelection, ReplayStatus, ResultPage, SearchCursor, Selector, TakenDeadLetters,
};
use sluice_types::TopicName;

use super::{CallError, Effect, Here, OwnerCall, ToQueue};

fn effect_of(request: &BulkRequest) -> Effect {
    if request.is_preview {
        Effect::Read
    } else {
        Effect::WriteOnce
    }
}

/// The command to look up a page of messages.
#[derive(Clone, Serialize, Deserialize)]
pub struct FindMessages {
    pub selector: Selector,
    pub page: PageRequest,
}

impl OwnerCall for FindMessages {
    const NAME: &'static str = "queue/messages";

    type To = ToQueue;
    type Output = ResultPage<InspectedMessage>;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self { selector, page } = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move { queue.find_messages(&selector, &page, end).await })
            .await
    }
}

/// The command to act on the message at a position.
#[derive(Clone, Serialize, Deserialize)]
pub struct Intervene {
    pub position: JobPosition,
    pub intervention: Intervention,
}

impl OwnerCall for Intervene {
    const NAME: &'static str = "queue/intervene";

    type To = ToQueue;
    type Output = ActionResult;

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let it = self.clone();
        let queue = here.queue();
        here.run_authorized(async move { queue.intervene(&it.position, &it.intervention).await })
            .await
    }
}

/// The command to end the message at a position.
#[derive(Clone, Serialize, Deserialize)]
pub struct Cancel(pub JobPosition);

impl OwnerCall for Cancel {
    const NAME: &'static str = "queue/cancel";

    type To = ToQueue;
    type Output = Cancelled;

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self(position) = self.clone();
        let queue = here.queue();
        here.run_authorized(async move { queue.cancel(&position).await })
            .await
    }
}

/// The command to end the selected messages.
#[derive(Clone, Serialize, Deserialize)]
pub struct CancelSelected(pub BulkRequest);

impl OwnerCall for CancelSelected {
    const NAME: &'static str = "queue/cancel-selected";

    type To = ToQueue;
    type Output = CancelledMessages;

    fn effect(&self) -> Effect {
        effect_of(&self.0)
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self(request) = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move { queue.cancel_selected(&request, end).await })
            .await
    }
}

/// The command to list a page of open dead letters.
#[derive(Clone, Serialize, Deserialize)]
pub struct ListDeadLetters {
    pub selector: Selector,
    pub page: PageRequest,
}

impl OwnerCall for ListDeadLetters {
    const NAME: &'static str = "queue/dead-letters";

    type To = ToQueue;
    type Output = ResultPage<DeadLetter>;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self { selector, page } = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move { queue.list_dead_letters(&selector, &page, end).await })
            .await
    }
}

/// The command to count open dead letters by reason.
#[derive(Clone, Serialize, Deserialize)]
pub struct CountDeadLetters {
    pub selector: Selector,
    pub page: PageRequest,
}

impl OwnerCall for CountDeadLetters {
    const NAME: &'static str = "queue/count-dead-letters";

    type To = ToQueue;
    type Output = ReasonCounts;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self { selector, page } = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move { queue.count_dead_letters(&selector, &page, end).await })
            .await
    }
}

/// The command to redrive or discard the selected dead letters.
#[derive(Clone, Serialize, Deserialize)]
pub struct TakeDeadLetters {
    pub request: BulkRequest,
    pub action: DeadLetterAction,
}

impl OwnerCall for TakeDeadLetters {
    const NAME: &'static str = "queue/take-dead-letters";

    type To = ToQueue;
    type Output = TakenDeadLetters;

    fn effect(&self) -> Effect {
        effect_of(&self.request)
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self { request, action } = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move { queue.take_dead_letters(&request, action, end).await })
            .await
    }
}

/// The command to list the topics that were taken out, and may still have unfinished or dead jobs.
#[derive(Serialize, Deserialize)]
pub struct ListRemovedTopics;

impl OwnerCall for ListRemovedTopics {
    const NAME: &'static str = "queue/removed-topics";

    type To = ToQueue;
    type Output = BTreeSet<TopicName>;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        here.run_authorized(async move { Ok(queue.removed_topics().await) })
            .await
    }
}

/// The command to show what a replay would do.
#[derive(Clone, Serialize, Deserialize)]
pub struct PreviewReplay {
    pub id: Option<ReplayId>,
    pub selection: ReplaySelection,
    pub after: Option<SearchCursor>,
}

impl OwnerCall for PreviewReplay {
    const NAME: &'static str = "queue/preview-replay";

    type To = ToQueue;
    type Output = ReplayStatus;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let it = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move {
            let id = it
                .id
                .unwrap_or_else(|| queue.default_replay_id(&it.selection));
            queue
                .preview_replay(&id, &it.selection, it.after.as_ref(), end)
                .await
        })
        .await
    }
}

/// The command to start a replay, unless the queue knows its id.
#[derive(Clone, Serialize, Deserialize)]
pub struct StartReplay {
    pub id: Option<ReplayId>,
    pub selection: ReplaySelection,
}

impl OwnerCall for StartReplay {
    const NAME: &'static str = "queue/start-replay";

    type To = ToQueue;
    type Output = ReplayStatus;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let it = self.clone();
        let queue = here.queue();
        let end = here.call.deadline().instant();
        here.run_authorized(async move {
            let id = it
                .id
                .unwrap_or_else(|| queue.default_replay_id(&it.selection));
            queue.start_replay(&id, &it.selection, end).await
        })
        .await
    }
}

#[derive(Serialize, Deserialize)]
pub struct ListReplays;

impl OwnerCall for ListReplays {
    const NAME: &'static str = "queue/replays";

    type To = ToQueue;
    type Output = Vec<ReplayStatus>;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let queue = here.queue();
        here.run_authorized(async move { Ok(queue.replays()) })
            .await
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct StopReplay(pub ReplayId);

impl OwnerCall for StopReplay {
    const NAME: &'static str = "queue/stop-replay";

    type To = ToQueue;
    type Output = ReplayStatus;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToQueue>) -> Result<Self::Output, CallError> {
        let Self(id) = self.clone();
        let queue = here.queue();
        here.run_authorized(async move { queue.stop_replay(&id).await })
            .await
    }
}
