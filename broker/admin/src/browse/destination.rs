//! Decides where the copy of a dead letter goes: to which topic and partition, for which subscription, and whether it fits.

use super::scan::Found;
use crate::api::{ApiError, ApiFuture};
use crate::backend::Backend;
use crate::response::RestResult;
use crate::stats::TopicStats;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_catalog::NamespaceError;
use geminga_broker_catalog::reserved::{
    DEAD_LETTER_PREFIX, DEAD_LETTER_SUFFIX, ORIGIN_PROPERTY, RETRY_PREFIX,
};
use geminga_broker_gateway::Session;
use geminga_broker_topic::UNCLAIMED_SUBSCRIPTION;
use geminga_broker_websocket::gateway::Hashing;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::BTreeMap;

/// The property in which some clients record the subscription that has failed a message.
pub(super) const REAL_SUBSCRIPTION: &str = "REAL_SUBSCRIPTION";
/// The topic from which a RocketMQ group has received a dead letter over gRPC.
pub(super) const GRPC_ORIGIN: &str = "rocketmq.origin-topic";
/// The same over Remoting.
const REMOTING_ORIGIN: &str = "rocketmq.system.RETRY_TOPIC";
/// An upper bound on what an entry adds to a copy, besides the subscription in its producer name.
const ENTRY_OVERHEAD: usize = 128;

/// The bytes that partitions can still take within their backlog quotas, by their full names.
pub(crate) type Rooms = BTreeMap<String, u64>;
/// Gets the stats of a partition from its owner.
pub(crate) type ReadStats = Box<dyn Fn(TopicName) -> ApiFuture<'static, TopicStats> + Send + Sync>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    /// The topic as the request or the dead letter names it.
    pub(super) topic: TopicName,
    /// That topic, or one of its partitions.
    pub(super) partition: TopicName,
    /// With `None`, all readers of the topic get the copy.
    pub(super) subscription: Option<String>,
}

/// The destinations of one request.
pub(super) struct Destinations<'a> {
    pub(super) backend: &'a Backend,
    pub(super) session: &'a Session,
    pub(super) read_stats: &'a ReadStats,
    /// The dead-letter topic.
    pub(super) source: &'a TopicName,
    pub(super) to: Option<&'a TopicName>,
    pub(super) to_subscription: Option<&'a SubscriptionName>,
    /// It starts with what the earlier requests of the redrive have left, so that a dry run counts like a real one.
    pub(super) rooms: Rooms,
    /// The durable subscriptions of the partitions so far. `None` for one that does not exist.
    pub(super) known: BTreeMap<TopicName, Option<Vec<String>>>,
}

fn property<'a>(letter: &'a Found, name: &str) -> Option<&'a str> {
    letter
        .message
        .metadata
        .properties
        .iter()
        .find(|property| property.key == name)
        .map(|property| &*property.value)
}

/// The topic to which a dead letter returns. A Remoting group gets its own messages through its retry topic.
fn origin(source: &TopicName, letter: &Found) -> Option<TopicName> {
    let sibling = |local: &str| TopicName::new(source.domain(), source.namespace().clone(), local).ok();
    match (source.base_local().strip_prefix(DEAD_LETTER_PREFIX), property(letter, GRPC_ORIGIN)) {
        (Some(_), Some(local)) => sibling(local),
        (Some(group), None) if property(letter, REMOTING_ORIGIN).is_some() => {
            sibling(&format!("{RETRY_PREFIX}{group}"))
        }
        _ => TopicName::parse(property(letter, ORIGIN_PROPERTY)?).ok(),
    }
}

/// The subscription in a default name: `TOPIC-SUBSCRIPTION-DLQ`, where the topic may be a partition. A consumer of several
/// topics uses the name of any of them, and old clients use none.
fn named_by<'a>(source: &'a str, partition: &TopicName, subscriptions: &'a [String]) -> Option<&'a str> {
    let rest = source.strip_suffix(DEAD_LETTER_SUFFIX)?;
    let after = |topic: &str| rest.strip_prefix(topic)?.strip_prefix('-');
    let exact = after(partition.local()).or_else(|| after(partition.base_local()));
    let is_end =
        |name: &&str| rest.strip_suffix(*name).is_some_and(|start| start.is_empty() || start.ends_with('-'));
    let longest = || subscriptions.iter().map(String::as_str).filter(is_end).max_by_key(|name| name.len());
    exact.or_else(longest)
}

