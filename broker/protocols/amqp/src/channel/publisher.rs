//! Routes the messages of a channel or a link, and passes them to their queues.

use super::confirms::Confirms;
use super::content::Published;
use super::context::Context;
use crate::entry::Message;
use crate::error::{Exception, ReplyCode};
use crate::publishing::{find_targets, hide_bcc};
use crate::topology::Targets;
use crate::wire::Envelope;
use bytes::Bytes;
use geminga_broker_rules::quota::Arrival;
use std::future::poll_fn;

#[derive(Default)]
pub(crate) struct Publisher {
    pub(crate) confirms: Confirms,
    /// Those of the message that was routed last.
    targets: Targets,
}

impl Publisher {
    /// Finds the queues of a message, and checks that the client may write to all of them. Returns whether it has any.
    pub(crate) async fn route(&mut self, cx: &mut Context<'_>, payload: &[u8]) -> Result<bool, Exception> {
        let message = Message::decode(payload).unwrap_or_default();
        let read = cx
            .vhost
            .topology
            .read(|topology| find_targets(topology, &mut cx.access, &message, &mut self.targets));
        cx.writer.call(read).await.map(|()| !self.targets.is_empty())
    }

    /// Passes on the message that was routed last.
    pub(crate) async fn enqueue(&mut self, cx: &mut Context<'_>, payload: Bytes) -> Result<(), Exception> {
        cx.metrics.received.inc();
        if self.targets.is_empty() {
            cx.metrics.unroutable.inc();
        }
        for target in self.targets.queues.drain(..) {
            self.confirms.add_copy(cx.writer.blocked(cx.handle(&target).publish(payload.clone())).await?);
        }
        for exchange in self.targets.exchanges.drain(..) {
            self.confirms
                .add_copy(cx.writer.blocked(cx.vhost.pass(Arrival::New, exchange, payload.clone())).await?);
        }
        self.confirms.end_message();
        if self.confirms.is_full() {
            cx.writer.blocked(poll_fn(|task| self.confirms.poll(task, cx.metrics))).await?;
        }
        Ok(())
    }

    /// Keeps the place of a message that is not stored among the confirms.
    pub(crate) fn skip(&mut self) {
        self.confirms.end_message();
    }

    pub(super) async fn publish(
        &mut self,
        cx: &mut Context<'_>,
        channel: u16,
        published: Published,
    ) -> Result<(), Exception> {
        let message = || Message::decode(&published.payload).unwrap_or_default();
        if !self.route(cx, &published.payload).await? && published.mandatory {
            let out = &mut cx.writer.out;
            let message = message();
            out.envelope(
                channel,
                Envelope::Return(ReplyCode::NoRoute),
                message.exchange,
                message.routing_key,
            );
            out.content(channel, message.properties, message.body, &published.payload);
        }
        let without_bcc = published.has_headers.then(message).and_then(|message| hide_bcc(&message));
        self.enqueue(cx, without_bcc.unwrap_or(published.payload)).await
    }

    /// Waits for all pending messages.
    pub(crate) async fn wait(&mut self, cx: &mut Context<'_>) -> Result<(), Exception> {
        let mut stored = poll_fn(|task| self.confirms.poll(task, cx.metrics).map(Ok::<(), Exception>));
        if cx.writer.call(&mut stored).await.is_err() {
            // A publish rate can hold the messages for longer than a call may take.
            cx.writer.blocked(stored).await??;
        }
        Ok(())
    }

    /// Confirms all pending messages, and returns whether they were stored.
    pub(super) async fn flush(&mut self, cx: &mut Context<'_>, channel: u16) -> Result<bool, Exception> {
        self.wait(cx).await.map(|()| self.confirms.report(channel, &mut cx.writer.out))
    }
}
