//! Moves delayed messages out of their topic when they are due.

use super::receiver::Receiver;
use super::topic::Topic;
use crate::error::Result;
use crate::types::{Delivery, Receipt, SubscribeOptions};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_rules::Client;
use geminga_broker_topic::Start;
use geminga_common::names::SubscriptionName;
use std::sync::Arc;
use std::time::Duration;

const IN_FLIGHT_MAX: u32 = 1024;
/// How long a publish rate may keep a due message from its destination, before it is sent again.
const LEASE: Duration = Duration::from_secs(3600);
/// The pause before a refused message is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A message leaves its topic only after its destination has stored it. A crash between these steps moves it twice.
pub struct Mover<'a> {
    receiver: Receiver,
    storing: FuturesUnordered<BoxFuture<'a, (Receipt, bool)>>,
}

impl<'a> Mover<'a> {
    /// Reads the topic through a durable subscription.
    pub async fn open(topic: &Topic, client: &Arc<dyn Client>, name: SubscriptionName) -> Result<Self> {
        let options = SubscribeOptions { name, durable: true, fifo: false, start: Start::Earliest };
        let mut receiver = topic.receiver(client, options, LEASE).await?;
        receiver.set_ceiling(IN_FLIGHT_MAX);
        Ok(Self { receiver, storing: FuturesUnordered::new() })
    }

    /// Waits for due messages, and settles earlier ones during the wait. Cancel-safe.
    pub async fn due(&mut self) -> Result<Vec<Delivery>> {
        loop {
            tokio::select! {
                biased;
                Some(outcome) = self.storing.next() => self.settle(outcome),
                due = self.receiver.recv_due() => return due,
            }
        }
    }

    /// Acknowledges a message once `is_done` returns `true`. Otherwise it becomes due again after a pause.
    pub fn track(&mut self, receipt: Receipt, is_done: impl Future<Output = bool> + Send + 'a) {
        self.storing.push(is_done.map(move |is_done| (receipt, is_done)).boxed());
    }

    /// Whether no message is on its way.
    pub fn is_idle(&self) -> bool {
        self.storing.is_empty()
    }

    /// Waits for the messages that are on their way.
    pub async fn finish(mut self) {
        while let Some(outcome) = self.storing.next().await {
            self.settle(outcome);
        }
    }

    /// Also settles the other outcomes that are ready, so that they share a request.
    fn settle(&mut self, first: (Receipt, bool)) {
        let others = std::iter::from_fn(|| self.storing.next().now_or_never()?);
        for (receipt, is_done) in std::iter::once(first).chain(others) {
            if is_done {
                self.receiver.queue_ack(receipt);
            } else {
                self.receiver.release(receipt, RETRY_DELAY);
            }
        }
        self.receiver.flush();
    }
}
