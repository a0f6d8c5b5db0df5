//! Streams and channels in simulated time, on connections that break after a seeded number of bytes.

use crate::*;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending, ready};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, copy, duplex, split};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const HOUR: Duration = Duration::from_secs(3600);

type End = Stream<WithBody<u64>, WithBody<u64>>;

#[derive(serde::Serialize, serde::Deserialize)]
struct Echo;

impl Opening for Echo {
    const KIND: Kind = Kind::Queue;
    type Command = WithBody<u64>;
    type Notice = WithBody<u64>;
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Question;

impl crate::Call for Question {
    const KIND: Kind = Kind::Table;
}

impl Client for Echo {
    type Router = Front;
    type Open = Self;
    type Request = oneshot::Sender<()>;
    type Error = ();

    fn opening(&self) -> Self {
        Self
    }

    fn command(&mut self, id: u64, _: &mut Self::Request) -> Result<WithBody<u64>, ()> {
        Ok(id.into())
    }

    fn receive(&mut self, requests: &mut Requests<Self>, id: WithBody<u64>) -> Result<(), ()> {
        requests.remove(id.0).unwrap().send(())
    }

    fn error(&self, _: RouteError<()>) {}
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Path {
    Local,
    Remote,
    Breaking,
    /// The peer leaves the cluster at this time.
    Leaving(Instant),
}

impl Membership for Path {
    fn find(&self, _: &str) -> Option<(String, u64)> {
        Some((String::new(), 1))
    }

    fn departed(&self, _: u64) -> BoxFuture<'_, ()> {
        self.vacated("")
    }

    fn vacated<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        if let Self::Leaving(at) = self { sleep_until(*at).boxed() } else { pending().boxed() }
    }
}

struct Network(Arc<Rpc>, Option<Mutex<Rng>>);

impl StreamTransport for Network {
    fn open<'a>(&'a self, _: Service, _: &'a str, header: Bytes) -> Transfer<'a, PeerStream> {
        let [(client, near), (far, server)] = [256; 2].map(duplex);
        let owner = self.0.clone();
        let [up, down, delay_s] = [300, 300, 20].map(|max| self.1.as_ref().map(|rng| rng.lock().below(max)));
        let carry = async move {
            let (near, mut to_near) = split(near);
            let (far, mut to_far) = split(far);
            let mut near = near.take(up.unwrap_or(u64::MAX));
            let mut far = far.take(down.unwrap_or(u64::MAX));
            futures::future::select(
                copy(&mut near, &mut to_far).boxed(),
                copy(&mut far, &mut to_near).boxed(),
            )
            .await;
            // The owner notices the break later than the caller.
            drop((near, to_near));
            sleep(Duration::from_secs(delay_s.unwrap_or(0))).await;
        };
        self.0.tasks.spawn("network", OnFailure::Log, async move {
            tokio::join!(carry, owner.accept(header, Box::new(server)));
        });
        ready(Ok(Box::new(client) as PeerStream)).boxed()
    }
}

/// A broker that reaches its own handler by some path.
struct Front(Arc<Rpc>, Path);

impl Router for Front {
    type Error = ();

    fn rpc(&self) -> &Arc<Rpc> {
        &self.0
    }

    fn caller(&self) -> Option<Caller> {
        Some(Caller { role: Some("role".into()), proxy: None, client: "client".into() })
    }

    fn remote_owner<'a>(&'a self, _: &'a Key) -> BoxFuture<'a, Result<Option<String>, ()>> {
        ready(Ok((self.1 != Path::Local).then(String::new))).boxed()
    }
}

