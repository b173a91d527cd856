//! Clients that create, use and end sessions through any node, and check the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sluice_calls::Effect;
use sluice_types::{
    AssignmentStrategy, ConsumerId, CreationStamp, Format, IsolationLevel, OffsetReset, SessionSpec,
};
use tokio::time::sleep;

use crate::cluster::now;
use crate::model::model;
use crate::network::ConnectionError;
use crate::requests::{Action, Failure, Kind, Request, Response, send};
use crate::session::{BATCH, partition};
use crate::{chance, ms};

/// The timeout of sessions that must not expire.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(3_600);

/// What clients must tolerate in a scenario.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tolerance {
    /// No request fails, and no record is repeated.
    #[default]
    Nothing,
    /// Any request may fail, but no record is repeated.
    Downtime,
    /// Uncommitted records are repeated. Requests for sessions in use wait for the next owner, and
    /// fail only if they cannot be repeated or their entry node is lost.
    Failover,
    /// Any request may fail.
    Errors,
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) tolerance: Tolerance,
    /// The nodes to which the load balancer sends requests.
    pub(crate) entry_nodes: BTreeSet<usize>,
    /// The nodes to which some clients keep a connection, by the number of the client.
    pub(crate) kept_nodes: BTreeMap<usize, usize>,
    /// The node to which the load balancer closes its connections.
    pub(crate) lost_node: Option<usize>,
    /// When each client last got records.
    pub(crate) polled_at: BTreeMap<usize, Duration>,
}

pub(crate) fn clients() -> MutexGuard<'static, Clients> {
    static CLIENTS: LazyLock<Mutex<Clients>> = LazyLock::new(Mutex::default);
    CLIENTS.lock()
}

pub(crate) async fn run(number: usize) {
    for count in 0..usize::MAX {
        let client = Client::new(number, count);
        if chance(5) {
            client.subscribe(ms(2_000)).await;
            model().ended.push((client.id, None));
        } else {
            client.use_session().await;
        }
    }
}

/// How often a client polls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// About three times a second.
    Slow,
    /// Without a pause.
    Busy,
}

/// Returns the id of the session that a client creates after `count` others.
pub(crate) fn session_id(number: usize, count: usize) -> ConsumerId {
    format!("c{number}-{count}").parse().unwrap()
}

/// Returns the settings of a session, which has a group of its own.
pub(crate) fn spec(id: &ConsumerId, session_timeout: Duration) -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: id.as_str().parse().unwrap(),
        topics: [partition().topic].into_iter().collect(),
        auto_offset_reset: OffsetReset::Earliest,
        session_timeout,
        auto_commit: false,
        auto_commit_interval: ms(5_000),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

/// Keeps polling one session.
pub(crate) async fn run_steadily(number: usize, pace: Pace) {
    let mut client = Client::new(number, 0);
    let stamp = client.subscribe(LONG_TIMEOUT).await;
    model().set_in_use(&client.id, Some(stamp));
    loop {
        client.poll().await;
        if pace == Pace::Slow {
            sleep(ms(fastrand::u64(..600))).await;
        }
    }
}

struct Client {
    number: usize,
    id: ConsumerId,
    /// The offset after the last response.
    next: i64,
    /// The target of the last seek.
    sought: i64,
    /// The offset after all records that the client has received or passed with a seek.
    end: i64,
    is_assigned: bool,
}

impl Client {
    fn new(number: usize, count: usize) -> Self {
        Self {
            number,
            id: session_id(number, count),
            next: 0,
            sought: 0,
            end: 0,
            is_assigned: false,
        }
    }

    async fn use_session(mut self) {
        let stamp = self.subscribe(LONG_TIMEOUT).await;
        model().set_in_use(&self.id, Some(stamp));
        if chance(2) {
            self.insist(Kind::Use(Action::Assign), Effect::Write).await;
            self.is_assigned = true;
        }
        self.poll().await;
        let most = if self.number.is_multiple_of(2) {
            8
        } else {
            100
        };
        for _ in 0..fastrand::u32(..most) {
            sleep(ms(fastrand::u64(..600))).await;
            match fastrand::u32(..10) {
                0 => self.seek().await,
                1 | 2 => self.commit(Effect::Write).await,
                3 | 4 => self.commit(Effect::WriteOnce).await,
                5 if !self.is_assigned => assert_eq!(self.subscribe(LONG_TIMEOUT).await, stamp),
                _ => self.poll().await,
            }
        }
        model().set_in_use(&self.id, None);
        self.insist(Kind::Delete, Effect::Delete).await;
        model().ended.push((self.id, Some(stamp)));
    }

