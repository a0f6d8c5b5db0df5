//! The event loop of a connection.

use super::consumer::{Consumer, OUTPUT_FULL};
use super::handshake::Handshake;
use super::transport::{Progress, Transport};
use super::window::Window;
use crate::context::Context;
use crate::error::{Closed, Code, ProtocolError};
use crate::publishers::Publishers;
use crate::wire::{Command, Decoder, Frames, Publish};
use futures::{FutureExt as _, TryFutureExt as _};
use geminga_broker_gateway::coalescing;
use geminga_common::metrics::Counted;
use geminga_common::tls::Acceptor;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a connection without heartbeats frees its buffers.
const SHRINK_INTERVAL: Duration = Duration::from_secs(30);
/// A client is disconnected when it has left this many heartbeats unanswered.
const MISSED_HEARTBEATS_MAX: u8 = 2;
/// With this many unanswered publishes, the `PUB`s that arrive together are stored as one entry.
const COMBINE_FROM: usize = 16;

fn log_tls_failure(cx: Context<'_>, error: &io::Error) {
    if let Some(suppressed) = cx.shared.tls_failure_log.admit(cx.core().clock().mono()) {
        let code = geminga_common::error::Code::TLS_HANDSHAKE;
        let error = geminga_common::tls::explain(error);
        tracing::warn!(%code, cx.address, %error, suppressed, "a TLS handshake failed");
    }
}

/// Serves one connection until it ends.
pub(crate) async fn serve(cx: Context<'_>, socket: TcpStream, tls: Option<&Acceptor>, requires_tls: bool) {
    let _counted = Counted::new(&cx.shared.metrics.connections);
    let mut connection = Connection {
        cx,
        decoder: Decoder::new(cx.core().config().max_message()),
        handshake: Handshake::new(cx, tls.is_some(), requires_tls),
        publishers: Publishers::new(cx),
        window: Window::default(),
        consumer: None,
    };
    let mut transport = Transport::new(socket, cx.permit.connection().meter.clone());
    let reason = loop {
        if let Err(reason) = connection.run(&mut transport).await {
            break reason;
        }
        let settings = &connection.handshake.settings;
        transport =
            match Box::pin(transport.upgrade(tls.filter(|_| settings.tls), settings.compression)).await {
                Ok(upgraded) => upgraded,
                Err(error) if settings.tls => return log_tls_failure(cx, &error),
                Err(error) => return tracing::debug!(cx.address, %error, "cannot upgrade an NSQ connection"),
            };
        connection.handshake.certificate = transport.certificate();
    };
    tracing::debug!(cx.address, ?reason, "closing an NSQ connection");
    let error = match reason {
        Closed::Lost(_) => return,
        Closed::ByClient => None,
        Closed::Failed(error) => Some(error),
    };
    connection.consumer = None;
    if let Some(error) = connection.window.answer_all(&mut transport.out).await.err().or(error) {
        cx.shared.metrics.errors.inc();
        transport.out.error(&error);
    }
    drop(connection);
    let _closed_either_way = timeout(CLOSE_TIMEOUT, transport.close()).await;
}

struct Connection<'a> {
    cx: Context<'a>,
    decoder: Decoder,
    handshake: Handshake<'a>,
    publishers: Publishers<'a>,
    window: Window,
    consumer: Option<Box<Consumer<'a>>>,
}

impl<'a> Connection<'a> {
    /// Serves commands until `IDENTIFY` changes the settings.
    async fn run(&mut self, transport: &mut Transport) -> Result<(), Closed> {
        let heartbeat = self.handshake.settings.heartbeat;
        let period = heartbeat.unwrap_or(SHRINK_INTERVAL);
        let mut ticks = interval_at(Instant::now() + period, period);
        let mut missed = 0;
        let core = self.cx.core();
        let mut partial = core.receive_budget().connection(self.cx.address, core.config().max_entry());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.execute_buffered(transport).await?.is_continue() {
            // Decompression can make progress without touching the socket.
            tokio::task::consume_budget().await;
            let may_read = self.may_read(transport);
            let may_deliver = transport.backlog() < OUTPUT_FULL;
            tokio::select! {
                progress = transport.exchange(may_read, &mut partial) => match progress? {
                    // The socket accepts small writes even if the client is dead.
                    Progress::Written if may_deliver => {}
                    _ => missed = 0,
                },
                stored = self.window.next() => {
                    (0..stored?).for_each(|_| transport.out.ok());
                    self.window.answer_stored(&mut transport.out)?;
                }
                event = Consumer::next(self.consumer.as_deref_mut()), if may_deliver => {
                    self.consumer()?.handle(event?, &mut transport.out);
                }
                () = self.handshake.changed() => {
                    self.handshake.check().await?;
                    self.consumer.as_deref_mut().map_or(Ok(()), Consumer::check_permission)?;
                }
                _ = ticks.tick() => {
                    transport.shrink();
                    if missed >= MISSED_HEARTBEATS_MAX {
                        return Err(Closed::Lost(io::ErrorKind::TimedOut.into()));
                    }
                    if heartbeat.is_some() {
                        // Behind a full window, the client's answers are not read.
                        missed += u8::from(!self.window.is_full());
                        transport.out.response("_heartbeat_");
                    }
                }
            }
        }
        Ok(())
    }