/// Also returns the owner's end of each stream.
fn start(path: Path, seed: u64) -> (Front, Key, mpsc::Receiver<End>) {
    let rpc = Rpc::new(1, Box::new(path), TaskGroup::new());
    let (accepted, ends) = mpsc::channel(8);
    let faults = (path == Path::Breaking).then(|| Rng::seeded(seed).into());
    rpc.transport.get_or_init(|| Box::new(Network(rpc.clone(), faults)));
    rpc.serve_in_tasks(&rpc, move |rpc, caller, Echo, end| {
        assert_eq!(caller, Front(rpc, path).caller());
        ready(accepted.try_send(end))
    });
    (Front(rpc, path), Key::Broker(String::new()), ends)
}

/// Each owner answers its share of the requests and leaves. It must see exactly the unanswered ones, in order.
async fn run_owners(path: Path, seed: u64) {
    let (front, key, mut ends) = start(path, seed);
    let channel = Channel::new(front, key, Echo);
    let (replies, answers): (Vec<_>, Vec<_>) = (0..300).map(|_| oneshot::channel()).unzip();
    replies.into_iter().for_each(|reply| _ = channel.push(reply));
    drop(channel);
    for first in [1, 101, 201] {
        let mut end = ends.recv().await.unwrap();
        for id in first..first + 100 {
            assert_eq!(end.receive().await.map(|it| it.0), Some(id), "{path:?}, seed {seed}");
            end.sender.send(id.into());
        }
    }
    futures::future::try_join_all(answers).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_channel_repeats_only_unanswered_requests_after_a_move() {
    for path in [Path::Local, Path::Remote] {
        timeout(HOUR, run_owners(path, 0)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn broken_connections_execute_each_request_once() {
    for seed in 0..50 {
        timeout(HOUR, run_owners(Path::Breaking, seed)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_pauses_stops_the_sender_and_keeps_the_stream() {
    for path in [Path::Local, Path::Remote] {
        let (front, key, mut ends) = start(path, 0);
        let mut reader = front.stream(&key, Echo).await.unwrap();
        let mut end = ends.recv().await.unwrap();
        let payload = Bytes::from(vec![7; 64 << 10]);
        let mut sent = 0;
        while timeout(HOUR / 60, end.sender.ready()).await.is_ok() {
            end.sender.send(WithBody(sent, payload.clone()));
            sent += 1;
            assert!(sent < 64, "{path:?}");
        }
        for expected in 0..sent {
            let WithBody(number, body) = reader.receive().await.unwrap();
            assert!(number == expected && body == payload);
            assert_eq!(body.as_ptr() == payload.as_ptr(), path == Path::Local);
        }
        timeout(Duration::from_millis(1), end.sender.ready()).await.unwrap();
        drop(reader);
        assert!(timeout(Duration::from_millis(1), end.receive()).await.unwrap().is_none());
    }
}

struct Frozen;

impl PeerLink for Frozen {
    fn call<'a>(&'a self, _: Service, _: &'a str, _: Bytes, _: Duration) -> Transfer<'a, Bytes> {
        pending().boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn streams_relays_and_calls_end_when_the_peer_leaves_with_open_connections() {
    let leaves = Instant::now() + HOUR / 60;
    let (front, key, mut ends) = start(Path::Leaving(leaves), 0);
    front.0.link.get_or_init(|| Arc::new(Frozen));
    front.0.serve_relays(Kind::MqttClient, &front.0, |_, stream| pending().map(|()| drop(stream)).boxed());
    let mut near = front.stream(&key, Echo).await.unwrap();
    let mut far = ends.recv().await.unwrap();
    let mut relay = front.0.relay(Kind::MqttClient, "").await.unwrap();
    let waits = [
        near.receive().map(|it| it.is_none()).boxed(),
        far.receive().map(|it| it.is_none()).boxed(),
        relay.read_u8().map(|it| it.is_err()).boxed(),
        front.0.ask::<()>("", &Question, HOUR).map(|it| it.is_err()).boxed(),
    ];
    let ended = futures::future::join_all(waits.map(|wait| wait.map(|failed| (failed, leaves.elapsed()))));
    assert_eq!(timeout(HOUR, ended).await.unwrap(), [(true, crate::departure::GRACE); 4]);
}
