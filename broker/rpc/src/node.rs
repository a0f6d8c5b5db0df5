//! A broker's handlers, and its calls and streams to named brokers.

use crate::departure::{GRACE, Relayed, departure, until};
use crate::handshake::Service;
use crate::header::{Caller, Header, Kind};
use crate::message::{HEADER, Wire, decode_call, put_call};
#[cfg(feature = "test-util")]
use crate::protobuf::schema::Schema;
use crate::protobuf::{decode, encode};
use crate::remote::{self, Outbox, Remote};
use crate::stream::{Opening, Sender, Stream};
use crate::transport::{CallError, Membership, PeerLink, PeerStream, StreamTransport, Transfer};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;

/// The unread commands at which an owner grants no more credit. The windows of producers are smaller.
const COMMAND_BYTES_MAX: usize = 16 << 20;

/// A request that is sent at most once, and has one answer. Add fields and variants only at the end.
pub trait Call: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Selects the handler.
    const KIND: Kind;

    /// The connections on which it is sent.
    fn service(&self) -> Service {
        Service::Control
    }

    /// Whether the answer is awaited even from a broker that has left the cluster.
    fn is_for_any_broker(&self) -> bool {
        false
    }
}

/// The details of a call from another broker.
pub struct Incoming {
    /// `None` for that broker's own work.
    pub caller: Option<Caller>,
    /// The payload.
    pub body: Bytes,
}

/// A call, or the first frame of a connection.
struct Arrival {
    header: Header,
    rest: Bytes,
}

impl Arrival {
    fn parse(frame: Bytes) -> Option<Self> {
        Some(Self { header: decode(HEADER, &mut &frame[..])?, rest: frame })
    }

    fn message<T: DeserializeOwned>(&self) -> Option<(T, Bytes)> {
        decode_call(self.rest.clone())
    }
}

pub(crate) fn opening(header: &Header, message: &impl Serialize, body: &[u8]) -> Bytes {
    let mut out = Vec::new();
    encode(HEADER, header, &mut out);
    put_call(message, body, &mut out);
    out.into()
}

fn unregistered() -> CallError {
    CallError::NotSent("the broker has stopped".to_owned())
}

/// Returns `None` if its input is malformed or its target has been dropped.
type Callback<In, Out> = Arc<dyn Fn(In) -> Option<BoxFuture<'static, Out>> + Send + Sync>;
type Attach<O> =
    Callback<(Option<Caller>, O, Sender<<O as Opening>::Notice>), Sender<<O as Opening>::Command>>;

#[derive(Clone)]
enum Handler {
    Call(Callback<Arrival, Option<Bytes>>),
    Bytes(Callback<PeerStream, ()>),
    /// Accepts another broker's stream. The second is the kind's [`Attach`], for streams within this broker.
    Stream(Callback<Arrival, Remote>, Arc<dyn Any + Send + Sync>),
}

/// A broker's end of all calls and streams. It holds the targets of its handlers weakly.
pub struct Rpc {
    /// Carries calls. A standalone server has none.
    pub link: OnceLock<Arc<dyn PeerLink>>,
    /// Carries streams, once the broker serves clients.
    pub transport: OnceLock<Box<dyn StreamTransport>>,
    pub(crate) tasks: TaskGroup,
    members: Arc<dyn Membership>,
    process: u64,
    streams_opened: AtomicU64,
    handlers: RwLock<HashMap<Kind, Handler>>,
    /// Takes the next connection of each stream from another broker.
    accepted: Mutex<HashMap<(u64, u64), mpsc::Sender<PeerStream>>>,
    #[cfg(feature = "test-util")]
    described: Mutex<Vec<fn(&mut Schema)>>,
}

impl Rpc {
    /// `process` is the id under which this broker is among the `members`.
    pub fn new(process: u64, members: Box<dyn Membership>, tasks: TaskGroup) -> Arc<Self> {
        let members = members.into();
        Arc::new(Self {
            link: Default::default(),
            transport: Default::default(),
            tasks,
            members,
            process,
            streams_opened: Default::default(),
            handlers: Default::default(),
            accepted: Default::default(),
            #[cfg(feature = "test-util")]
            described: Mutex::new(vec![Schema::add::<Header>, Schema::add::<remote::Signal>]),
        })
    }

    /// Names a type that `messages.txt` must list. Serving a call or stream does that for all but the answers of calls.
    pub fn describe<T: DeserializeOwned>(&self) {
        #[cfg(feature = "test-util")]
        self.described.lock().push(Schema::add::<T>);
    }

    /// The field numbers of the described types, in the form of `messages.txt`.
    #[cfg(feature = "test-util")]
    pub fn schema(&self) -> String {
        let mut schema = Schema::new();
        self.described.lock().iter().for_each(|add| add(&mut schema));
        schema.to_string()
    }

