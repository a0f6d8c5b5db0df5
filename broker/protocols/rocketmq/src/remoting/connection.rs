//! The event loop of a connection. All its requests run in its task, so responses that are ready together share one write.

use super::context::{Context, Notice};
use super::dispatch::{self, Response};
use super::error::ResponseCode;
use super::frame::{Command, Malformed, frame_size};
use super::transactions;
use crate::calls::{Check, CheckBack};
use crate::grpc::Budgets;
use crate::login::Peer;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_common::budget::{Budget, Permit};
use geminga_common::connections::ConnectionPermit;
use geminga_common::framed::{Input, Output};
use geminga_common::tls::Stream;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// RocketMQ's limit.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// Only frames above this size count against the broker's budget.
const LARGE_BYTES: usize = 64 << 10;
/// The connection stops reading at this many unanswered requests, at this many of their bytes, or of unsent bytes.
const REQUESTS_MAX: usize = 16 << 10;
const REQUEST_BYTES_MAX: usize = 16 << 20;
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// Clients send a heartbeat every 30 s. A connection is closed after a whole interval without a request.
const IDLE_INTERVAL: Duration = Duration::from_secs(120);
/// The connection is closed after this many failed logins in a row.
const REFUSALS_MAX: u32 = 32;
/// How long requests continue after their connection has ended. A client may close it right after a one-way request.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// The most requests to the client that wait for the connection. Their bodies are charged to its budget.
const NOTICES_MAX: usize = 16 << 10;

/// What a connection gets from its server.
pub(crate) struct Shared {
    pub(crate) check_back: Arc<CheckBack>,
    pub(crate) budgets: Budgets,
    /// The broker's budget for clients that are not authenticated.
    pub(crate) anonymous: Budget,
    pub(crate) topic_changes: Arc<dyn TopicChanges>,
}

struct Connection<'a> {
    context: &'a Context,
    input: Input,
    /// The size of the frame that is arriving, once that is known, and its charge.
    arriving: (usize, Option<Permit>),
    /// Each returns the size of its frame.
    requests: FuturesUnordered<BoxFuture<'a, (usize, Response)>>,
    request_bytes: usize,
    output: Output,
    refusals: u32,
    is_active: bool,
}

