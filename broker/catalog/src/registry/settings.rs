//! Dynamic broker settings: cluster-wide values, under Pulsar's names, that take effect without a restart. Most are
//! the default of a policy. All are stored in one record, `cfg/dynamic`, as a map from name to text.

use super::Namespaces;
use super::cas::{self, Step};
use crate::codec::{decode, encode};
use crate::creation::AutoCreation;
use crate::error::NamespaceError;
use crate::partitioned::PARTITIONS_MAX;
use crate::policy_values::{DispatchRate, InactiveTopicPolicies, PublishRate, SubscribeRate};
use crate::topic_policies::TopicPolicies;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, Op, Txn};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// The values that a setting accepts.
#[derive(Clone, Copy)]
enum Kind {
    Flag,
    /// A whole number in this inclusive range.
    Number(i64, i64),
    OneOf(&'static [&'static str]),
    /// One or more of these words, separated by commas.
    ListOf(&'static [&'static str]),
}

const COUNT: Kind = Kind::Number(0, i32::MAX as i64);
const SECONDS: Kind = Kind::Number(1, i32::MAX as i64);
const MESSAGE_RATE: Kind = Kind::Number(-1, i32::MAX as i64);
const BYTE_RATE: Kind = Kind::Number(-1, i64::MAX);
const DELETE_MODES: &[&str] = &["delete_when_no_subscriptions", "delete_when_subscriptions_caught_up"];
const STRATEGIES: &[&str] = &[
    "ALWAYS_COMPATIBLE",
    "ALWAYS_INCOMPATIBLE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
];
const SUBSCRIPTION_TYPES: &[&str] = &["Exclusive", "Shared", "Failover", "Key_Shared"];

/// The name, default value and kind of each setting.
const SETTINGS: &[(&str, &str, Kind)] = &[
    ("allowAutoSubscriptionCreation", "true", Kind::Flag),
    ("allowAutoTopicCreation", "true", Kind::Flag),
    ("allowAutoTopicCreationType", "non-partitioned", Kind::OneOf(&["non-partitioned", "partitioned"])),
    ("brokerDeleteInactiveTopicsEnabled", "false", Kind::Flag),
    ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "60", SECONDS),
    ("brokerDeleteInactiveTopicsMode", DELETE_MODES[0], Kind::OneOf(DELETE_MODES)),
    ("defaultNumPartitions", "1", Kind::Number(1, PARTITIONS_MAX as i64)),
    ("dispatchThrottlingRatePerSubscriptionInByte", "0", BYTE_RATE),
    ("dispatchThrottlingRatePerSubscriptionInMsg", "0", MESSAGE_RATE),
    ("dispatchThrottlingRatePerTopicInByte", "0", BYTE_RATE),
    ("dispatchThrottlingRatePerTopicInMsg", "0", MESSAGE_RATE),
    ("exposingBrokerEntryMetadataToClientEnabled", "false", Kind::Flag),
    ("isAllowAutoUpdateSchemaEnabled", "true", Kind::Flag),
    ("isSchemaValidationEnforced", "false", Kind::Flag),
    ("maxConsumersPerSubscription", "0", COUNT),
    ("maxConsumersPerTopic", "0", COUNT),
    ("maxProducersPerTopic", "0", COUNT),
    ("maxPublishRatePerTopicInBytes", "0", BYTE_RATE),
    ("maxPublishRatePerTopicInMessages", "0", MESSAGE_RATE),
    ("maxSubscriptionsPerTopic", "0", COUNT),
    ("maxTopicsPerNamespace", "0", COUNT),
    ("schemaCompatibilityStrategy", "FULL", Kind::OneOf(STRATEGIES)),
    ("subscribeRatePeriodPerConsumerInSecond", "30", SECONDS),
    ("subscribeThrottlingRatePerConsumer", "0", MESSAGE_RATE),
    ("subscriptionExpirationTimeMinutes", "0", COUNT),
    ("subscriptionTypesEnabled", "Exclusive,Shared,Failover,Key_Shared", Kind::ListOf(SUBSCRIPTION_TYPES)),
    ("ttlDurationDefaultInSeconds", "0", COUNT),
];