    /// Deliveries alone do not reach the output limit, so a client may write before it reads.
    fn may_read(&self, transport: &Transport) -> bool {
        !self.window.is_full() && transport.backlog() < 4 * OUTPUT_FULL + self.cx.core().config().max_entry()
    }

    /// Executes the commands that have arrived, and breaks after `IDENTIFY`.
    async fn execute_buffered(
        &mut self,
        transport: &mut Transport,
    ) -> Result<ControlFlow<()>, ProtocolError> {
        let mut commands = 0;
        while self.may_read(transport)
            && let Some(command) = self.decoder.next(&mut transport.input.bytes)?
        {
            commands += 1;
            let is_identify = matches!(command, Command::Identify(_));
            self.execute(command, &mut transport.out).await?;
            if is_identify {
                return Ok(ControlFlow::Break(()));
            }
        }
        self.publishers.flush();
        self.consumer.iter_mut().for_each(|it| it.flush());
        let outstanding = self.consumer.as_ref().map_or(self.window.commands(), |it| it.in_flight());
        coalescing::record_answers(commands, outstanding);
        // Only an authenticated client may have a large body buffered.
        if let Some(command @ Command::Publish(_)) = self.decoder.partial() {
            self.handshake.check_tls(command)?;
            self.handshake.identity().await?;
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn execute(&mut self, command: Command, out: &mut Frames) -> Result<(), ProtocolError> {
        self.handshake.check_tls(&command)?;
        if !matches!(command, Command::Answer(..)) {
            self.consumer.iter_mut().for_each(|it| it.flush());
        }
        if matches!(
            command,
            Command::Identify(_) | Command::Auth(_) | Command::Subscribe { .. } | Command::Close
        ) {
            self.window.answer_all(out).await?;
        }
        match command {
            Command::Nop => {}
            Command::Publish(publish) => self.publish(publish, out).await?,
            Command::Ready(count) => self.consumer()?.set_ready(count),
            Command::Answer(id, verdict) => self.consumer()?.answer(id, verdict, out),
            Command::Close => {
                self.consumer()?.close()?;
                out.response("CLOSE_WAIT");
            }
            _ if self.consumer.is_some() => {
                return Err(Code::INVALID.with("the command is not allowed after SUB"));
            }
            Command::Identify(body) => self.handshake.identify(&body, out)?,
            Command::Auth(secret) => Box::pin(self.handshake.auth(&secret, out)).await?,
            Command::Subscribe { topic, channel } => {
                let consumer =
                    Box::pin(Consumer::subscribe(self.cx, &mut self.handshake, &topic, &channel)).await?;
                self.consumer = Some(Box::new(consumer));
                out.ok();
            }
        }
        Ok(())
    }

    fn consumer(&mut self) -> Result<&mut Consumer<'a>, ProtocolError> {
        self.consumer
            .as_deref_mut()
            .ok_or_else(|| Code::INVALID.with("the command is not allowed before SUB"))
    }

    async fn publish(&mut self, publish: Publish, out: &mut Frames) -> Result<(), ProtocolError> {
        let (session, client) = self.handshake.identity().await?;
        if self.publishers.must_evict_for(&publish.topic) {
            self.window.answer_all(out).await?;
        }
        let code = publish.failure_code();
        let delay = publish.delay.unwrap_or_default();
        // A small message costs more than its body.
        let bytes = publish.bodies.iter().map(|body| size_of_val(body) + body.len()).sum();
        let may_combine = !publish.is_batch && delay.is_zero() && self.window.commands() >= COMBINE_FROM;
        let stored =
            match may_combine.then(|| self.publishers.send(&publish.topic, &publish.bodies[0])).flatten() {
                Some(sent) if sent.has_joined() => {
                    self.window.join_last(bytes);
                    return Ok(());
                }
                Some(sent) => Ok(sent.stored().map_ok(drop).boxed()),
                None => self.publishers.publish(session, client, &publish.topic, publish.bodies, delay).await,
            };
        self.window.push(stored.map_err(|error| code.because(error))?, bytes, code);
        Ok(())
    }
}
