//! How the bookie's gRPC service handles invalid requests and stream limits.

use crate::support::{CLUSTER, Server, client, entry, send};
use futures::StreamExt;
use geminga_bookie_client::grpc::batch_encoding::pack_adds;
use geminga_bookie_client::rpc::Add;
use geminga_common::ids::{LedgerId, Term};
use geminga_common::tasks::TaskGroup;
use geminga_proto::bookie::bookie_client::BookieClient;
use geminga_proto::bookie::{AddAnswers, AddRequest, Hello, StatRequest, Target, add_request::Kind};
use geminga_proto::packed::Packed;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

async fn raw(server: &Server) -> BookieClient<Channel> {
    BookieClient::connect(format!("http://{}", server.address)).await.unwrap()
}

fn hello() -> Hello {
    Hello {
        protocol_min: 1,
        protocol_max: 1,
        cluster: CLUSTER.into(),
        bookie: "b1".into(),
        ..Hello::default()
    }
}

fn first(hello: Hello) -> AddRequest {
    AddRequest { kind: Some(Kind::Hello(hello)) }
}

async fn open(server: &Server, messages: Vec<AddRequest>) -> Result<Streaming<AddAnswers>, Status> {
    // Keep the request stream open, so that only the bookie can end the call.
    let messages = futures::stream::iter(messages).chain(futures::stream::pending());
    Ok(raw(server).await.add_stream(messages).await?.into_inner())
}

/// Sends `messages` and returns the error status that ends the stream.
async fn end(server: &Server, messages: Vec<AddRequest>) -> Status {
    let run = async {
        let mut answers = match open(server, messages).await {
            Ok(answers) => answers,
            Err(status) => return status,
        };
        loop {
            match answers.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("it ended as if all were well"),
                Err(status) => return status,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), run).await.expect("the bookie ends it")
}

fn add(entries: u64) -> Add {
    Add {
        ledger: LedgerId(1),
        term: Term(1),
        lac: None,
        lafr: None,
        attributes: None,
        entries: (0..entries).map(|id| entry(1, id, 1000)).collect(),
    }
}

fn batch(packed: Packed) -> AddRequest {
    AddRequest { kind: Some(Kind::Batch(packed)) }
}

#[tokio::test]
async fn wrong_cluster_bookie_or_protocol_is_rejected_with_its_code() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path()).await;
    let refused = |change: fn(&mut Hello)| {
        let mut hello = hello();
        change(&mut hello);
        let messages = vec![first(hello)];
        let server = &server;
        async move { end(server, messages).await }
    };
    let status = refused(|hello| hello.cluster = "other".into()).await;
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().starts_with("GM-5021"), "{status:?}");
    let status = refused(|hello| hello.bookie = "b2".into()).await;
    assert!(status.message().starts_with("GM-5022"), "{status:?}");
    let status = refused(|hello| (hello.protocol_min, hello.protocol_max) = (2, 3)).await;
    assert!(status.message().starts_with("GM-5023"), "{status:?}");
    let target =
        Target { protocol: 1, cluster: "other".into(), bookie: "b1".into(), incarnation: 0, ledger: 1 };
    let status = raw(&server)
        .await
        .stat(StatRequest { target: Some(target), ..Default::default() })
        .await
        .unwrap_err();
    assert!(status.message().starts_with("GM-5021"), "{status:?}");
    let status = raw(&server).await.stat(StatRequest::default()).await.unwrap_err();
    assert!(status.message().starts_with("GM-1003"), "{status:?}");
    server.stop().await;
}

#[tokio::test]
async fn protocol_violation_closes_only_the_offending_stream() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), |c| c.add_stream_bytes = 4000).await;
    let tasks = TaskGroup::new();
    let rpc = client(server.address, &tasks);
    send(&rpc, &server.to(), 9, vec![entry(9, 0, 10)]).await.unwrap().unwrap();
    let incarnation = server.to().incarnation;
    let garbage = Packed { table: vec![7; 500].into(), data: vec![vec![1; 100].into()] };
    let cases = vec![
        vec![batch(pack_adds(incarnation, &[add(1)]))],
        vec![first(hello()), first(hello())],
        vec![first(hello()), AddRequest { kind: None }],
        vec![first(hello()), batch(garbage)],
        // Two adds that together exceed the stream's flow control credit.
        vec![first(hello()), batch(pack_adds(incarnation, &[add(2), add(3)]))],
    ];
    for messages in cases {
        let status = end(&server, messages).await;
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(status.message().starts_with("GM-1003"), "{status:?}");
        send(&rpc, &server.to(), 9, vec![entry(9, 0, 10)]).await.unwrap().unwrap();
    }
    let huge = Packed { table: vec![0; 7 << 20].into(), data: vec![] };
    let status = end(&server, vec![first(hello()), batch(huge)]).await;
    assert_eq!(status.code(), Code::OutOfRange, "above the largest message: {status:?}");
    tasks.stop();
    server.stop().await;
}

#[tokio::test]
async fn the_streams_of_one_client_divide_its_credit() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), |c| c.add_bytes = 32 << 20).await;
    let mut answers = open(&server, vec![first(Hello { add_streams: 4, ..hello() })]).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().welcome.unwrap().credit_bytes, 1 << 20);
    drop(answers);
    server.stop().await;
}

/// A bookie must accept every broker's add stream, so later streams get less flow control credit.
#[tokio::test]
async fn later_streams_get_smaller_credits_and_none_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), |c| {
        c.add_bytes = 40 << 20;
        c.add_stream_bytes = 4 << 20;
        c.streams = 60;
    })
    .await;
    let mut open_ones = Vec::new();
    let mut credits = Vec::new();
    for _ in 0..60 {
        let messages = futures::stream::iter([first(hello())]).chain(futures::stream::pending());
        let mut answers = raw(&server).await.add_stream(messages).await.unwrap().into_inner();
        credits.push(answers.message().await.unwrap().unwrap().welcome.unwrap().credit_bytes >> 10);
        open_ones.push(answers);
    }
    assert_eq!(credits[..2], [4096, 4096], "an eighth of 40 MiB is more than one may have");
    assert!(credits.is_sorted_by(|a, b| a >= b), "{credits:?}");
    assert_eq!(credits.last(), Some(&256));
    drop(open_ones);
    server.stop().await;
}

#[tokio::test]
async fn streams_beyond_the_limit_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), |c| c.streams = 1).await;
    let first_one = open(&server, vec![first(hello())]).await.unwrap();
    let status = end(&server, vec![first(hello())]).await;
    assert!(status.message().starts_with("GM-3001"), "{status:?}");
    drop(first_one);
    server.stop().await;
}