/// A body that counts against the connection's budget until it is written.
struct ChargedBody {
    body: Bytes,
    _charge: Permit,
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Serves a connection whose first byte is already read.
pub(crate) async fn serve(
    peer: Peer,
    Shared { check_back, budgets, anonymous, topic_changes }: Shared,
    addresses: [SocketAddr; 2],
    first: u8,
    stream: Stream,
    permit: &ConnectionPermit,
) {
    let (notices, sent_notices) = mpsc::channel(NOTICES_MAX);
    let (checks, sent_checks) = mpsc::channel(1);
    let [remote, local] = addresses.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    let closed = peer.deps.core.tasks().token().child_token();
    let _ends_logins = closed.clone().drop_guard();
    let context = Context {
        peer,
        check_back,
        topic_changes,
        remote: remote.to_string(),
        local,
        budget: budgets.connection,
        notices,
        checks,
        closed,
        commits: Default::default(),
        callers: Default::default(),
    };
    let mut input = Input::default();
    input.bytes.extend_from_slice(&[first]);
    let mut connection = Connection {
        context: &context,
        input,
        arriving: Default::default(),
        requests: Default::default(),
        request_bytes: Default::default(),
        output: Default::default(),
        refusals: Default::default(),
        is_active: Default::default(),
    };
    if let Err(Malformed(reason)) =
        connection.run(stream, sent_notices, sent_checks, [&anonymous, &budgets.broker], permit).await
    {
        context.warn(0, &ResponseCode::SystemError.with(format!("{reason}; closing the connection")));
    }
    context.closed.cancel();
    let _finished_or_not = timeout(FINISH_TIMEOUT, connection.requests.count()).await;
}

impl Connection<'_> {
    async fn run(
        &mut self,
        stream: Stream,
        mut notices: mpsc::Receiver<Notice>,
        mut checks: mpsc::Receiver<Box<Check>>,
        budgets: [&Budget; 2],
        permit: &ConnectionPermit,
    ) -> Result<(), Malformed> {
        let (reader, writer) = stream.into_split();
        let context = self.context;
        let meter = &permit.connection().meter;
        let mut reader = meter.clone().wrap(reader);
        let mut writer = meter.clone().wrap(writer);
        let mut idle = pin!(sleep(context.peer.deps.core.config().handshake_timeout()));
        let mut closed = pin!(context.closed.cancelled());
        let mut partial =
            context.peer.deps.core.receive_budget().connection(&context.remote, FRAME_BYTES_MAX);
        let mut is_authenticated = false;
        let mut charging = None::<BoxFuture<'_, Permit>>;
        while self.refusals < REFUSALS_MAX {
            self.start_requests()?;
            if self.arriving.1.is_none() {
                partial.release();
            }
            if !is_authenticated && !context.callers.is_empty() {
                is_authenticated = true;
                permit.set_active();
            }
            if self.arriving.0 > LARGE_BYTES && self.arriving.1.is_none() && charging.is_none() {
                charging = Some(budgets[usize::from(is_authenticated)].take(self.arriving.0 as u64).boxed());
            }
            let has_room = self.output.len() < UNSENT_BYTES_MAX;
            let may_read = self.has_room() && charging.is_none();
            let missing = self.arriving.0.saturating_sub(self.input.bytes.len());
            // A large frame gets its buffer at once, and no read goes far beyond what was charged.
            let reserve_max = if self.arriving.1.is_some() {
                self.input.bytes.reserve(missing);
                missing
            } else {
                LARGE_BYTES
            };
            let mut socket = (&mut reader).take(missing.max(LARGE_BYTES) as u64);
            let has_output = !self.output.is_flushed();
            let write = poll_fn(|task| self.output.poll_write(task, &mut writer, usize::MAX));
            tokio::select! {
                biased;
                Some(done) = self.requests.next() => self.finish(done),
                written = write, if has_output => {
                    // A client that closes with unread responses may have sent further requests.
                    if written.is_err() {
                        self.output = Output::default();
                    }
                }
                () = &mut closed => break,
                () = &mut idle => {
                    if !(std::mem::take(&mut self.is_active) && is_authenticated) {
                        break;
                    }
                    idle.as_mut().reset(Instant::now() + IDLE_INTERVAL);
                }
                Some((notice, charge)) = notices.recv(), if has_room => self.send(notice, charge),
                Some(check) = checks.recv(), if has_room => self.send(transactions::check_request(context, *check), None),
                Some(charge) = async { Some(charging.as_mut()?.await) } => (self.arriving.1, charging) = (Some(charge), None),
                read = partial.read(self.arriving.0, self.input.read(&mut socket, reserve_max)), if may_read => {
                    let Ok(Ok(1..)) = read else { break };
                }
            }
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.requests.len() < REQUESTS_MAX
            && self.request_bytes < REQUEST_BYTES_MAX
            && self.output.len() < UNSENT_BYTES_MAX
    }

    fn send(&mut self, command: Command, charge: Option<Permit>) {
        command.encode_head(self.output.tail());
        let body = match charge {
            Some(_charge) => Bytes::from_owner(ChargedBody { body: command.body, _charge }),
            None => command.body,
        };
        self.output.push(&body);
    }

    fn start_requests(&mut self) -> Result<(), Malformed> {
        let context = self.context;
        loop {
            self.arriving.0 = frame_size(&self.input.bytes, FRAME_BYTES_MAX)?.unwrap_or(0);
            if self.arriving.0 == 0 || self.arriving.0 > self.input.bytes.len() {
                return Ok(());
            }
            let (size, charge) = std::mem::take(&mut self.arriving);
            let request = Command::decode(self.input.bytes.split_to(size).freeze())?;
            if size > LARGE_BYTES {
                // Otherwise the connection would keep the large buffer.
                self.input.bytes = self.input.bytes[..].into();
            }
            if !request.is_response() {
                self.request_bytes += size;
                self.is_active = true;
                self.requests.push(Box::pin(async move {
                    let _charge = charge;
                    (size, dispatch::run(context, &request).await)
                }));
            }
        }
    }

    fn finish(&mut self, first: (usize, Response)) {
        let mut next = Some(first);
        while let Some((size, Response { command, charge, is_unauthenticated })) = next {
            self.request_bytes -= size;
            self.refusals = if is_unauthenticated { self.refusals + 1 } else { 0 };
            if let Some(command) = command {
                self.send(command, charge);
            }
            next = self.requests.next().now_or_never().flatten();
        }
    }
}
