//! The topics to which one connection publishes.

use crate::context::Context;
use crate::names::Name;
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_gateway::{GatewayError, Message, PublishOptions, Publisher, Sent, Session};
use geminga_broker_rules::Client;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const OPEN_MAX: usize = 1024;

/// Completes when the messages are durable.
pub(crate) type Stored = BoxFuture<'static, Result<(), GatewayError>>;

pub(crate) struct Publishers<'a> {
    cx: Context<'a>,
    open: HashMap<Name, Publisher>,
    /// The topic whose publisher may hold messages back.
    unflushed: Option<Name>,
}

impl<'a> Publishers<'a> {
    pub(crate) fn new(cx: Context<'a>) -> Self {
        Self { cx, open: HashMap::new(), unflushed: None }
    }

    /// Whether a publish to this topic closes the publisher of another. Order holds only within a publisher, so
    /// the caller must first wait for its earlier publishes.
    pub(crate) fn must_evict_for(&self, topic: &Name) -> bool {
        self.open.len() >= OPEN_MAX && !self.open.contains_key(topic)
    }

    /// Queues a message behind the earlier ones, possibly in the entry of the last one. `None` if the topic has no publisher yet.
    pub(crate) fn send(&mut self, topic: &Name, payload: &Bytes) -> Option<Sent> {
        if self.unflushed.as_ref() != Some(topic) {
            self.flush();
            self.unflushed = Some(topic.clone());
        }
        let sent =
            self.open.get(topic)?.send([Message { payload: payload.clone(), ..Message::default() }], None);
        self.cx.shared.metrics.received.inc();
        Some(sent)
    }

    /// Must follow the last [`Self::send`] of the commands that arrived together.
    pub(crate) fn flush(&mut self) {
        if let Some(publisher) = self.unflushed.take().and_then(|topic| self.open.get(&topic)) {
            publisher.flush();
        }
    }

    pub(crate) fn close(&mut self, topic: &Name) {
        self.open.remove(topic);
    }

    /// Queues messages behind the earlier ones. Either all of them are stored or none.
    pub(crate) async fn publish(
        &mut self,
        session: &Session,
        client: &Arc<dyn Client>,
        topic: &Name,
        bodies: Vec<Bytes>,
        delay: Duration,
    ) -> Result<Stored, GatewayError> {
        let cx = self.cx;
        self.flush();
        let publisher = match self.open.get(topic) {
            Some(publisher) => publisher,
            None => Box::pin(self.add(session, client, topic)).await?,
        };
        let deliver_at_ms =
            (!delay.is_zero()).then(|| cx.core().clock().wall_ms() + delay.as_millis() as u64);
        let message = |payload| Message { payload, deliver_at_ms, ..Message::default() };
        let messages: Vec<_> = bodies.into_iter().map(message).collect();
        cx.shared.metrics.received.inc_by(messages.len() as u64);
        Ok(Box::pin(publisher.publish(&messages, PublishOptions::default()).map_ok(drop)))
    }

    async fn add(
        &mut self,
        session: &Session,
        client: &Arc<dyn Client>,
        topic: &Name,
    ) -> Result<&Publisher, GatewayError> {
        let keeps_for_first_channel = !topic.is_ephemeral();
        let publisher = self.cx.topic(session, topic).publisher(client, keeps_for_first_channel).await?;
        if self.must_evict_for(topic) {
            self.open.extract_if(|_, _| true).next();
        }
        Ok(self.open.entry(topic.clone()).or_insert(publisher))
    }
}
