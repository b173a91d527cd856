//! Tests what a call takes to its owner, and back.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use actix_web::http::header::{HeaderName, HeaderValue};
use bytes::Bytes;
use sluice_access_rules::Caller;
use sluice_transport::{Client, Lane, Server};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::credentials;
use super::heads::{CallHead, InputHead, ResponseHead, encode};
use crate::api_definition::Dialect;
use crate::error::Code;
use crate::reply::Reply;
use crate::reply::content_negotiation::ContentEncoding;
use crate::request::context::RequestContext;
use crate::route::{Route, WhenBusy};
use crate::state::AppState;
use crate::tls::PeerConnector;

static ROUTE: Route = Route::for_tests(Method::POST, "/", |_| Box::pin(pending()));
static ACKNOWLEDGEMENT: Route = {
    let mut route = Route::for_tests(Method::POST, "/ack", |_| Box::pin(pending()));
    route.when_busy = WhenBusy::Acknowledge;
    route
};

const PADDING_BYTES: usize = 1 << 20;

/// Has the owner read a call of 1 MiB. Returns the request, which keeps its memory.
async fn read_large_call(
    owner: &Arc<AppState>,
    route: &'static Route,
    input: InputHead,
) -> Result<RequestContext, Code> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let cluster = &owner.config.cluster;
    let client = Client::new(
        credentials(cluster),
        PeerConnector::plain(),
        Handle::current(),
    );
    tokio::spawn(async move {
        let connection = client.connect(&address, Lane::Clients).await.unwrap();
        let body = vec![Bytes::from("7"), vec![b' '; PADDING_BYTES].into()];
        let _ = connection.call(b"", body).await;
    });
    let (stream, _) = listener.accept().await.unwrap();
    let server = Server::new(credentials(cluster), 1);
    let accepted = server.accept(Box::new(stream)).await.unwrap();
    let (sender, mut calls) = mpsc::channel(1);
    let on_call = move |request, responder| sender.try_send((request, responder)).unwrap();
    tokio::spawn(accepted.serve(on_call, pending()));
    let (call, _responder) = calls.recv().await.unwrap();

    let deadline = Instant::now() + Duration::from_secs(60);
    let mut head = CallHead::of_node(route.path, owner.identity.node().incarnation, deadline);
    head.input = Some(input);
    let mut request =
        RequestContext::of_call(Arc::clone(owner), route, head, call, Caller::UNRESTRICTED);
    let number: u8 = request
        .read_arguments()
        .await
        .map_err(|problem| problem.code)?;
    assert_eq!(number, 7);
    Ok(request)
}

#[actix_web::test]
async fn the_arguments_of_open_calls_cannot_exceed_the_memory_of_their_owner() {
    let owner = AppState::for_tests();
    let limit = owner.config.limits.other_body_bytes() as usize;
    let read = |route| read_large_call(&owner, route, InputHead::default());
    let mut open = Vec::new();
    let refusal = loop {
        match read(&ROUTE).await {
            Ok(request) => open.push(request),
            Err(code) => break code,
        }
        assert!(open.len() * PADDING_BYTES <= limit);
    };
    assert_eq!(refusal, Code::Overloaded);

    read(&ACKNOWLEDGEMENT).await.unwrap();
    open.clear();
    read(&ROUTE).await.unwrap();
}

#[actix_web::test]
async fn attached_records_count_in_the_produce_budget_of_their_owner() {
    let owner = AppState::for_tests();
    let input = InputHead {
        record_bytes: Some(PADDING_BYTES),
        ..InputHead::default()
    };

    let request = read_large_call(&owner, &ROUTE, input).await.unwrap();

    assert_eq!(
        request.attached_records().unwrap().json.len(),
        PADDING_BYTES
    );
    assert_eq!(owner.guarded.produce_budget().used(), PADDING_BYTES as u64);
}

#[actix_web::test]
async fn the_client_gets_every_header_that_the_owner_has_set() {
    let name = HeaderName::from_static("x-failed-records");
    let reply = Reply::no_content().header(name.clone(), HeaderValue::from(2));
    let sent = encode(&reply.peer_head(Duration::ZERO));
    let ResponseHead::Served(head) = serde_json::from_slice(&sent).unwrap() else {
        panic!("the call was not served");
    };

    let response = Reply::from_peer(head, Bytes::new())
        .into_client_response(&Dialect::SLUICE, ContentEncoding::Identity, None, None)
        .await;

    assert_eq!(response.headers().get(name).unwrap(), "2");
}
