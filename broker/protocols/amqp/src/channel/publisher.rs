//! Routes a channel's messages, and passes them to their queues.

use super::confirms::Confirms;
use super::content::Published;
use super::context::Context;
use crate::error::{Exception, ReplyCode};
use crate::format::Message;
use crate::topology::{QueueEntry, route};
use crate::wire::{Envelope, Property};
use bytes::Bytes;
use geminga_common::metadata::cluster_level::Level;
use std::future::poll_fn;
use std::sync::Arc;

pub(super) struct Publisher {
    channel: u16,
    pub(super) confirms: Confirms,
    /// Kept only for its capacity.
    targets: Vec<Arc<QueueEntry>>,
}

/// Removes the header `BCC`. Its keys are stored apart if the cluster level allows that.
fn hide_bcc(cx: &Context<'_>, message: &Message<'_>, keys: &[u8]) -> Bytes {
    let mut properties = message.parsed_properties();
    let headers = properties.headers().without(&["BCC"]);
    properties.set(Property::Headers, Some(&headers));
    let bcc = cx.core.has_level(Level::EXTENDED_STATE).then_some(keys);
    Message { bcc, properties: &properties.encode(), ..*message }.encode()
}

impl Publisher {
    pub(super) fn new(channel: u16) -> Self {
        Self { channel, confirms: Confirms::default(), targets: Vec::new() }
    }

    /// Finds the queues of a message, and checks that the client may write to all of them.
    pub(super) async fn route(
        &mut self,
        cx: &mut Context<'_>,
        published: &Published,
    ) -> Result<(), Exception> {
        let message = Message::decode(&published.payload).unwrap_or_default();
        let (exchange, headers) = (message.exchange, message.parsed_properties().headers());
        let routed = cx.read(|topology| {
            if topology.exchange(exchange)?.declared.internal {
                return Err(ReplyCode::AccessRefused
                    .with(format!("cannot publish to internal exchange '{exchange}'")));
            }
            route(topology, exchange, message.routing_key, headers, &mut self.targets);
            Ok(())
        });
        routed.await?;
        self.targets.iter().try_for_each(|target| cx.access.check_publish(&target.declared))
    }

    pub(super) async fn publish(
        &mut self,
        cx: &mut Context<'_>,
        published: Published,
    ) -> Result<(), Exception> {
        self.route(cx, &published).await?;
        cx.metrics.received.increment();
        let message = || Message::decode(&published.payload).unwrap_or_default();
        if self.targets.is_empty() {
            cx.metrics.unroutable.increment();
            if published.mandatory {
                let (out, message) = (&mut cx.writer.out, message());
                out.envelope(
                    self.channel,
                    Envelope::Return(ReplyCode::NoRoute),
                    message.exchange,
                    message.routing_key,
                );
                out.content(self.channel, message.properties, message.body);
            }
        }
        let without_bcc = published.has_headers.then(message).and_then(|message| {
            Some(hide_bcc(cx, &message, message.parsed_properties().headers().get("BCC")?.bytes))
        });
        let payload = without_bcc.unwrap_or(published.payload);
        for target in self.targets.drain(..) {
            self.confirms.add_copy(cx.writer.blocked(cx.handle(&target).publish(payload.clone())).await?);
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
