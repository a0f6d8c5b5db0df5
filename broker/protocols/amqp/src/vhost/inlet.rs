//! Routes MQTT's messages through the exchange `amq.topic`.

use super::registry::Vhosts;
use crate::bridge::from_mqtt;
use crate::entry::Message;
use crate::queue::{PendingConfirm, QueueError};
use crate::topology::{BRIDGE, Routed, Targets, route};
use crate::wire::FRAME_MAX;
use futures::future::{BoxFuture, join_all};
use geminga_broker_gateway::bridge::{Bridged, Inlet, Queued};
use geminga_broker_rules::TopicError;
use geminga_common::names::NamespaceName;

impl Vhosts {
    async fn route_bridged(
        &self,
        namespace: &NamespaceName,
        bridged: Bridged,
    ) -> Result<Vec<PendingConfirm>, TopicError> {
        let vhost = self.open(namespace);
        let (key, payload) = from_mqtt(&bridged, self.core.clock().wall_ms());
        let message = Message::decode(&payload).unwrap_or_default();
        let mut targets = Targets::default();
        let routed = Routed {
            routing_key: &key,
            properties: &message.parsed_properties(),
            may_wait: true,
            is_bridged: &|| false,
        };
        let read = vhost.topology.read(|topology| {
            route(topology, BRIDGE, routed, &mut targets);
            Ok(())
        });
        read.await.map_err(|_| TopicError::NotReady)?;
        if !targets.is_empty() && message.properties.len() > FRAME_MAX / 2 {
            return Err(TopicError::NotAllowed("the message's properties are too large for AMQP".to_owned()));
        }
        let mut copies = Vec::new();
        for queue in targets.queues {
            copies.push(vhost.handle(&queue).publish_as(bridged.arrival, payload.clone()).await);
        }
        for exchange in targets.exchanges {
            copies.push(vhost.pass(bridged.arrival, exchange, payload.clone()).await);
        }
        Ok(copies)
    }
}

impl Inlet for Vhosts {
    fn publish<'a>(&'a self, namespace: &'a NamespaceName, message: Bridged) -> BoxFuture<'a, Queued> {
        Box::pin(async move {
            let is_confirmed = message.is_persistent;
            let copies = self.route_bridged(namespace, message).await;
            let check = move |result| match result {
                // As for an AMQP publisher without confirms, the queue drops what exceeds its declared length.
                Err(QueueError::Full) if !is_confirmed => Ok(()),
                Ok(()) | Err(QueueError::Deleted) => Ok(()),
                Err(QueueError::Unavailable) => Err(TopicError::NotReady),
                Err(error) => Err(TopicError::NotAllowed(error.to_string())),
            };
            Queued(Box::pin(async move { join_all(copies?).await.into_iter().try_for_each(check) }))
        })
    }
}
