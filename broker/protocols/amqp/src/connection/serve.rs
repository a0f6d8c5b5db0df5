//! Admits a client to its virtual host, and runs its event loop.

use super::channels::Channels;
use super::handshake::{LOGIN_FRAME_MAX, Negotiated, negotiate};
use super::open;
use super::reader::Reader;
use crate::access::Access;
use crate::channel::{Channel, Context, OUTPUT_FULL};
use crate::encoding;
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use crate::names::{namespace_of, root};
use crate::presence::{self, Terms, Version};
use crate::session::Sessions;
use crate::vhost::Vhosts;
use crate::wire::Frame;
use crate::writer::{Writer, disconnected, ticks};
use amq_protocol::protocol::connection::{AMQPMethod, OpenOk};
use bytes::Buf as _;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_rules::Client;
use geminga_common::clock::Mono;
use geminga_common::connections::ConnectionPermit;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metrics::Counted;
use geminga_common::names::NamespaceName;
use geminga_common::tls::Stream;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A client is disconnected after this many heartbeat intervals without a byte.
const SILENT_TICKS_MAX: u8 = 2;

/// Serves one connection until it ends.
pub(crate) async fn serve(
    vhosts: &Vhosts,
    stream: Stream,
    address: &str,
    permit: &ConnectionPermit,
    default_namespace: &NamespaceName,
) {
    let core = &vhosts.core;
    let certificate = stream.peer_certificate();
    let counted = Counted::new(&vhosts.metrics.connections);
    let is_tls = matches!(stream, Stream::Tls(_));
    let (read_half, write_half) = stream.into_split();
    let meter = &permit.connection().meter;
    // The connection limits its incomplete messages itself. It counts declared sizes, which must not use up the reserve.
    let partial = core.receive_budget().connection(address, usize::MAX);
    let mut reader = Reader::new(meter.clone().wrap(read_half), LOGIN_FRAME_MAX, partial);
    let mut writer = Writer::new(meter.clone().wrap(write_half), core.storage_timer());
    let mut method = (0, 0);
    let mut is_open = false;
    let served: BoxFuture<'_, Result<(), Exception>> = Box::pin(async {
        let handshake = timeout(
            core.config().handshake_timeout(),
            negotiate(core, &mut reader, &mut writer, certificate, address),
        );
        let Some(Negotiated { login, virtual_host, terms, quirks }) =
            handshake.await.map_err(|_| disconnected())??
        else {
            return Ok(());
        };
        let version = writer.version;
        let admitted = admit(core, &login, &virtual_host, default_namespace, address).await;
        let (namespace, access, _quota) = admitted.map_err(|error| match (version, error.code) {
            (Version::V1_0, ReplyCode::AccessRefused) => error,
            _ => ReplyCode::NotAllowed.with(error.text),
        })?;
        let receiver = match version {
            Version::V0_9_1 => {
                writer.out.connection(AMQPMethod::OpenOk(OpenOk {}));
                Receiver::Channels(Channels::new(terms.channel_max))
            }
            Version::V1_0 => {
                core.require_level(Level::AMQP_SECTIONS, "AMQP 1.0").await?;
                open::send_open(core, &mut writer, Some(&terms));
                Receiver::Sessions(Sessions::new(terms.channel_max))
            }
        };
        is_open = true;
        permit.set_active();
        let vhost = vhosts.open(&namespace);
        let principal = login.watched.session().principal().clone();
        let user = access.user_id().to_owned();
        let connected_ms = core.clock().wall_ms();
        let terms = Terms { version, address: address.to_owned(), user, is_tls, connected_ms, ..terms };
        let listed = Arc::new(presence::Connection {
            namespace,
            virtual_host,
            principal,
            terms,
            parts: Default::default(),
            links: Default::default(),
            closed: Default::default(),
        });
        listed.describe(permit.connection());
        let _listed = vhosts.connections.insert(core.next_id(), listed.clone());
        let mut cx = Context::new(vhosts, &vhost, &mut writer, access, &listed);
        cx.quirks = quirks;
        let mut connection = Connection { receiver, cx, login, method: &mut method };
        Box::pin(connection.run(&mut reader, listed.terms.heartbeat)).await
    });
    let exception = served.await.err();
    drop(counted);
    if exception == Some(disconnected()) {
        return;
    }
    let close = async {
        if let Some(exception) = exception {
            tracing::debug!(address, ?exception, "closing an AMQP connection");
            vhosts.metrics.exceptions.inc();
            if writer.version == Version::V1_0 {
                if !is_open {
                    open::send_open(core, &mut writer, None);
                }
                open::close(&mut reader, &mut writer, exception).await?;
            } else {
                writer.out.connection(exception.connection_close(method));
                writer.flush().await?;
                while !matches!(reader.next_method().await, Err(_) | Ok(Some(AMQPMethod::CloseOk(_)))) {}
            }
        }
        // Closing a socket with unread input would reset it, and the client might lose the last frames.
        writer.flush().await?;
        while reader.fill().await.is_ok() {
            reader.input.bytes.clear();
        }
        writer.shutdown().await
    };
    let _closed_either_way = timeout(CLOSE_TIMEOUT, close).await;
}

