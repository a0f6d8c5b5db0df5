//! The last property of a waiting message, `rocketmq.timer`. It has the version 1, the partition, the topic's name within
//! the namespace and the message id, separated by spaces. The entry provides the checksum.

use geminga_broker_catalog::reserved::TIMER_TOPIC;
use geminga_broker_gateway::Message;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};

pub(super) const PROPERTY: &str = "rocketmq.timer";

pub(super) fn timer_topic(namespace: &NamespaceName) -> TopicName {
    TopicName::new(Domain::Persistent, namespace.clone(), TIMER_TOPIC).expect("a valid topic name")
}

pub(super) fn subscription() -> SubscriptionName {
    SubscriptionName::parse("timers").expect("a valid subscription name")
}

/// Where a message goes when it is due.
#[derive(PartialEq, Debug)]
pub(crate) struct Target {
    pub(crate) topic: TopicName,
    /// Taken modulo the number of partitions.
    pub(crate) partition: u32,
}

impl Target {
    /// A recall must name the same id, so it cannot cancel a message of another topic.
    pub(super) fn to_text(&self, message_id: &str) -> String {
        format!("1 {} {} {message_id}", self.partition, self.topic.local())
    }

    /// Removes the property from a message, and parses it.
    pub(super) fn take(message: &mut Message, namespace: &NamespaceName) -> Option<Self> {
        let (_, text) = message.properties.pop_if(|(name, _)| name == PROPERTY)?;
        let mut fields = text.strip_prefix("1 ")?.split(' ');
        let partition = fields.next()?.parse().ok()?;
        Some(Self {
            topic: TopicName::new(Domain::Persistent, namespace.clone(), fields.next()?).ok()?,
            partition,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_matches_its_golden_text() {
        let target = Target { topic: TopicName::parse("%RETRY%g").unwrap(), partition: 3 };
        assert_eq!(target.to_text("a b"), "1 3 %RETRY%g a b");
        let take = |text: &str| {
            let mut message =
                Message { properties: vec![(PROPERTY.into(), text.into())], ..Message::default() };
            Target::take(&mut message, &NamespaceName::public_default())
        };
        assert_eq!(["1 3 %RETRY%g a b", "2 3 t a", "1 3"].map(take), [Some(target), None, None]);
    }
}
