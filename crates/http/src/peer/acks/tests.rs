//! Tests how delivery acknowledgements are sent to the owner, and sent again after a failure.

use std::net::TcpListener;

use actix_web::{App, HttpResponse, HttpServer, web};
use sluice_cluster::NodeIdentity;
use sluice_types::Incarnation;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::*;
use crate::peer::{PROGRESS_INTERVAL, PeerCredentials, shared_client};

/// A request that an owner receives and answers when the test says so. If the request is dropped,
/// the HTTP server answers that the headers came too late.
type ReceivedAcks = (Vec<AckUpdate>, oneshot::Sender<()>);

/// The owner of responses, on its own port. It does not accept requests yet.
struct TestOwner {
    owner: Owner,
    listener: TcpListener,
}

impl TestOwner {
    fn prepare() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let owner = Owner {
            node: node("owner"),
            address: address.parse().unwrap(),
            epoch: None,
        };
        Self { owner, listener }
    }

    /// Starts to accept requests.
    fn serve(self) -> mpsc::Receiver<ReceivedAcks> {
        let (updates_sender, received) = mpsc::channel(8);
        let hear = move |updates: web::Json<Vec<AckUpdate>>| {
            let (response, responded) = oneshot::channel();
            updates_sender
                .try_send((updates.into_inner(), response))
                .unwrap();
            async move {
                match responded.await {
                    Ok(()) => HttpResponse::NoContent().finish(),
                    Err(_) => HttpResponse::RequestTimeout().finish(),
                }
            }
        };
        let app = move || App::new().route(ACKS_PATH, web::post().to(hear.clone()));
        let server = HttpServer::new(app).workers(1).listen(self.listener);
        tokio::spawn(server.unwrap().run());
        received
    }
}

fn node(name: &str) -> NodeId {
    NodeId {
        name: name.parse().unwrap(),
        incarnation: Incarnation::random(),
    }
}

fn ack_sender() -> AckSender {
    let entry = node("entry");
    let credentials = PeerCredentials::new("sluice".to_owned(), entry.name.clone(), Vec::new());
    let peer_auth = PeerAuth::new(credentials, NodeIdentity::standalone(entry));
    AckSender::new(http_client(), PeerConnector::plain(), peer_auth)
}

fn http_client() -> reqwest::Client {
    shared_client::new_http_client(&PeerConnector::plain()).unwrap()
}

fn updates(count: usize) -> Vec<AckUpdate> {
    let statuses = [AckStatus::Progress, AckStatus::Delivered, AckStatus::Lost];
    let repeated = statuses.into_iter().cycle().take(count);
    let response = Uuid::new_v4();
    repeated
        .map(|status| AckUpdate {
            response_id: response,
            status,
        })
        .collect()
}

#[actix_web::test]
async fn acks_queued_during_a_request_go_with_the_next() {
    let test_owner = TestOwner::prepare();
    let acks = ack_sender();
    let owner = test_owner.owner.clone();
    let mut received = test_owner.serve();
    let updates = updates(9);
    acks.enqueue(&owner, updates[0]);
    let (first, response) = received.recv().await.unwrap();
    assert_eq!(first, updates[..1]);
    for update in &updates[1..] {
        acks.enqueue(&owner, *update);
    }
    response.send(()).unwrap();
    let (rest, response) = received.recv().await.unwrap();
    assert_eq!(rest, updates[1..]);
    response.send(()).unwrap();
    acks.flushed().await;
    acks.enqueue(&owner, updates[0]);
    assert_eq!(received.recv().await.unwrap().0, updates[..1]);
}

#[actix_web::test]
async fn undelivered_acks_are_sent_again_in_order() {
    let test_owner = TestOwner::prepare();
    let acks = ack_sender();
    let owner = test_owner.owner.clone();
    let mut received = test_owner.serve();
    let updates = updates(4);
    acks.enqueue(&owner, updates[0]);
    let pending = received.recv().await.unwrap();
    assert_eq!(pending.0, updates[..1]);
    for update in &updates[1..] {
        acks.enqueue(&owner, *update);
    }
    let (again, response) = received.recv().await.unwrap();
    assert_eq!(again, updates);
    response.send(()).unwrap();
    acks.flushed().await;
}

#[actix_web::test]
async fn a_request_to_the_owner_carries_acks() {
    let test_owner = TestOwner::prepare();
    let acks = ack_sender();
    let owner = test_owner.owner.clone();
    let mut received = test_owner.serve();
    let updates = updates(MAX_PIGGYBACKED + 1);
    for update in &updates {
        acks.enqueue(&owner, *update);
    }
    let piggybacked = acks.piggyback(&owner);
    let read: Vec<AckUpdate> = serde_json::from_str(&piggybacked.header().unwrap()).unwrap();
    assert_eq!(read, updates[..MAX_PIGGYBACKED]);
    let responded = async { Ok::<_, ()>(()) };
    piggybacked.until_response(responded).await.unwrap();
    let (rest, response) = received.recv().await.unwrap();
    assert_eq!(rest, updates[MAX_PIGGYBACKED..]);
    response.send(()).unwrap();
    acks.flushed().await;
    assert!(acks.piggyback(&owner).header().is_none());
}