/// The returned client counts against the tenant's connection quota.
async fn admit(
    core: &Arc<Core>,
    login: &Login,
    virtual_host: &str,
    default: &NamespaceName,
    address: &str,
) -> Result<(NamespaceName, Access, Arc<dyn Client>), Exception> {
    let missing = || {
        ReplyCode::NotAllowed
            .with(format!("vhost '{virtual_host}' not found; use /, a namespace or tenant/namespace"))
    };
    let principal = login.watched.session().principal();
    let namespace = namespace_of(virtual_host, principal, &root(core.catalog(), principal, default))
        .ok_or_else(missing)?;
    let mut access = Access::new(login.watched.session().clone(), namespace.clone(), login.user.clone());
    access.refresh()?;
    core.catalog().live_policies(&namespace).map_err(|_| missing())?;
    let peer = core.client(address, "amqp");
    let quota = login.watched.session().admit(namespace.tenant(), &peer).await?;
    Ok((namespace, access, quota))
}

/// What the frames of a connection go to.
enum Receiver {
    Channels(Channels),
    Sessions(Sessions),
}

struct Connection<'a> {
    receiver: Receiver,
    cx: Context<'a>,
    login: Login,
    /// Receives the class and method that caused a connection exception.
    method: &'a mut (u16, u16),
}

impl Connection<'_> {
    async fn run(&mut self, reader: &mut Reader, heartbeat: Option<Duration>) -> Result<(), Exception> {
        let mut ticks = ticks(heartbeat.unwrap_or(CLOSE_TIMEOUT));
        let mut silent_ticks = 0;
        let mut ended = pin!(self.cx.vhost.topology.ended());
        // Deliveries alone do not reach this limit, so a client that writes before it reads is not deadlocked.
        let output_max = 5 * OUTPUT_FULL + self.cx.size_limit.max();
        let listed = self.cx.listed;
        let clock = self.cx.core.clock();
        let mut closed = pin!(listed.closed.wait());
        loop {
            while self.cx.writer.out.bytes.len() < output_max
                && let Some(flow) = self.next_frame(reader).await?
            {
                if flow.is_break() {
                    return Ok(());
                }
            }
            // A frame may have waited for long, and no delivery may follow a revocation.
            if self.login.watched.take_change() {
                self.check_access().await?;
            }
            let may_read = self.cx.writer.out.bytes.len() < output_max;
            let incomplete = self.cx.incomplete.used() as usize;
            let timeout_at = self.cx.timeout_at;
            let timed_out = async { sleep(timeout_at.saturating_sub(clock.mono())).await };
            let write = poll_fn(|task| {
                match &mut self.receiver {
                    Receiver::Channels(channels) => channels.poll_queues(&mut self.cx, task)?,
                    Receiver::Sessions(sessions) => sessions.poll_queues(&mut self.cx, task),
                }
                pin!(self.cx.writer.step()).poll(task)
            });
            tokio::select! {
                written = write => {
                    written?;
                    silent_ticks *= u8::from(may_read);
                }
                read = reader.fill_messages(incomplete), if may_read => silent_ticks = read.map(|()| 0)?,
                _ = ticks.tick(), if heartbeat.is_some() => silent_ticks += 1,
                () = self.login.watched.changed() => self.check_access().await?,
                () = timed_out, if timeout_at != Mono::MAX => {
                    self.cx.timeout_at = Mono::MAX;
                    if let Receiver::Channels(channels) = &mut self.receiver {
                        channels.check_each(&mut self.cx, Channel::check_timeouts);
                    }
                }
                reason = &mut closed => return Err(ReplyCode::ConnectionForced.with(reason)),
                () = &mut ended => return Err(Exception::unavailable()),
            }
            if silent_ticks > SILENT_TICKS_MAX {
                return Err(disconnected());
            }
        }
    }

    async fn check_access(&mut self) -> Result<(), Exception> {
        self.login.check().await?;
        self.cx.access.refresh().map_err(|error| ReplyCode::ConnectionForced.with(error.text))?;
        match &mut self.receiver {
            Receiver::Channels(channels) => channels.check_each(&mut self.cx, Channel::check_access),
            Receiver::Sessions(sessions) => sessions.check_access(&mut self.cx),
        }
        Ok(())
    }

    /// Handles the first frame of the input. `None` if it is incomplete.
    async fn next_frame(&mut self, reader: &mut Reader) -> Result<Option<ControlFlow<()>>, Exception> {
        let input = &reader.input.bytes;
        let (flow, size) = match &mut self.receiver {
            Receiver::Channels(channels) => {
                let Some(frame) = Frame::first(input, reader.frame_max)? else { return Ok(None) };
                let handled = channels.handle(&mut self.cx, &mut self.login, &frame).await;
                (handled.inspect_err(|_| *self.method = frame.method_id())?, frame.size())
            }
            Receiver::Sessions(sessions) => {
                let Some(frame) = encoding::Frame::first(input, reader.frame_max)? else { return Ok(None) };
                (sessions.handle(&mut self.cx, &mut self.login, &frame).await?, frame.size)
            }
        };
        reader.input.bytes.advance(size);
        Ok(Some(flow))
    }
}
