//! Appends the due messages of one namespace to their topics.

use super::record::{Target, subscription};
use crate::message::is_timed;
use futures::FutureExt as _;
use geminga_broker_gateway::{
    Delivery, GatewayError, Message, Mover, PublishOptions, Publisher, Session, Topic,
};
use geminga_broker_rules::Client;
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Publishers are opened again after this time, so that they do not keep quiet topics loaded.
const PUBLISHER_TTL: Duration = Duration::from_secs(10);

pub(super) struct DueMessages<'a> {
    pub(super) session: &'a Session,
    pub(super) client: &'a Arc<dyn Client>,
    pub(super) namespace: &'a NamespaceName,
    pub(super) warn: &'a (dyn Fn(&GatewayError, &str) + Sync),
}

impl DueMessages<'_> {
    pub(super) async fn run(&self, timers: &Topic) -> Result<Infallible, GatewayError> {
        timers.partitions(false).await?;
        let mut mover = Mover::open(timers, self.client, subscription()).await?;
        let mut publishers = HashMap::new();
        let mut close_at = Instant::now();
        loop {
            let due = tokio::select! {
                biased;
                () = tokio::time::sleep_until(close_at), if !publishers.is_empty() => Vec::new(),
                due = mover.due() => due?,
            };
            if Instant::now() >= close_at {
                close_at = Instant::now() + PUBLISHER_TTL;
                // Publishers in use stay, because a new one could overtake their messages.
                if mover.is_idle() {
                    publishers.clear();
                }
            }
            for Delivery { receipt, message, .. } in due {
                let queued = self.append(message, &mut publishers).await;
                mover.track(receipt, async { queued?.await }.map(|stored| self.is_done(stored)));
            }
        }
    }

    fn is_done(&self, stored: Result<(), GatewayError>) -> bool {
        match stored {
            Ok(()) => true,
            Err(error @ GatewayError::TopicNotFound(_)) => {
                (self.warn)(&error, "dropping a timed message, because its topic is deleted");
                true
            }
            Err(error) => {
                (self.warn)(&error, "a due message was refused; retrying");
                false
            }
        }
    }

    /// Queues a message behind the earlier ones of its partition.
    async fn append(
        &self,
        mut message: Message,
        publishers: &mut HashMap<TopicName, Publisher>,
    ) -> Result<impl Future<Output = Result<(), GatewayError>> + use<>, GatewayError> {
        let Target { topic, partition } = Target::take(&mut message, self.namespace)
            .ok_or_else(|| GatewayError::TopicNotFound("the message names no topic".to_owned()))?;
        if !publishers.contains_key(&topic) {
            let handle = self.session.topic(&topic);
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