    /// Answers the calls of one type. `None` closes the caller's connection.
    pub fn serve_calls<
        T: Send + Sync + 'static,
        Q: Call,
        F: Future<Output = Option<Bytes>> + Send + 'static,
    >(
        &self,
        target: &Arc<T>,
        answer: impl Fn(Arc<T>, Q, Incoming) -> F + Send + Sync + 'static,
    ) {
        let target = Arc::downgrade(target);
        let handler = move |it: Arrival| {
            let (request, body) = it.message()?;
            Some(answer(target.upgrade()?, request, Incoming { caller: it.header.caller, body }).boxed())
        };
        self.describe::<Q>();
        self.handlers.write().insert(Q::KIND, Handler::Call(Arc::new(handler)));
    }

    /// Serves the streams of one type without a task: `attach` gets the way back, and returns the commands' target.
    pub fn serve<
        T: Send + Sync + 'static,
        O: Opening,
        F: Future<Output = Sender<O::Command>> + Send + 'static,
    >(
        &self,
        target: &Arc<T>,
        attach: impl Fn(Arc<T>, Option<Caller>, O, Sender<O::Notice>) -> F + Send + Sync + 'static,
    ) {
        let target = Arc::downgrade(target);
        let attach: Attach<O> = Arc::new(move |(caller, open, notices)| {
            Some(attach(target.upgrade()?, caller, open, notices).boxed())
        });
        let local = Arc::new(attach.clone());
        let accept = move |it: Arrival| {
            let (open, _) = it.message()?;
            let (outbox, notices) = Outbox::new();
            let commands = attach((it.header.caller, open, notices))?;
            Some(commands.map(move |to| Remote::new(outbox, O::KEEPS_PAYLOADS, to)).boxed())
        };
        self.describe::<O>();
        self.describe::<<O::Command as Wire>::Described>();
        self.describe::<<O::Notice as Wire>::Described>();
        self.handlers.write().insert(O::KIND, Handler::Stream(Arc::new(accept), local));
    }

    /// Serves each stream of one type in a task, which is dropped when the broker stops.
    pub fn serve_in_tasks<T: Send + Sync + 'static, O: Opening, F: Future + Send + 'static>(
        &self,
        target: &Arc<T>,
        serve: impl Fn(Arc<T>, Option<Caller>, O, Stream<O::Notice, O::Command>) -> F + Send + Sync + 'static,
    ) {
        let tasks = self.tasks.clone();
        self.serve(target, move |target, caller, open: O, notices| {
            let (stream, commands) = Stream::new(notices, COMMAND_BYTES_MAX);
            spawn(&tasks, serve(target, caller, open, stream).map(drop).boxed());
            std::future::ready(commands)
        });
    }