impl Destinations<'_> {
    /// Finds the destination of a copy with this many bytes, and reserves its room. The inner error is the reason to skip it.
    pub(super) async fn find(
        &mut self,
        letter: &Found,
        bytes: usize,
    ) -> RestResult<Result<Destination, String>> {
        let origin = origin(self.source, letter);
        let Some(topic) = self.to.cloned().or_else(|| origin.clone()) else {
            return Ok(Err(format!("the property {ORIGIN_PROPERTY} names no topic")));
        };
        if let Some(cluster) = letter.message.metadata.replicated_from.as_ref().filter(|_| self.to.is_none())
        {
            return Ok(Err(format!(
                "it is a copy from cluster {cluster}. Redrive it there, or name the destination"
            )));
        }
        if let Some(reason) = self.refusal(&topic) {
            return Ok(Err(reason));
        }
        let partition = self.partition_of(&topic, letter);
        if !self.known.contains_key(&partition) {
            let subscriptions = self.examine(&partition).await?;
            self.known.insert(partition.clone(), subscriptions);
        }
        let Some(subscriptions) = &self.known[&partition] else {
            return Ok(Err(format!("{topic} does not exist")));
        };
        let subscription = match self.addressee(letter, origin.as_ref(), &partition, subscriptions) {
            Ok(subscription) => subscription,
            Err(reason) => return Ok(Err(format!("{} {reason}", topic.base()))),
        };
        if subscription.is_some()
            && let Err(error) =
                self.backend.0.require_level(Level::SAFE_DEFAULTS, "a redrive to one subscription").await
        {
            return Ok(Err(error.to_string()));
        }
        if let Some(room) = self.rooms.get_mut(&partition.to_string()) {
            let stored = bytes + ENTRY_OVERHEAD + subscription.as_ref().map_or(0, String::len);
            let Some(rest) = room.checked_sub(stored as u64) else {
                return Ok(Err(format!("it would exceed the backlog quota of {}", topic.base())));
            };
            *room = rest;
        }
        Ok(Ok(Destination { topic, partition, subscription }))
    }

    fn refusal(&self, to: &TopicName) -> Option<String> {
        if self.to.is_none() && to.tenant() != self.source.tenant() {
            // Any producer can set the property, and the caller may have more rights than that producer.
            Some(format!("{to} belongs to another tenant, so it must be named as the destination"))
        } else if to.base() == self.source.base() {
            Some("the destination is the dead-letter topic itself".to_owned())
        } else if !to.is_persistent() {
            Some(format!("{to} stores no messages"))
        } else if !self
            .session
            .allows(Permission::Topic(TopicOperation::Produce), &Resource::Topic(to.clone()))
        {
            Some(format!("the caller may not publish to {to}"))
        } else {
            None
        }
    }

    /// A dry run chooses the same partition as a real one.
    fn partition_of(&self, topic: &TopicName, letter: &Found) -> TopicName {
        let count =
            self.backend.0.namespaces().partition_count(topic).filter(|_| topic.partition_index().is_none());
        let key = letter.message.metadata.partition_key.as_deref();
        let number = key.map_or(letter.offset as u32, |key| Hashing::JavaString.hash(key));
        count
            .and_then(|count| number.checked_rem(count))
            .map_or_else(|| topic.clone(), |index| topic.partition(index))
    }

    /// Records the room of a partition, and returns its durable subscriptions if it exists.
    async fn examine(&mut self, partition: &TopicName) -> RestResult<Option<Vec<String>>> {
        match self.backend.0.namespaces().check_exists(partition).await {
            Err(NamespaceError::Resolve(_) | NamespaceError::NamespaceNotFound(_)) => return Ok(None),
            checked => checked?,
        }
        let stats = match (self.read_stats)(partition.clone()).await {
            // A partition exists before its first use.
            Err(ApiError::TopicNotFound(_)) => TopicStats::default(),
            stats => stats?,
        };
        if let Some(limit) = self.backend.0.backlog_quota(partition) {
            let free = limit.saturating_sub(stats.backlog_size);
            self.rooms
                .entry(partition.to_string())
                .and_modify(|room| *room = free.min(*room))
                .or_insert(free);
        }
        let durable = stats.subscriptions.into_iter().filter(|(_, subscription)| subscription.is_durable);
        let is_of_clients =
            |name: &String| !name.starts_with("__") && name != UNCLAIMED_SUBSCRIPTION.as_str();
        Ok(Some(durable.map(|(name, _)| name).filter(is_of_clients).collect()))
    }

    /// The subscription that has failed the message, or `None` if the request sends it to all. The error continues the
    /// topic's name.
    fn addressee(
        &self,
        letter: &Found,
        origin: Option<&TopicName>,
        partition: &TopicName,
        subscriptions: &[String],
    ) -> Result<Option<String>, String> {
        let source = self.source.base_local();
        let is_origin = origin.is_none_or(|origin| origin.base() == partition.base());
        let group = source.strip_prefix(DEAD_LETTER_PREFIX);
        let recorded = || {
            group
                .or(property(letter, REAL_SUBSCRIPTION))
                .or_else(|| named_by(source, partition, subscriptions))
        };
        let only = || subscriptions.first().map(String::as_str).filter(|_| subscriptions.len() == 1);
        let exists = |name: &&str| subscriptions.iter().any(|known| known == name);
        let name = match self.to_subscription {
            Some(name) => name.as_str(),
            // Only its group reads a retry topic, and by offset.
            None if partition.base_local().strip_prefix(RETRY_PREFIX) == Some(group.unwrap_or_default()) => {
                return Ok(None);
            }
            None if self.to.is_some() => {
                return Ok(recorded().filter(|name| is_origin && exists(name)).map(str::to_owned));
            }
            None => recorded()
                .or_else(only)
                .ok_or("needs a destination subscription, because the message names none")?,
        };
        Some(name)
            .filter(exists)
            .map(|name| Some(name.to_owned()))
            .ok_or_else(|| format!("has no subscription {name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_name_shows_the_subscription() {
        let partition = TopicName::parse("orders-partition-1").unwrap();
        let subscriptions = ["billing", "eu-billing"].map(str::to_owned);
        for (source, expected) in [
            ("orders-billing-DLQ", Some("billing")),
            ("orders-partition-1-eu-billing-DLQ", Some("eu-billing")),
            ("refunds-eu-billing-DLQ", Some("eu-billing")),
            ("billing-DLQ", Some("billing")),
            ("orders-deleted-DLQ", Some("deleted")),
            ("orders-us-billing-DLQ", Some("us-billing")),
            ("orders-dead", None),
        ] {
            assert_eq!(named_by(source, &partition, &subscriptions), expected, "{source}");
        }
    }
}