#[actix_web::test]
async fn piggybacked_acks_are_sent_again_if_the_request_fails() {
    let test_owner = TestOwner::prepare();
    let acks = ack_sender();
    let owner = test_owner.owner.clone();
    let mut received = test_owner.serve();
    let updates = updates(2);
    acks.enqueue(&owner, updates[0]);
    let piggybacked = acks.piggyback(&owner);
    acks.flushed().await;
    let failing = async { Err::<(), _>("the connection broke") };
    assert!(piggybacked.until_response(failing).await.is_err());
    acks.enqueue(&owner, updates[1]);
    let (again, response) = received.recv().await.unwrap();
    assert_eq!(again, updates);
    response.send(()).unwrap();
    acks.flushed().await;

    acks.enqueue(&owner, updates[0]);
    let waiting = async {
        let (again, response) = received.recv().await.unwrap();
        response.send(()).unwrap();
        Ok::<_, ()>(again)
    };
    let again = acks.piggyback(&owner).until_response(waiting).await;
    assert_eq!(again, Ok(updates[..1].to_vec()));
}

#[actix_web::test]
async fn acks_are_sent_again_if_the_owner_did_not_read_them() {
    let test_owner = TestOwner::prepare();
    let acks = ack_sender();
    let owner = test_owner.owner.clone();
    let mut received = test_owner.serve();
    let updates = updates(1);
    acks.enqueue(&owner, updates[0]);
    let piggybacked = acks.piggyback(&owner);
    let url = format!("http://{}{ACKS_PATH}", owner.address);
    let builder = http_client().post(url).json(&updates);
    let responding = piggybacked.until_response(shared_client::send_request(builder));
    let (given_up, unread) = tokio::join!(responding, async { received.recv().await.map(drop) });
    assert!(given_up.is_err() && unread.is_some());
    for is_read in [false, true] {
        let again = timeout(ACK_TIMEOUT, received.recv()).await.unwrap();
        let (again, response) = again.unwrap();
        assert_eq!(again, updates);
        if is_read {
            response.send(()).unwrap();
        }
    }
    acks.flushed().await;
}

#[actix_web::test]
async fn expired_acks_are_dropped() {
    let acks = ack_sender();
    // A port that was free could be taken by another test.
    let owner = Owner {
        address: "127.0.0.1:1".parse().unwrap(),
        ..TestOwner::prepare().owner
    };
    let began = Instant::now();
    acks.enqueue(&owner, updates(1)[0]);
    acks.flushed().await;
    assert!(began.elapsed() >= ACK_TIMEOUT);
    assert!(acks.lock().is_empty());
}

/// Takes the reports that wait for a request to this owner.
async fn take_updates(acks: &AckSender, owner: &Owner) -> Vec<AckUpdate> {
    let piggybacked = acks.piggyback(owner);
    let header = piggybacked.header();
    let responded = async { Ok::<_, ()>(()) };
    piggybacked.until_response(responded).await.unwrap();
    header.map_or_else(Vec::new, |header| serde_json::from_str(&header).unwrap())
}

#[tokio::test(start_paused = true)]
async fn progress_is_reported_until_the_client_has_the_response() {
    let acks = ack_sender();
    let owner = TestOwner::prepare().owner;
    let responses = ResponsesInProgress::new(&acks);
    let ids = [Uuid::new_v4(), Uuid::new_v4()];
    let [delivered, lost] = ids.map(|response_id| responses.add(response_id, owner.clone()));
    for _ in 0..3 {
        sleep(PROGRESS_INTERVAL).await;
        yield_now().await;
        let updates = take_updates(&acks, &owner).await;
        let is_progress = |update: &AckUpdate| update.status == AckStatus::Progress;
        assert!(
            updates.len() == 2 && updates.iter().all(is_progress),
            "{updates:?}"
        );
    }
    Box::new(delivered).ack();
    drop(lost);
    let statuses = [AckStatus::Delivered, AckStatus::Lost];
    let results = ids.into_iter().zip(statuses);
    let results = results.map(|(response_id, status)| AckUpdate {
        response_id,
        status,
    });
    assert_eq!(
        take_updates(&acks, &owner).await,
        results.collect::<Vec<_>>()
    );
    sleep(2 * PROGRESS_INTERVAL).await;
    assert_eq!(take_updates(&acks, &owner).await, []);
}
