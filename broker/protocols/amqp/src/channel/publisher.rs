//! Routes a channel's messages, and passes them to their queues.

use super::confirms::Confirms;
use super::content::Published;
use super::context::Context;
use crate::entry::Message;
use crate::error::{Exception, ReplyCode};
use crate::publishing::{find_targets, hide_bcc};
use crate::topology::Targets;
use crate::wire::Envelope;
use geminga_broker_rules::quota::Arrival;
use std::future::poll_fn;

pub(super) struct Publisher {
    channel: u16,
    pub(super) confirms: Confirms,
    /// Kept only for its capacity.
    targets: Targets,
}

impl Publisher {
    pub(super) fn new(channel: u16) -> Self {
        Self { channel, confirms: Confirms::default(), targets: Targets::default() }
    }

    /// Finds the queues of a message, and checks that the client may write to all of them.
    pub(super) async fn route(
        &mut self,
        cx: &mut Context<'_>,
        published: &Published,
    ) -> Result<(), Exception> {
        let message = Message::decode(&published.payload).unwrap_or_default();
        let read = cx
            .vhost
            .topology
            .read(|topology| find_targets(topology, &mut cx.access, &message, &mut self.targets));
        cx.writer.call(read).await
    }

    pub(super) async fn publish(
        &mut self,
        cx: &mut Context<'_>,
        published: Published,
    ) -> Result<(), Exception> {
        self.route(cx, &published).await?;
        cx.metrics.received.inc();
        let message = || Message::decode(&published.payload).unwrap_or_default();
        if self.targets.is_empty() {
            cx.metrics.unroutable.inc();
            if published.mandatory {
                let out = &mut cx.writer.out;
                let message = message();
                out.envelope(
                    self.channel,
                    Envelope::Return(ReplyCode::NoRoute),
                    message.exchange,
                    message.routing_key,
                );
                out.content(self.channel, message.properties, message.body, &published.payload);
            }
        }
        let without_bcc = published.has_headers.then(message).and_then(|message| hide_bcc(&message));
        let payload = without_bcc.unwrap_or(published.payload);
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

    /// Waits for all pending messages, and returns whether they were stored.
    pub(super) async fn flush(&mut self, cx: &mut Context<'_>) -> Result<bool, Exception> {
        let mut stored = poll_fn(|task| self.confirms.poll(task, cx.metrics).map(Ok::<(), Exception>));
        if cx.writer.call(&mut stored).await.is_err() {
            // A publish rate can hold the messages for longer than a call may take.
            cx.writer.blocked(stored).await??;
        }
        Ok(self.confirms.report(self.channel, &mut cx.writer.out))
    }
}