impl Kind {
    fn accepts(self, value: &str) -> bool {
        match self {
            Self::Flag => value.parse::<bool>().is_ok(),
            Self::Number(min, max) => value.parse().is_ok_and(|number: i64| (min..=max).contains(&number)),
            Self::OneOf(words) => words.contains(&value),
            Self::ListOf(words) => value.split(',').all(|word| words.contains(&word.trim())),
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Flag => "true or false".to_owned(),
            Self::Number(min, max) => format!("a whole number from {min} to {max}"),
            Self::OneOf(words) => format!("one of {}", words.join(", ")),
            Self::ListOf(words) => format!("a comma-separated list of {}", words.join(", ")),
        }
    }
}

/// Why a setting was not changed.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    /// The setting does not exist, or needs a restart.
    #[error("{0} is not a dynamic setting. GET /admin/v2/brokers/configuration lists them.")]
    NotDynamic(String),
    /// The value is invalid. Holds the setting's name and the values that it accepts.
    #[error("Invalid dynamic-config value: {0} must be {1}")]
    Invalid(&'static str, String),
    /// The record could not be changed.
    #[error(transparent)]
    Store(#[from] NamespaceError),
}

type Overrides = BTreeMap<String, String>;

/// The dynamic settings in effect.
#[derive(Debug, Deserialize)]
#[serde(from = "Overrides")]
pub struct BrokerSettings {
    overrides: Overrides,
    /// The policies of a topic for which neither it nor its namespace has a value.
    pub topic_defaults: TopicPolicies,
    /// The rule for automatic topic creation in namespaces without their own.
    pub auto_topic_creation: AutoCreation,
    /// Whether clients may add schema versions, in namespaces that do not say.
    pub schema_auto_update: bool,
    /// The maximum number of topics in namespaces without their own limit; 0 means unlimited.
    pub topics_per_namespace_max: i32,
    /// Whether new consumers receive the index and timestamp of each entry, if they support that.
    pub exposes_entry_metadata: bool,
}

impl BrokerSettings {
    /// The settings that an administrator has set.
    #[must_use]
    pub fn overrides(&self) -> &BTreeMap<String, String> {
        &self.overrides
    }

    /// The name and current value of every setting, in name order.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTINGS.iter().map(|(name, ..)| (*name, Values(&self.overrides).text(name)))
    }
}

impl From<Overrides> for BrokerSettings {
    fn from(overrides: Overrides) -> Self {
        let values = Values(&overrides);
        let is_partitioned = values.text("allowAutoTopicCreationType") == "partitioned";
        Self {
            topic_defaults: values.topic_defaults(),
            auto_topic_creation: AutoCreation {
                allowed: values.get("allowAutoTopicCreation"),
                partitions: is_partitioned.then(|| values.get("defaultNumPartitions")),
            },
            schema_auto_update: values.get("isAllowAutoUpdateSchemaEnabled"),
            topics_per_namespace_max: values.get("maxTopicsPerNamespace"),
            exposes_entry_metadata: values.get("exposingBrokerEntryMetadataToClientEnabled"),
            overrides,
        }
    }
}

/// Reads settings by name. A stored value that this release does not accept counts as unset.
#[derive(Clone, Copy)]
struct Values<'a>(&'a Overrides);

