//! Opens and closes the channels of a connection, and passes frames and deliveries to them.

use crate::channel::{Channel, Context, OUTPUT_FULL, channel_of};
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use crate::wire::{Frame, Payload};
use amq_protocol::protocol::channel::{AMQPMethod, CloseOk, OpenOk};
use amq_protocol::protocol::{AMQPClass, connection};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::task::Poll;

#[derive(Default)]
pub(super) struct Channels {
    channel_max: u16,
    open: BTreeMap<u16, Box<Channel>>,
    /// Closed by the server. Their frames are discarded until `channel.close-ok`.
    closing: BTreeSet<u16>,
    /// May have unconfirmed messages.
    publishing: BTreeSet<u16>,
}

impl Channels {
    pub(super) fn new(channel_max: u16) -> Self {
        Self { channel_max, ..Self::default() }
    }

    /// Breaks when the client has closed the connection.
    pub(super) async fn handle(
        &mut self,
        cx: &mut Context<'_>,
        login: &mut Login,
        frame: &Frame<'_>,
    ) -> Result<ControlFlow<()>, Exception> {
        use connection::AMQPMethod as Method;
        match (frame.channel, frame.decode()?) {
            (0, Payload::Heartbeat) => {}
            (0, Payload::Method(AMQPClass::Connection(Method::Close(_)))) => {
                Box::pin(self.close_all(cx)).await?;
                Box::pin(cx.close()).await;
                cx.writer.out.connection(Method::CloseOk(connection::CloseOk {}));
                return Ok(ControlFlow::Break(()));
            }
            (0, Payload::Method(AMQPClass::Connection(Method::UpdateSecret(update)))) => {
                Box::pin(login.update_secret(update.new_secret.as_bytes())).await?;
                cx.writer.out.connection(Method::UpdateSecretOk(connection::UpdateSecretOk {}));
            }
            (0, _) => return Err(ReplyCode::CommandInvalid.with("unexpected frame on channel 0")),
            (id, payload) => match self.pass(cx, id, payload).await {
                Err(exception) if !exception.closes_connection() => {
                    self.fail(cx, id, &exception, frame.method_id())
                }
                result => result?,
            },
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn pass(&mut self, cx: &mut Context<'_>, id: u16, payload: Payload<'_>) -> Result<(), Exception> {
        match payload {
            Payload::Method(AMQPClass::Channel(AMQPMethod::Open(_))) => {
                if id > self.channel_max {
                    return Err(ReplyCode::NotAllowed
                        .with(format!("channel {id} exceeds channel_max {}", self.channel_max)));
                }
                if self.open.insert(id, Box::new(Channel::new(cx, id))).is_some() {
                    return Err(ReplyCode::ChannelError.with(format!("channel {id} is already open")));
                }
                self.closing.remove(&id);
                cx.writer.out.channel(id, AMQPMethod::OpenOk(OpenOk {}));
            }
            Payload::Method(AMQPClass::Channel(AMQPMethod::Close(_))) => {
                if let Some(channel) = self.open.remove(&id) {
                    channel.close(cx).await?;
                }
                cx.writer.out.channel(id, AMQPMethod::CloseOk(CloseOk {}));
            }
            Payload::Method(AMQPClass::Channel(AMQPMethod::CloseOk(_))) => drop(self.closing.remove(&id)),
            _ if self.closing.contains(&id) => {}
            payload => {
                let not_open = || ReplyCode::ChannelError.with(format!("channel {id} is not open"));
                let channel = self.open.get_mut(&id).ok_or_else(not_open)?;
                if matches!(payload, Payload::Header { .. } | Payload::Body(_)) {
                    self.publishing.insert(id);
                }
                channel.handle(cx, payload).await?;
            }
        }
        Ok(())
    }

    /// Closes a channel with an exception.
    fn fail(&mut self, cx: &mut Context<'_>, id: u16, exception: &Exception, method: (u16, u16)) {
        tracing::debug!(channel = id, ?exception, "closing an AMQP channel");
        cx.metrics.exceptions.inc();
        self.open.remove(&id);
        self.closing.insert(id);
        cx.writer.out.channel(id, exception.in_vhost(&cx.listed.virtual_host).channel_close(method));
    }

    async fn close_all(&mut self, cx: &mut Context<'_>) -> Result<(), Exception> {
        while let Some((_, channel)) = self.open.pop_first() {
            channel.close(cx).await?;
        }
        Ok(())
    }

    /// Closes the channels that fail a check.
    pub(super) fn check_each(
        &mut self,
        cx: &mut Context<'_>,
        check: fn(&Channel, &mut Context<'_>) -> Result<(), Exception>,
    ) {
        let refused = self.open.iter().filter_map(|(id, channel)| Some((*id, check(channel, cx).err()?)));
        for (id, exception) in refused.collect::<Vec<_>>() {
            self.fail(cx, id, &exception, (0, 0));
        }
    }

    /// Encodes the confirms and deliveries that are due, and registers the task for more.
    pub(super) fn poll_queues(
        &mut self,
        cx: &mut Context<'_>,
        task: &mut std::task::Context<'_>,
    ) -> Result<(), Exception> {
        let mut refusal = Ok(());
        self.publishing.retain(|id| {
            let poll = self
                .open
                .get_mut(id)
                .map(|it| it.poll_confirms(cx, task).map_err(|error| refusal = Err(error)));
            poll.is_some_and(|it| it.is_pending())
        });
        while cx.writer.out.bytes.len() < OUTPUT_FULL
            && let Poll::Ready((key, event)) = cx.inbox.poll(task)
        {
            if let Some(channel) = self.open.get_mut(&channel_of(key)) {
                channel.receive(cx, key, event);
            }
        }
        refusal
    }
}
