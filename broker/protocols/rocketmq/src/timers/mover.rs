//! Appends the due messages of one namespace to their topics.

use super::record::{Target, subscription};
use crate::message::is_timed;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_core::Session;
use geminga_broker_core::quota::Arrival;
use geminga_broker_core::topic::Client;
use geminga_broker_lease::{
    Delivery, LeaseError, Leases, Message, PublishOptions, Publisher, Start, SubscribeOptions, Topic,
};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const IN_FLIGHT_MAX: u32 = 1024;
/// How long a publish rate may keep a due message from its topic, before it is appended again.
const LEASE: Duration = Duration::from_secs(3600);
/// The pause before a refused message is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Publishers are opened again after this time, so that they do not keep quiet topics loaded.
const PUBLISHER_TTL: Duration = Duration::from_secs(10);

pub(super) struct Mover<'a> {
    pub(super) leases: &'a Leases,
    pub(super) session: &'a Session,
    pub(super) client: &'a Arc<dyn Client>,
    pub(super) namespace: &'a NamespaceName,
    pub(super) warn: &'a (dyn Fn(&LeaseError, &str) + Sync),
}

impl Mover<'_> {
    pub(super) async fn run(&self, timers: &Topic) -> Result<Infallible, LeaseError> {
        timers.partitions(false).await?;
        let options =
            SubscribeOptions { name: subscription(), durable: true, fifo: false, start: Start::Earliest };
        let mut receiver = timers.receiver(self.client, options, LEASE).await?;
        receiver.set_ceiling(IN_FLIGHT_MAX);
        let mut publishers = HashMap::new();
        let mut opened_at = Instant::now();
        let mut storing = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some((receipt, stored)) = storing.next() => match stored {
                    Ok(()) => _ = receiver.ack(receipt),
                    Err(error @ LeaseError::TopicNotFound(_)) => {
                        (self.warn)(&error, "dropping a timed message, because its topic is deleted");
                        receiver.ack(receipt);
                    }
                    Err(error) => {
                        (self.warn)(&error, "a due message was refused; retrying");
                        receiver.release(receipt, RETRY_DELAY);
                    }
                },
                // Publishers in use stay, because a new one could overtake their messages.
                () = tokio::time::sleep_until(opened_at + PUBLISHER_TTL), if !publishers.is_empty() && storing.is_empty() => {
                    publishers.clear();
                }
                due = receiver.recv_due() => {
                    if publishers.is_empty() {
                        opened_at = Instant::now();
                    }
                    for Delivery { receipt, message, .. } in due? {
                        let queued = self.append(message, &mut publishers).await;
                        storing.push(async move { (receipt, async { queued?.await }.await) });
                    }
                }
            }
        }
    }

    /// Queues a message behind the earlier ones of its partition.
    async fn append(
        &self,
        mut message: Message,
        publishers: &mut HashMap<TopicName, Publisher>,
    ) -> Result<impl Future<Output = Result<(), LeaseError>> + use<>, LeaseError> {
        let Target { topic, partition } = Target::take(&mut message, self.namespace)
            .ok_or_else(|| LeaseError::TopicNotFound("the message names no topic".to_owned()))?;
        if !publishers.contains_key(&topic) {
            let handle = self.leases.topic(self.session, &topic);
            handle.partitions(false).await?;
            let publisher = handle
                .publisher_for(Arrival::Moved, self.client, !self.session.keeps_entries(&topic))
                .await?;
            publishers.insert(topic.clone(), publisher);
        }
        message.deliver_at_ms = message.deliver_at_ms.filter(|_| is_timed(&message));
        let options = PublishOptions { partition: Some(partition), ..PublishOptions::default() };
        Ok(publishers[&topic].publish(&[message], options).map(|stored| stored.map(drop)))
    }
}