impl<'a> Values<'a> {
    fn text(self, name: &str) -> &'a str {
        let (_, default, kind) =
            SETTINGS.iter().find(|(known, ..)| *known == name).expect("a listed setting");
        self.0.get(name).map(String::as_str).filter(|value| kind.accepts(value)).unwrap_or(default)
    }

    fn get<T: std::str::FromStr + Default>(self, name: &str) -> T {
        self.text(name).parse().unwrap_or_default()
    }

    fn dispatch_rate(self, prefix: &str) -> Option<DispatchRate> {
        let messages = self.get(&format!("{prefix}InMsg"));
        let bytes = self.get(&format!("{prefix}InByte"));
        (messages > 0 || bytes > 0).then_some(DispatchRate { messages, bytes, ..DispatchRate::UNLIMITED })
    }

    fn topic_defaults(self) -> TopicPolicies {
        let publish = PublishRate {
            messages: self.get("maxPublishRatePerTopicInMessages"),
            bytes: self.get("maxPublishRatePerTopicInBytes"),
        };
        let subscribe = SubscribeRate {
            per_consumer: self.get("subscribeThrottlingRatePerConsumer"),
            period_seconds: self.get("subscribeRatePeriodPerConsumerInSecond"),
        };
        TopicPolicies {
            auto_subscription_creation: Some(self.get("allowAutoSubscriptionCreation")),
            inactive: Some(InactiveTopicPolicies {
                inactive_topic_delete_mode: variant(self.text("brokerDeleteInactiveTopicsMode")),
                max_inactive_duration_seconds: self
                    .get("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds"),
                delete_while_inactive: self.get("brokerDeleteInactiveTopicsEnabled"),
            }),
            dispatch_rate: self.dispatch_rate("dispatchThrottlingRatePerTopic"),
            subscription_dispatch_rate: self.dispatch_rate("dispatchThrottlingRatePerSubscription"),
            publish_rate: Some(publish).filter(|rate| rate.messages > 0 || rate.bytes > 0),
            subscribe_rate: Some(subscribe).filter(|rate| rate.per_consumer > 0),
            max_consumers: Some(self.get("maxConsumersPerTopic")),
            max_consumers_per_subscription: Some(self.get("maxConsumersPerSubscription")),
            max_producers: Some(self.get("maxProducersPerTopic")),
            max_subscriptions: Some(self.get("maxSubscriptionsPerTopic")),
            message_ttl_seconds: Some(self.get("ttlDurationDefaultInSeconds")),
            schema_compatibility: variant(self.text("schemaCompatibilityStrategy")),
            schema_validation_enforced: Some(self.get("isSchemaValidationEnforced")),
            subscription_expiration_minutes: Some(self.get("subscriptionExpirationTimeMinutes")),
            subscription_types: self.text("subscriptionTypesEnabled").split(',').map(variant).collect(),
            ..TopicPolicies::default()
        }
    }
}

/// Parses the name of an enum's variant.
fn variant<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_value(name.trim().into()).ok()
}

/// Reads and changes the dynamic settings.
pub struct SettingRecords<'a>(pub(crate) &'a Namespaces);

impl SettingRecords<'_> {
    pub(crate) fn key(keys: &Keys) -> String {
        keys.cfg("dynamic")
    }

    /// The settings in effect, from memory.
    #[must_use]
    pub fn get(&self) -> Arc<BrokerSettings> {
        static DEFAULTS: LazyLock<Arc<BrokerSettings>> = LazyLock::new(|| Arc::new(Overrides::new().into()));
        self.0.caches().settings.get(&Self::key(self.0.keys())).unwrap_or_else(|| DEFAULTS.clone())
    }

    /// Changes a setting on all brokers. `None` restores its default.
    pub async fn set(&self, name: &str, value: Option<&str>) -> Result<(), SettingError> {
        let setting = SETTINGS.iter().find(|(known, ..)| *known == name);
        let (name, _, kind) = setting.ok_or_else(|| SettingError::NotDynamic(name.to_owned()))?;
        if value.is_some_and(|value| !kind.accepts(value)) {
            return Err(SettingError::Invalid(name, kind.describe()));
        }
        let key = Self::key(self.0.keys());
        let applied = cas::update(self.0.store(), &key, &mut |found| {
            let (mut overrides, unchanged) = match found {
                Some(found) => (decode(&found.value)?, Compare::ModRevision(key.clone(), found.mod_revision)),
                None => (Overrides::new(), Compare::Absent(key.clone())),
            };
            match value {
                Some(value) => overrides.insert((*name).to_owned(), value.to_owned()),
                None => overrides.remove(*name),
            };
            let record = encode(&overrides);
            let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key.clone(), record.clone())] };
            Ok(Step::Write(txn, Some(record)))
        })
        .await?;
        self.0.caches().settings.apply(&key, applied);
        self.0.caches().notify();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_an_effect_and_a_valid_default() {
        let effect = |overrides: &Overrides| {
            let settings = BrokerSettings { overrides: Overrides::new(), ..overrides.clone().into() };
            format!("{settings:?}")
        };
        let candidates = ["true", "false", "7", "partitioned", DELETE_MODES[1], "BACKWARD", "Shared"];
        let other = |(name, default, kind): &(&str, &str, Kind)| {
            assert!(kind.accepts(default), "{name}");
            let value = candidates.iter().find(|value| *value != default && kind.accepts(value)).unwrap();
            ((*name).to_owned(), (*value).to_owned())
        };
        let all: Overrides = SETTINGS.iter().map(other).collect();
        for name in all.keys() {
            let mut without = all.clone();
            without.remove(name);
            assert_ne!(effect(&without), effect(&all), "{name}");
        }
    }
}
