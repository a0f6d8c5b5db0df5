//! Lets the admin requests of Kafka, NSQ and RocketMQ use the REST operations that reach partitions on other brokers.

use futures::future::BoxFuture;
use geminga_broker_admin::TopicCalls;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::topic_changes::{ChangeResult, TopicChanges};
use geminga_common::names::TopicName;

pub(crate) struct RestTopicChanges(pub(crate) TopicCalls);

impl TopicChanges for RestTopicChanges {
    fn delete<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        is_partitioned: bool,
    ) -> BoxFuture<'a, ChangeResult> {
        Box::pin(self.0.delete(session, topic, is_partitioned))
    }

    fn grow<'a>(
        &'a self,
        session: &'a Session,
        topic: &'a TopicName,
        partitions: u32,
    ) -> BoxFuture<'a, ChangeResult> {
        Box::pin(self.0.grow(session, topic, partitions))
    }
}
