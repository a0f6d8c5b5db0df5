//! The names of topics and channels.

use geminga_broker_rules::escaped_topic;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName, percent_decode};
use std::sync::Arc;

const LENGTH_MAX: usize = 64;
const EPHEMERAL: &str = "#ephemeral";

/// A valid name of a topic or channel.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Name(Arc<str>);

impl serde::Serialize for Name {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&self.0)
    }
}

impl Name {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok().filter(|text| text.len() <= LENGTH_MAX)?;
        let stem = text.strip_suffix(EPHEMERAL).unwrap_or(text);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        (!stem.is_empty() && stem.bytes().all(is_allowed)).then(|| Self(text.into()))
    }

    /// The inverse of [`Self::topic`]. `None` for a topic that NSQ clients cannot name.
    pub(crate) fn of_topic(topic: &TopicName) -> Option<Self> {
        let name = Self::parse(percent_decode(topic.local())?.as_bytes())?;
        (name.topic(topic.namespace()) == *topic).then_some(name)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_ephemeral(&self) -> bool {
        self.0.ends_with(EPHEMERAL)
    }

    pub(crate) fn topic(&self, namespace: &NamespaceName) -> TopicName {
        escaped_topic(namespace, &self.0)
    }

    pub(crate) fn subscription(&self) -> SubscriptionName {
        SubscriptionName::parse(&self.0).expect("1 to 64 bytes are a valid subscription name")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_map_to_plain_topics_and_back() {
        for (text, local) in [
            ("A.b_c-9", "A.b_c-9"),
            ("a#ephemeral", "a#ephemeral"),
            ("a-partition-0", "a%2Dpartition-0"),
            ("__change_events", "%5F_change_events"),
        ] {
            let name = Name::parse(text.as_bytes()).unwrap();
            let topic = name.topic(&NamespaceName::public_default());
            assert_eq!((topic.local(), Name::of_topic(&topic)), (local, Some(name)));
        }
        for hidden in ["__change_events", "%61", "a:b"] {
            assert_eq!(Name::of_topic(&TopicName::parse(hidden).unwrap()), None);
        }
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in ["", "#ephemeral", "a#ephemeral#ephemeral", "a/b", "ü", &"a".repeat(65)] {
            assert_eq!(Name::parse(text.as_bytes()), None, "{text}");
        }
    }
}
