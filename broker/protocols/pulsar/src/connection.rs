//! One connection: a reader task that splits, decodes and routes frames, and a writer task that drains the outbox.
//!
//! Before CONNECT only PING is answered; any other command ends the connection, as does a second CONNECT. Frames are
//! limited to 32 KiB before CONNECT and to the largest message plus 10 KiB after it. A client that has not connected
//! costs at most 64 KiB, and must connect within the handshake timeout.
//!
//! The reader handles all frames from one read before it waits again.

use crate::context::{Context, End};
use crate::input::Input;
use crate::keepalive::{Keepalive, Verdict};
use crate::outbox::UNREAD_MAX;
use crate::peer::Peer;
use crate::relay::{Origin, Relay};
use crate::send::SendBuffer;
use crate::{access, commands, handshake, respond, writer};
use futures::future::OptionFuture;
use geminga_broker_auth::AuthError;
use geminga_broker_gateway::{Core, Session};
use geminga_common::connections::ConnectionPermit;
use geminga_common::framed::PartialFrame;
use geminga_common::ids::RequestId;
use geminga_common::log_limit::LogLimiter;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::spoken::Spoken;
use geminga_common::tasks::OnFailure;
use geminga_common::tls::{ReadHalf, Stream};
use geminga_proto::decode::{DecodeError, decode_command, decode_connect, peek_type};
use geminga_proto::frame::{self, Frame, FrameError, FrameLimits};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::{encode, pulsar as wire};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The bytes by which a frame may exceed the largest message.
const FRAME_SLACK: usize = 10 * 1024;
/// The largest frame before CONNECT.
const HANDSHAKE_FRAME_MAX: usize = 32 * 1024;
/// The most bytes of PONG frames that may be queued before CONNECT.
const HANDSHAKE_OUTBOX_MAX: usize = 8 * 1024;
/// How long the input of a refused client is discarded. Closing a socket with unread input resets the
/// connection, and the client could then miss the error.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);

/// The state that all connections share.
pub(crate) struct Shared {
    core: Arc<Core>,
    catch_up: LowPriorityPool,
    /// `None` in a standalone server, which ignores `proxy_to_broker_url`.
    relay: Option<Relay>,
    violation_log: LogLimiter,
    relay_log: LogLimiter,
}

impl Shared {
    pub(crate) fn new(core: Arc<Core>, catch_up: LowPriorityPool, relay: Option<Relay>) -> Self {
        Self { core, catch_up, relay, violation_log: LogLimiter::default(), relay_log: LogLimiter::default() }
    }

    fn log_end(&self, peer: &Peer, address: SocketAddr, end: &End) {
        tracing::debug!(%address, %end, route = ?peer.route(), "connection ended");
        let now = self.core.clock().mono();
        if matches!(end, End::NotRelayed(_))
            && let Some(suppressed) = self.relay_log.admit(now)
        {
            tracing::info!(%address, suppressed, "closed a connection: {end}");
        }
        if matches!(end, End::Frame(_) | End::Command(_) | End::Violation(_))
            && let Some(suppressed) = self.violation_log.admit(now)
        {
            tracing::info!(
                %address, reason = %end, suppressed,
                "closed a connection for invalid data. Check that the client speaks the Pulsar protocol, and uses TLS only on the TLS port."
            );
        }
    }
}