    async fn subscribe(&self, session_timeout: Duration) -> CreationStamp {
        let spec = spec(&self.id, session_timeout);
        let subscribing = self.insist(Kind::Subscribe(Box::new(spec)), Effect::Read);
        CreationStamp::from_number(subscribing.await.cast_unsigned())
    }

    async fn poll(&mut self) {
        let poll = Kind::Use(Action::Poll {
            after: self.next,
            is_assigned: self.is_assigned,
        });
        let first = self.insist(poll, Effect::Poll).await;
        let id = &self.id;
        assert!(first <= self.end, "{id} skips from {} to {first}", self.end);
        let earliest = match clients().tolerance {
            Tolerance::Nothing | Tolerance::Downtime => self.next,
            Tolerance::Failover | Tolerance::Errors => self.sought,
        };
        assert!(
            first >= earliest,
            "{id} goes back from {earliest} to {first}"
        );
        self.next = first + BATCH;
        self.end = self.end.max(self.next);
        clients().polled_at.insert(self.number, now());
    }

    async fn seek(&mut self) {
        let offset = self.end + 1_000;
        let seek = Kind::Use(Action::Seek { offset });
        self.insist(seek, Effect::Write).await;
        self.next = offset;
        self.sought = offset;
        self.end = offset;
    }

    async fn commit(&self, effect: Effect) {
        let offset = self.next;
        let write = model().new_write(effect == Effect::Write);
        let commit = Kind::Use(Action::Commit { offset, write });
        match self.request(commit, effect).await {
            Ok(_) | Err(Failure::OutcomeUnknown) => {}
            Err(_) => model().refuses(write),
        }
    }

    async fn insist(&self, kind: Kind, effect: Effect) -> i64 {
        loop {
            match self.request(kind.clone(), effect).await {
                Ok(value) => return value,
                Err(_) => sleep(ms(fastrand::u64(..300))).await,
            }
        }
    }

    async fn request(&self, kind: Kind, effect: Effect) -> Response {
        let tolerance = clients().tolerance;
        let kept_node = clients().kept_nodes.get(&self.number).copied();
        let entry = kept_node.unwrap_or_else(|| *fastrand::choice(&clients().entry_nodes).unwrap());
        let timeout = match tolerance {
            Tolerance::Downtime | Tolerance::Errors => ms(fastrand::u64(300..8_000)),
            Tolerance::Nothing | Tolerance::Failover => ms(30_000),
        };
        let request = Request {
            id: self.id.clone(),
            kind: kind.clone(),
            effect,
            timeout,
        };
        let entry_is_lost = async {
            while clients().lost_node != Some(entry) {
                sleep(ms(500)).await;
            }
        };
        let response = tokio::select! {
            response = send(None, entry, request, Duration::ZERO) => match response {
                Ok(response) => response,
                Err(ConnectionError::Refused) => Err(Failure::Unavailable),
                Err(ConnectionError::Reset) => Err(Failure::OutcomeUnknown),
            },
            () = sleep(timeout + ms(100)) => Err(Failure::OutcomeUnknown),
            () = entry_is_lost => Err(Failure::OutcomeUnknown),
        };
        let Err(failure) = response else {
            return response;
        };
        let tolerance = clients().tolerance;
        let is_allowed = match (failure, tolerance) {
            (Failure::NotFound, _) if effect == Effect::Delete => return Ok(0),
            (Failure::NotFound, _) | (_, Tolerance::Nothing) => false,
            (_, Tolerance::Failover) => {
                !matches!(kind, Kind::Use(_))
                    || effect == Effect::WriteOnce && failure == Failure::OutcomeUnknown
                    || clients().lost_node == Some(entry)
            }
            (_, Tolerance::Downtime | Tolerance::Errors) => true,
        };
        tracing::info!(id = %self.id, ?effect, entry, ?failure, "request failed");
        assert!(is_allowed, "{kind:?} of {} ends with {failure:?}", self.id);
        response
    }
}
