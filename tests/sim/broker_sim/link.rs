//! Calls and byte streams between brokers.

use crate::network::{Direction, Request, Step, transit};
use crate::process::{Node, Process};
use crate::sim::{Seen, count, spawn};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{join, ready};
use geminga_broker_cluster::placement::requests::Request as Control;
use geminga_broker_gateway::Core;
use geminga_broker_rpc::{CallError, PeerLink, PeerStream, Service, StreamTransport, Transfer, decode_call};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{Notify, watch};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Small, so that frames are often split.
const PIPE_BYTES: usize = 512;

/// A bound port. Connections wait until it has a core.
type Port = (Arc<Process>, watch::Receiver<Option<Arc<Core>>>);

static PORTS: Mutex<BTreeMap<String, Port>> = Mutex::new(BTreeMap::new());
static RESET: Notify = Notify::const_new();

pub(crate) fn bind(address: &str, process: &Arc<Process>) -> watch::Sender<Option<Arc<Core>>> {
    let (serve, core) = watch::channel(None);
    let _previous = PORTS.lock().insert(address.to_owned(), (process.clone(), core));
    serve
}

/// Breaks the connections of all streams. The bytes in transit are lost.
pub(crate) fn reset_streams() {
    RESET.notify_waiters();
}

async fn accept(address: String) -> Result<(Arc<Process>, Arc<Core>), CallError> {
    let (process, mut core) = PORTS.lock()[&address].clone();
    if process.is_dead() {
        return Err(CallError::Refused);
    }
    let core = core.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
    let core = process.run("link listener", ready(core)).await.flatten();
    Ok((process, core.ok_or_else(|| CallError::NotSent("connection reset".to_owned()))?))
}

async fn pump(direction: Direction, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let mut buffer = [0; PIPE_BYTES];
    loop {
        let length = from.read(&mut buffer).await.unwrap_or(0);
        transit(direction).await;
        if length == 0 || to.write_all(&buffer[..length]).await.is_err() {
            return drop(to.shutdown().await);
        }
    }
}

pub(crate) struct Link(pub(crate) Arc<Process>);

impl Link {
    fn request(&self, address: &str, timeout: Duration, step: Option<Step>) -> Request<'_> {
        Request { from: &self.0, to: PORTS.lock()[address].0.node, timeout, step, lane: None }
    }
}

impl PeerLink for Link {
    fn call<'a>(
        &'a self,
        service: Service,
        address: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> Transfer<'a, Bytes> {
        let step = match (service == Service::Control).then(|| decode_call(request.clone())).flatten() {
            Some((Control::Take { .. } | Control::Move { .. } | Control::Split { .. }, _)) => {
                Some(Step::Control)
            }
            Some(_) => None,
            None => Some(Step::Data),
        };
        let accepted = accept(address.to_owned());
        let no_answer = || CallError::NoAnswer("no answer".to_owned());
        let response = self.request(address, timeout, step).send(Box::pin(async move {
            let (process, core) = accepted.await?;
            let answer = process.run("call", core.rpc().answer(request).boxed()).await;
            answer.flatten().filter(|_| !process.is_dead()).ok_or_else(no_answer)
        }));
        response.map(move |it| it.ok_or_else(no_answer)?).boxed()
    }
}

impl StreamTransport for Link {
    fn open<'a>(&'a self, _: Service, address: &'a str, header: Bytes) -> Transfer<'a, PeerStream> {
        Box::pin(async move {
            let accepted =
                self.request(address, CONNECT_TIMEOUT, None).send(accept(address.to_owned()).boxed()).await;
            let (peer, core) =
                accepted.ok_or_else(|| CallError::NotSent("no connection in time".to_owned()))??;
            let [(client, near), (far, server)] = [PIPE_BYTES; 2].map(duplex);
            let from: Node = self.0.node;
            let carry = async move {
                transit((from, peer.node)).await;
                let rpc = core.rpc().clone();
                let near = split(near);
                let far = split(far);
                let serve = async move { rpc.accept(header, Box::new(server)).map(drop).await };
                core.tasks().spawn("stream", OnFailure::Log, serve);
                join(pump((from, peer.node), near.0, far.1), pump((peer.node, from), far.0, near.1)).await;
            };
            spawn(futures::future::select(RESET.notified().boxed(), carry.boxed()).map(drop));
            count(Seen::StreamOpened);
            Ok(Box::new(client) as PeerStream)
        })
    }
}
