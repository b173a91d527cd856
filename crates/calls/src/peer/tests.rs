//! Tests the memory that calls need on their owner.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use sluice_access_rules::Caller;
use sluice_transport::{Client, Lane, Server};
use sluice_types::{Limit, PrincipalName};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::heads::CallHead;
use super::routes::CallBody;
use super::{CallPermit, IncomingCall, credentials};
use crate::node::tests::PlainTcp;
use crate::problem::Code;
use crate::{LocalNode, WhenBusy};

struct Unlimited;

impl CallPermit for Unlimited {
    fn take(&self, _: Option<&PrincipalName>) -> Result<(), Limit> {
        Ok(())
    }

    fn free_permits(&self, _: Option<&PrincipalName>) -> u64 {
        u64::MAX
    }
}

const PADDING_BYTES: usize = 1 << 20;

/// Has the owner read a call of 1 MiB. Returns its body, which keeps its memory.
async fn read_large_call(
    owner: &LocalNode,
    when_busy: WhenBusy,
    record_bytes: Option<usize>,
) -> Result<CallBody<u8>, Code> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let cluster = &owner.config.cluster;
    let client = Client::new(credentials(cluster), PlainTcp, Handle::current());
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
    let mut head = CallHead::of_node("large", owner.identity.node().incarnation, deadline);
    head.record_bytes = record_bytes;
    let call = IncomingCall {
        node: owner,
        head: &head,
        body: call.body,
        entry_node: call.sender,
        received_at: call.received_at,
        when_busy,
        permit: &Unlimited,
    };
    let caller = Caller::for_tests("billing", "write = ['*']");
    let body = call.read::<u8>(Some(&caller)).await;
    let body = body.map_err(|problem| problem.code)?;
    assert_eq!(body.arguments, 7);
    Ok(body)
}

#[tokio::test(flavor = "local")]
async fn the_arguments_of_open_calls_cannot_exceed_the_memory_of_their_owner() {
    let owner = LocalNode::for_tests();
    let limit = owner.config.limits.other_body_bytes() as usize;
    let read = |when_busy| read_large_call(&owner, when_busy, None);
    let mut open = Vec::new();
    let refusal = loop {
        match read(WhenBusy::Serve).await {
            Ok(request) => open.push(request),
            Err(code) => break code,
        }
        assert!(open.len() * PADDING_BYTES <= limit);
    };
    assert_eq!(refusal, Code::Overloaded);

    read(WhenBusy::Acknowledge).await.unwrap();
    open.clear();
    read(WhenBusy::Serve).await.unwrap();
}

#[tokio::test(flavor = "local")]
async fn attached_records_count_in_the_produce_budget_of_their_owner() {
    let owner = LocalNode::for_tests();

    let reading = read_large_call(&owner, WhenBusy::Serve, Some(PADDING_BYTES));
    let attached = reading.await.unwrap().attached.unwrap();

    assert_eq!(attached.json.len(), PADDING_BYTES);
    assert_eq!(owner.guarded.produce_budget().used(), PADDING_BYTES as u64);
}