    /// Serves the connections from [`Self::relay`].
    pub fn serve_relays<T: Send + Sync + 'static>(
        &self,
        kind: Kind,
        target: &Arc<T>,
        serve: fn(Arc<T>, PeerStream) -> BoxFuture<'static, ()>,
    ) {
        let target = Arc::downgrade(target);
        let handler = move |stream| Some(serve(target.upgrade()?, stream));
        self.handlers.write().insert(kind, Handler::Bytes(Arc::new(handler)));
    }

    fn handler(&self, kind: Kind) -> Option<Handler> {
        self.handlers.read().get(&kind).cloned()
    }

    /// Answers a call from the link. `None` if it is malformed or has no handler.
    pub async fn answer(&self, request: Bytes) -> Option<Bytes> {
        let arrival = Arrival::parse(request)?;
        let Handler::Call(answer) = self.handler(arrival.header.kind)? else { return None };
        answer(arrival)?.await
    }

    /// Serves a connection from the link. If it opens a stream, this runs until that stream ends.
    pub async fn accept(&self, first: Bytes, stream: PeerStream) -> Option<()> {
        let arrival = Arrival::parse(first)?;
        let Header { kind, stream: id, resumes, .. } = &arrival.header;
        let kind = *kind;
        let id = *id;
        if *resumes {
            let known = self.accepted.lock().get(&id).cloned();
            let Some(known) = known else { return remote::refuse(stream).map(Some).await };
            return known.send(stream).await.ok();
        }
        let (connections, later) = mpsc::channel(1);
        let remote = match self.handler(kind)? {
            Handler::Stream(accept, _) => accept(arrival)?.await,
            Handler::Bytes(serve) => {
                return serve(Relayed::wrap(stream, self.departure(id.0)))?.map(Some).await;
            }
            Handler::Call(_) => return None,
        };
        self.accepted.lock().insert(id, connections);
        until(self.departure(id.0), Box::pin(remote.run_owner(stream, &*self.members, id.0, later))).await;
        self.accepted.lock().remove(&id).map(drop)
    }

    /// Completes shortly after a broker's process has left the cluster, and never for the id 0.
    pub fn departure(&self, process: u64) -> BoxFuture<'static, ()> {
        departure(self.members.clone(), process)
    }

    /// Fails a transfer shortly after its peer has left the cluster.
    fn while_registered<'a, T: Send + 'a>(
        &'a self,
        address: &'a str,
        transfer: Transfer<'a, T>,
    ) -> Transfer<'a, T> {
        let vacated = async move {
            // Most transfers end within this time, and never read the membership.
            tokio::time::sleep(GRACE).await;
            self.members.vacated(address).await;
            tokio::time::sleep(GRACE).await;
        };
        let left = || Err(CallError::NoAnswer("the broker has left the cluster".to_owned()));
        until(vacated, transfer).map(move |result| result.unwrap_or_else(left)).boxed()
    }

    /// The address of a broker's link.
    pub fn address_of(&self, broker: &str) -> Result<String, CallError> {
        Ok(self.members.find(broker).ok_or_else(unregistered)?.0)
    }

    /// Sends a request of this broker once.
    pub async fn ask<A: DeserializeOwned>(
        &self,
        address: &str,
        request: &impl Call,
        timeout: Duration,
    ) -> Result<A, CallError> {
        Ok(self.ask_with(address, None, request, &[], timeout).await?.0)
    }

    /// Like [`Self::ask`], with a caller, and with a payload in each direction.
    pub async fn ask_with<Q: Call, A: DeserializeOwned>(
        &self,
        address: &str,
        caller: Option<Caller>,
        request: &Q,
        body: &[u8],
        timeout: Duration,
    ) -> Result<(A, Bytes), CallError> {
        let header = Header::new(Q::KIND, caller);
        let frame = opening(&header, request, body);
        let link = self.link.get().ok_or_else(unregistered)?;
        let call = link.call(request.service(), address, frame, timeout);
        let answer =
            if request.is_for_any_broker() { call } else { self.while_registered(address, call) }.await?;
        let malformed = || CallError::NoAnswer("the response is malformed".to_owned());
        decode_call(answer).ok_or_else(malformed)
    }

    async fn dial(
        &self,
        address: &str,
        header: &Header,
        open: &impl Serialize,
    ) -> Result<PeerStream, CallError> {
        let transport = self.transport.get().ok_or_else(unregistered)?;
        let connect = transport.open(Service::Protocol, address, opening(header, open, &[]));
        self.while_registered(address, connect).await
    }

    /// Opens a connection for a client's bytes. It is not resumed, and fails when the peer leaves the cluster.
    pub async fn relay(&self, kind: Kind, broker: &str) -> Result<PeerStream, CallError> {
        let (address, process) = self.members.find(broker).ok_or_else(unregistered)?;
        let header = Header { stream: (self.process, 0), ..Header::new(kind, None) };
        let stream = self.dial(&address, &header, &()).await?;
        Ok(Relayed::wrap(stream, self.departure(process)))
    }

    /// Opens a stream to a broker, or with `None` within this one.
    pub(crate) async fn attach<O: Opening>(
        self: &Arc<Self>,
        broker: Option<String>,
        caller: Option<Caller>,
        open: O,
        notices: Sender<O::Notice>,
    ) -> Result<Sender<O::Command>, CallError> {
        let Some(broker) = broker else {
            let Some(Handler::Stream(_, local)) = self.handler(O::KIND) else { return Err(unregistered()) };
            let commands =
                local.downcast_ref::<Attach<O>>().and_then(|attach| attach((caller, open, notices)));
            return Ok(commands.ok_or_else(unregistered)?.await);
        };
        let (address, process) = self.members.find(&broker).ok_or_else(unregistered)?;
        let this = self.clone();
        let stream = (self.process, self.streams_opened.fetch_add(1, Relaxed) + 1);
        let header = Header { stream, ..Header::new(O::KIND, caller) };
        let first = self.dial(&address, &header, &open).await?;
        let (outbox, commands) = Outbox::new();
        this.keep_connected(
            Remote::new(outbox, O::KEEPS_PAYLOADS, notices),
            first,
            header,
            (address, process),
        );
        Ok(commands)
    }

    fn keep_connected(
        self: Arc<Self>,
        remote: Remote,
        first: PeerStream,
        header: Header,
        peer: (String, u64),
    ) {
        let tasks = self.tasks.clone();
        let header = Header { resumes: true, ..header };
        let run = async move {
            let reconnect = || self.dial(&peer.0, &header, &()).boxed();
            let carry = Box::pin(remote.run_caller(first, &*self.members, peer.1, reconnect));
            until(self.departure(peer.1), carry).await;
        };
        spawn(&tasks, run.boxed());
    }
}

fn spawn(tasks: &TaskGroup, work: BoxFuture<'static, ()>) {
    let work = tasks.token().child_token().run_until_cancelled_owned(work);
    tasks.spawn("stream", OnFailure::Log, work.map(drop));
}
