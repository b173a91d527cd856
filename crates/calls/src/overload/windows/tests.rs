//! Sends writes through the windows to models of brokers, on a paused clock.

use tokio::time::advance;

use super::*;

const STEP: Duration = Duration::from_millis(20);
const STEPS_PER_SECOND: usize = 50;

/// The time until a refusal is sent, and its `Retry-After`.
const RETRY_DELAY: Duration = Duration::from_millis(1_500);

/// The writes that a broker behind [`PIPELINED`] serves in a second.
const CAPACITY: usize = 200;
const PIPELINED: Link = Link::Pipelined {
    per_step: CAPACITY / STEPS_PER_SECOND,
};
const UNLIMITED_REQUEST: Link = Link::OneRequest {
    per_request: usize::MAX,
};

fn flow(activity: Activity, target: &str) -> Flow {
    Flow {
        principal: None,
        activity,
        target: Some(target.into()),
        group: None,
    }
}

/// The way in which writes travel to a broker.
#[derive(Clone, Copy, Debug)]
enum Link {
    /// Up to so many leave in each step, however many are in flight.
    Pipelined { per_step: usize },
    /// Up to so many leave together, when the previous ones have their responses.
    OneRequest { per_request: usize },
}

struct Write {
    /// `None` if its client has left. The broker serves it nevertheless.
    request: Option<OpenRequest>,
    arrived_at: Instant,
}

struct InFlight {
    write: Write,
    served_at: Instant,
}

struct Broker {
    link: Link,
    round_trip: Duration,
    waiting: VecDeque<Write>,
    in_flight: VecDeque<InFlight>,
}

impl Broker {
    fn new(link: Link, round_trip_ms: u64) -> Self {
        Self {
            link,
            round_trip: Duration::from_millis(round_trip_ms),
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
        }
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.len()
    }

    fn send(&mut self) {
        let most = match self.link {
            Link::Pipelined { per_step } => per_step,
            Link::OneRequest { per_request } if self.in_flight.is_empty() => per_request,
            Link::OneRequest { .. } => 0,
        };
        let served_at = Instant::now() + self.round_trip;
        let sent = self.waiting.drain(..most.min(self.waiting.len()));
        self.in_flight
            .extend(sent.map(|write| InFlight { write, served_at }));
    }

    fn pop_served(&mut self) -> Option<Write> {
        let now = Instant::now();
        let served = self.in_flight.pop_front_if(|it| it.served_at <= now)?;
        Some(served.write)
    }

    fn abandon_older_than(&mut self, patience: Duration) {
        let now = Instant::now();
        let in_flight = self.in_flight.iter_mut().map(|it| &mut it.write);
        let writes = in_flight.chain(&mut self.waiting);
        for write in writes.take_while(|write| now - write.arrived_at >= patience) {
            write.request = None;
        }
    }
}

/// What the clients have seen in a run.
#[derive(Debug, Default)]
struct Counts {
    served: usize,
    refused: usize,
    longest_time: Duration,
}

/// One flow and its brokers.
struct Model {
    windows: Windows,
    brokers: Vec<Broker>,
    /// The brokers to which the writes go in turn.
    destinations: Vec<usize>,
    /// The time after which a client leaves.
    patience: Duration,
    /// When the refused clients send their next writes.
    retry_times: Vec<Instant>,
    sent: usize,
}

impl Model {
    fn new(brokers: impl Into<Vec<Broker>>) -> Self {
        let brokers = brokers.into();
        Self {
            windows: Windows::default(),
            destinations: (0..brokers.len()).collect(),
            brokers,
            patience: Duration::MAX,
            retry_times: Vec::new(),
            sent: 0,
        }
    }

    /// Sends so many writes at once, and returns how many are refused.
    fn send(&mut self, count: usize) -> usize {
        let mut refused = 0;
        for _ in 0..count {
            self.sent += 1;
            let Ok(request) = self.windows.open(flow(Activity::Write, "orders")) else {
                refused += 1;
                continue;
            };
            let broker = self.destinations[self.sent % self.destinations.len()];
            self.brokers[broker].waiting.push_back(Write {
                request: Some(request),
                arrived_at: Instant::now(),
            });
        }
        refused
    }

    async fn step(&mut self, counts: &mut Counts) {
        self.brokers.iter_mut().for_each(Broker::send);
        advance(STEP).await;
        for broker in &mut self.brokers {
            broker.abandon_older_than(self.patience);
            while let Some(write) = broker.pop_served() {
                if let Some(request) = write.request {
                    request.end(Ending::Served);
                    counts.served += 1;
                    counts.longest_time = counts.longest_time.max(write.arrived_at.elapsed());
                }
            }
        }
    }

    /// Sends writes at a fixed rate.
    async fn run(&mut self, seconds: usize, per_second: usize) -> Counts {
        let mut counts = Counts::default();
        for _ in 0..seconds * STEPS_PER_SECOND {
            counts.refused += self.send(per_second / STEPS_PER_SECOND);
            self.step(&mut counts).await;
        }
        counts
    }