/// Serves one client until its socket is closed. When the reader has ended, the writer gets one keep-alive interval
/// for the queued frames; without that limit, a client that does not read would keep the socket forever.
pub(crate) async fn serve(shared: Arc<Shared>, stream: Stream, origin: Origin, permit: &ConnectionPermit) {
    let address = origin.address;
    let (mut read_half, write_half) = stream.into_split();
    let core = &shared.core;
    let peer = Peer::new(core.next_id(), format!("/{address}"));
    let abort = CancellationToken::new();
    let (writer_alive, writer_ended) = tokio::sync::oneshot::channel();
    let aborted = abort.clone().cancelled_owned();
    let pool = shared.catch_up.clone();
    let writing_to = peer.clone();
    let meter = permit.connection().meter.clone();
    let _abort_on_return = abort.drop_guard();
    core.tasks().spawn(format!("writer {address}"), OnFailure::Log, async move {
        tokio::select! {
            socket = writer::drain(&writing_to, write_half, meter, &pool) => drop(writer_alive.send(socket)),
            () = aborted => writing_to.outbox.close(),
        }
    });
    let mut connection = Connection {
        cx: Context {
            core: core.clone(),
            session: Session::unauthenticated(core.clone(), address.to_string().into()),
            peer: peer.clone(),
            listed: permit.connection().clone(),
        },
        input: Input::new(),
        partial_frame: core
            .receive_budget()
            .connection(&address.to_string(), core.config().max_message() + FRAME_SLACK),
        sends: SendBuffer::default(),
        permit,
        origin,
        relay: shared.relay.as_ref(),
        auth_responses: None,
    };
    let end = tokio::select! {
        biased;
        end = connection.run(&mut read_half) => end,
        never = close_when_evicted(permit, &peer) => match never {},
    };
    shared.log_end(&peer, address, &end);
    permit.report_other_protocol(&[Spoken::Pulsar], core.clock().mono());
    match &end {
        End::Unauthenticated(error) => access::refuse(&connection.cx, *error),
        End::NotRelayed(error) => {
            respond::error(&peer, RequestId::NONE, wire::ServerError::ServiceNotReady, error.to_string());
        }
        End::Relayed(_) => peer.keep_socket(),
        _ => {}
    }
    peer.detach();
    if let End::Unauthenticated(_) | End::NotRelayed(_) = end {
        let mut discard = tokio::io::sink();
        tokio::select! {
            _ = tokio::time::timeout(REFUSAL_LINGER, tokio::io::copy(&mut read_half, &mut discard)) => {}
            () = permit.evicted() => {}
        }
    }
    let keep_alive = core.config().keep_alive_interval();
    let written = tokio::time::timeout(keep_alive, writer_ended).await;
    if let (End::Relayed(mut upstream), Ok(Ok(Some(write_half)))) = (end, written) {
        upstream.pending.extend_from_slice(connection.input.unparsed());
        drop(connection);
        // Boxed, so that the relay does not enlarge every connection's task.
        let relay = Box::pin(upstream.run(read_half, write_half, keep_alive));
        core.tasks().token().run_until_cancelled(relay).await;
    }
}

/// Lets the reader end between two commands, instead of cancelling it.
async fn close_when_evicted(permit: &ConnectionPermit, peer: &Peer) -> std::convert::Infallible {
    permit.evicted().await;
    peer.close();
    std::future::pending().await
}

/// The state of the task that reads and handles one client's frames.
struct Connection<'a> {
    cx: Context,
    permit: &'a ConnectionPermit,
    origin: Origin,
    relay: Option<&'a Relay>,
    /// Passes AUTH_RESPONSE to the connection's access monitor. `None` if authentication is off.
    auth_responses: Option<mpsc::Sender<wire::AuthData>>,
    sends: SendBuffer,
    input: Input,
    partial_frame: PartialFrame,
}