    /// Lets each of so many clients send one write after another.
    async fn run_clients(&mut self, seconds: usize, clients: usize) -> Counts {
        let mut counts = Counts::default();
        for _ in 0..seconds * STEPS_PER_SECOND {
            let now = Instant::now();
            self.retry_times.retain(|&at| at > now);
            let open: usize = self.brokers.iter().map(Broker::len).sum();
            let refused = self.send(clients - open - self.retry_times.len());
            self.retry_times.extend(vec![now + RETRY_DELAY; refused]);
            counts.refused += refused;
            self.step(&mut counts).await;
        }
        counts
    }

    fn set_round_trip(&mut self, broker: usize, ms: u64) {
        self.brokers[broker].round_trip = Duration::from_millis(ms);
    }

    /// Starts a window, as a moment of overload on the node does.
    fn refuse_in_backlog(&self) {
        let request = self.windows.open(flow(Activity::Write, "orders")).unwrap();
        request.end(Ending::Refused(Congestion::ThisNode));
    }

    /// Checks, over two drains, that the only broker is fully used and its queue is bounded.
    async fn assert_bounded_at_five_times_the_capacity(&mut self) {
        let counts = self.run(20, 5 * CAPACITY).await;
        assert!(counts.served >= 20 * CAPACITY * 85 / 100, "{counts:?}");
        let round_trip = self.brokers[0].round_trip;
        let bound = MAX_DELAY + 3 * round_trip + STEP;
        assert!(counts.longest_time <= bound, "{counts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn five_times_the_capacity_is_served_at_the_full_rate_with_a_bounded_delay() {
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    let counts = model.run(10, 5 * CAPACITY).await;
    assert_eq!(counts.served, 10 * CAPACITY);
    model.assert_bounded_at_five_times_the_capacity().await;
    let mails = (0..500).map(|_| model.windows.open(flow(Activity::Write, "mails")));
    assert!(mails.collect::<Result<Vec<_>, _>>().is_ok());

    model.run(3, 0).await;
    assert_eq!(model.send(5_000), 0, "a later burst is served");
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_a_distant_or_throttled_broker_is_bounded_too() {
    let throttled = Link::OneRequest {
        per_request: CAPACITY / 2,
    };
    for link in [PIPELINED, throttled] {
        let mut model = Model::new([Broker::new(link, 500)]);
        model.run(15, 5 * CAPACITY).await;
        model.assert_bounded_at_five_times_the_capacity().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_does_not_raise_the_bound_for_long() {
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    model.run(10, 5 * CAPACITY).await;
    model.set_round_trip(0, 1_500);
    model.run(1, 5 * CAPACITY).await;
    model.set_round_trip(0, 20);
    model.run(15, 5 * CAPACITY).await;
    model.assert_bounded_at_five_times_the_capacity().await;
}

#[tokio::test(start_paused = true)]
async fn a_window_outlasts_the_clients_that_have_caused_it() {
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    model.patience = Duration::from_secs(2);
    model.run(7, 5 * CAPACITY).await;
    model.assert_bounded_at_five_times_the_capacity().await;
}

#[tokio::test(start_paused = true)]
async fn a_distant_broker_causes_no_refusal() {
    for link in [PIPELINED, UNLIMITED_REQUEST] {
        let mut model = Model::new([Broker::new(link, 2_000)]);
        assert_eq!(model.run(15, CAPACITY).await.refused, 0, "{link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_always_wait_for_the_request_in_flight_are_not_refused() {
    let mut model = Model::new([Broker::new(UNLIMITED_REQUEST, 600)]);
    let mut counts = Counts::default();
    // Two groups take turns. Each sends its writes just after the request of the other has left.
    model.send(SHORT_LENGTH);
    for _ in 0..20 * STEPS_PER_SECOND {
        model.brokers[0].send();
        counts.refused += model.send(2 * SHORT_LENGTH - model.brokers[0].len());
        model.step(&mut counts).await;
    }
    assert_eq!(counts.longest_time, Duration::from_millis(1_200));
    assert_eq!(counts.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_rare_write_to_a_near_broker_does_not_make_the_distant_ones_look_like_a_queue() {
    let round_trips_ms = [20, 900, 960];
    let mut model = Model::new(round_trips_ms.map(|ms| Broker::new(UNLIMITED_REQUEST, ms)));
    model.destinations = [1, 2].repeat(150);
    model.destinations.push(0);
    assert_eq!(model.run(30, 100).await.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_becomes_slower_causes_no_refusal() {
    let mut model = Model::new([Broker::new(UNLIMITED_REQUEST, 20)]);
    for round_trip_ms in [20, 600, 2_000, 20, 400, 800, 1_200] {
        model.set_round_trip(0, round_trip_ms);
        let counts = model.run(8, CAPACITY).await;
        assert_eq!(counts.refused, 0, "{round_trip_ms} ms");
    }

    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    model.run(1, CAPACITY).await;
    model.set_round_trip(0, 2_000);
    assert_eq!(model.run(8, CAPACITY).await.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_latency_that_has_risen_gradually_is_taken_for_a_queue_only_once() {
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    for round_trip_ms in [20, 200, 400, 600, 800] {
        model.set_round_trip(0, round_trip_ms);
        model.run(1, CAPACITY).await;
    }
    model.run(4, CAPACITY).await;
    assert_eq!(model.run(25, CAPACITY).await.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn refusals_end_and_return_with_the_queue_if_the_broker_stays_distant() {
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    model.run(10, 5 * CAPACITY).await;
    model.set_round_trip(0, 1_000);
    model.run(10, CAPACITY / 2).await;
    assert_eq!(model.run(25, CAPACITY / 2).await.refused, 0);

    model.run(20, 5 * CAPACITY).await;
    model.assert_bounded_at_five_times_the_capacity().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_partition_neither_starts_a_window_nor_keeps_one() {
    for link in [PIPELINED, UNLIMITED_REQUEST] {
        let round_trips_ms = [600, 20, 20, 20, 20, 20];
        let mut model = Model::new(round_trips_ms.map(|ms| Broker::new(link, ms)));
        for round_trip_ms in [600, 3_000, 600] {
            model.set_round_trip(0, round_trip_ms);
            assert_eq!(model.run(4, CAPACITY).await.refused, 0, "{link:?}");
        }

        model.refuse_in_backlog();
        model.run(3, CAPACITY).await;
        assert_eq!(model.run(25, CAPACITY).await.refused, 0, "{link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_within_the_bound_keeps_no_window() {
    let clients = CAPACITY * 2 / 5;
    let mut model = Model::new([Broker::new(PIPELINED, 20)]);
    assert_eq!(model.run_clients(4, clients).await.refused, 0);

    model.refuse_in_backlog();
    model.run_clients(3, clients).await;
    assert_eq!(model.run_clients(25, clients).await.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_few_clients_are_refused_only_for_a_while_after_one_has_given_up() {
    let clients = SHORT_LENGTH / 2;
    let mut model = Model::new([Broker::new(Link::OneRequest { per_request: 1 }, 100)]);
    assert_eq!(model.run_clients(10, clients).await.refused, 0);
    model.brokers[0].waiting[0].request = None;
    assert_ne!(model.run_clients(10, clients).await.refused, 0);
    assert_eq!(model.run_clients(25, clients).await.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn a_queue_on_one_of_two_threads_keeps_its_window() {
    const QUEUE_DELAY: Duration = Duration::from_secs(1);
    let windows = Windows::default();
    let write = || windows.open(flow(Activity::Write, "orders"));
    let mut queue = VecDeque::new();
    for step in 0..20 * STEPS_PER_SECOND {
        // The first write of each step finds the idle thread, and the others find the busy one.
        let mut admitted = (0..5).filter_map(|_| write().ok());
        let prompt = admitted.next();
        queue.extend(admitted);
        if let Some(prompt) = prompt {
            prompt.end(Ending::Served);
        }
        advance(STEP).await;
        if let Some(mut late) = queue.pop_front() {
            late.begin_work();
            late.report_delay(QUEUE_DELAY);
            late.end(Ending::Served);
        }
        if step >= 8 * STEPS_PER_SECOND {
            assert!(
                queue.len() <= SHORT_LENGTH,
                "{} in step {step}",
                queue.len()
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_for_records_is_no_delay() {
    let windows = Windows::default();
    let poll = || windows.open(flow(Activity::Poll, "orders")).unwrap();
    let mut open: VecDeque<_> = (0..200).map(|_| poll()).collect();
    for _ in 0..200 {
        advance(MAX_DELAY).await;
        open.pop_front().unwrap().end(Ending::Served);
        open.push_back(poll());
    }
    drop(open);
    assert!(windows.0.lock().by_flow.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_has_refused_gets_few_requests_for_a_while() {
    let windows = Windows::default();
    let receive = || windows.open(flow(Activity::Receive, "orders"));
    receive().unwrap().end(Ending::Refused(Congestion::Owner));
    let _open: Vec<_> = (0..MIN_WINDOW).map(|_| receive().unwrap()).collect();
    assert_eq!(receive().err(), Some(Congestion::Owner));
    advance(DRAINED_AFTER).await;
    assert!(receive().is_ok());
}

#[tokio::test(start_paused = true)]
async fn clients_that_give_up_keep_a_window_unless_others_are_served_promptly() {
    const PATIENCE: Duration = Duration::from_secs(2);
    let windows = Windows::default();
    let poll = || windows.open(flow(Activity::Poll, "orders"));
    let admitted = || Vec::from_iter((0..2 * MIN_WINDOW).filter_map(|_| poll().ok()));
    poll().unwrap().end(Ending::Refused(Congestion::Owner));
    for _ in 0..10 {
        let leaving = admitted();
        assert_eq!(leaving.len(), MIN_WINDOW);
        advance(PATIENCE).await;
    }

    for _ in 0..3 {
        poll().unwrap().end(Ending::Served);
        let _leaving = admitted();
        advance(PATIENCE).await;
    }
    assert_eq!(admitted().len(), 2 * MIN_WINDOW);
}