impl Connection<'_> {
    async fn run(&mut self, socket: &mut ReadHalf) -> End {
        let Context { core, peer, .. } = self.cx.clone();
        let mut ticks = tokio::time::interval(core.config().keep_alive_interval());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.tick().await; // the first tick is immediate
        let mut keepalive = Keepalive::default();
        let mut handshake_timeout = std::pin::pin!(tokio::time::sleep(core.config().handshake_timeout()));
        loop {
            let length = frame::needed(self.input.unparsed());
            let backlog = peer.outbox.wait_if_above(UNREAD_MAX);
            let reading = backlog.is_none();
            peer.set_held_back(false);
            tokio::select! {
                biased;
                () = peer.closing().cancelled() => return End::ClosedByBroker,
                _ = OptionFuture::from(backlog), if !reading => {}
                () = &mut handshake_timeout, if peer.handshake().is_none() => return End::NoConnect,
                () = self.permit.evicted(), if peer.handshake().is_none() => return End::Evicted,
                read = self.partial_frame.read(length, self.input.read(socket)), if reading => match read {
                    Ok(Ok(0)) => return End::ClosedByPeer,
                    Ok(Ok(bytes)) => {
                        let unparsed = self.input.unparsed();
                        self.cx.listed.meter.received(&unparsed[unparsed.len() - bytes..]);
                        if let Err(end) = self.handle_read().await {
                            return end;
                        }
                    }
                    Ok(Err(error)) => return End::Io(error),
                    Err(refusal) => return End::Refused(refusal),
                },
                _ = ticks.tick() => match keepalive.check(peer.take_active(), peer.outbox.written(), reading) {
                    Verdict::Alive => {}
                    Verdict::Ping if peer.handshake().is_some() => peer.outbox.frame(encode::ping),
                    Verdict::Ping | Verdict::Dead => return End::Silent,
                },
            }
        }
    }

    async fn handle_read(&mut self) -> Result<(), End> {
        self.cx.peer.mark_active();
        self.cx.peer.set_held_back(true); // until the next read
        let result = self.handle_frames().await;
        // Pass the parsed sends to their topics even if a later frame was invalid.
        self.sends.flush(&self.cx).await;
        result?;
        // The client was not read while its sends waited.
        self.cx.peer.mark_active();
        if self.cx.peer.handshake().is_none() && self.cx.peer.outbox.queued() > HANDSHAKE_OUTBOX_MAX {
            return Err(End::Violation("too many PINGs before CONNECT"));
        }
        Ok(())
    }

    async fn handle_frames(&mut self) -> Result<(), End> {
        loop {
            let is_connected = self.cx.peer.handshake().is_some();
            let max_frame = if is_connected {
                self.cx.core.config().max_message() + FRAME_SLACK
            } else {
                HANDSHAKE_FRAME_MAX
            };
            let next = self.input.next_frame(FrameLimits { max_frame });
            let Some(frame) = next.map_err(|error| self.frame_error(error))? else { return Ok(()) };
            self.partial_frame.release();
            if !is_connected {
                // Boxed, so that authentication does not enlarge the future that handles every read.
                Box::pin(self.before_connect(&frame.command)).await?;
                continue;
            }
            if peek_type(&frame.command) == Some(Type::Send as i32) {
                self.sends.add(&self.cx, frame)?;
                continue;
            }
            // Other commands, such as CLOSE_PRODUCER, must not overtake the sends before them.
            self.sends.flush(&self.cx).await;
            self.frame(frame)?;
            let peer = &self.cx.peer;
            if peer.has_too_many_requests() {
                peer.closing()
                    .run_until_cancelled(peer.requests_drained())
                    .await
                    .ok_or(End::ClosedByBroker)?;
            }
        }
    }

    fn frame(&mut self, frame: Frame) -> Result<(), End> {
        let command = decode_command(frame.command)?;
        let Ok(kind) = Type::try_from(command.r#type) else {
            return Err(End::Violation("unknown command type"));
        };
        match kind {
            Type::Ping => self.cx.peer.outbox.frame(encode::pong),
            Type::Pong => {}
            Type::AuthResponse => {
                if let Some(monitor) = &self.auth_responses {
                    let response = command.auth_response.and_then(|body| body.response).unwrap_or_default();
                    let _dropped_if_not_requested = monitor.try_send(response);
                }
            }
            Type::Connect => return Err(End::Violation("the client sent a second CONNECT")),
            kind => commands::handle(&self.cx, kind, command)?,
        }
        Ok(())
    }

    /// Decodes only the commands that are allowed before CONNECT, so that a frame costs no more memory than its size.
    async fn before_connect(&mut self, command: &[u8]) -> Result<(), End> {
        match peek_type(command).map(Type::try_from) {
            Some(Ok(Type::Ping)) => self.cx.peer.outbox.frame(encode::pong),
            Some(Ok(Type::Pong)) => {}
            Some(Ok(Type::Connect)) => self.connect(command).await?,
            Some(Ok(_)) => return Err(End::Violation("the client sent a command before CONNECT")),
            Some(Err(_)) => return Err(End::Violation("unknown command type")),
            None => return Err(End::Command(DecodeError::Missing("type"))),
        }
        Ok(())
    }

    async fn connect(&mut self, command: &[u8]) -> Result<(), End> {
        let connect = decode_connect(command)?;
        let target = connect.proxy_to_broker_url();
        let certificate = self.origin.certificate.as_ref();
        let may_relay = !target.is_empty() && !self.origin.is_relayed;
        if let Some(relay) = self.relay.filter(|relay| may_relay && relay.is_needed_for(target)) {
            // Authenticate here too, so that an unauthenticated peer cannot make this broker open connections.
            let request = handshake::login_request(&self.cx, &connect, certificate);
            tokio::select! {
                biased;
                () = self.permit.evicted() => return Err(End::Evicted),
                login = request.authenticate(&self.cx.core) => login.map_err(End::Unauthenticated)?,
            };
            self.permit.set_active();
            return Err(End::Relayed(Box::new(relay.open(target, &self.origin, command).await?)));
        }
        self.auth_responses = tokio::select! {
            biased;
            () = self.permit.evicted() => return Err(End::Evicted),
            result = handshake::authenticate(&mut self.cx, &connect, certificate) => result?,
        };
        self.permit.set_active();
        self.input.allow_large_chunks();
        self.sends.announced_size_limit = self.cx.size_limit();
        handshake::accept(&self.cx, connect, self.sends.announced_size_limit);
        Ok(())
    }

    /// A frame that is too large for CONNECT most likely holds oversized credentials.
    fn frame_error(&self, error: FrameError) -> End {
        let needs_login = self.cx.peer.handshake().is_none() && self.cx.core.access_changes().is_some();
        match error {
            FrameError::TooLarge { .. } if needs_login => {
                End::Unauthenticated(AuthError::Refused("the first frame is larger than 32 KiB"))
            }
            error => error.into(),
        }
    }
}
