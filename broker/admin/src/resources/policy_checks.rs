//! Validation of policy values. Most error texts are Pulsar's.

use crate::request::typed;
use crate::response::{RestError, RestResult};
use crate::state::{Rest, require_level};
use geminga_api::tables::TablePolicy;
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_catalog::reserved::is_system_topic;
use geminga_broker_catalog::{TopicType, lenient_json};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use serde_json::Value;

/// The validation rule for a new value of a policy.
#[derive(Clone, Copy)]
pub(super) enum Check {
    Any,
    /// A number of at least 0. Holds the name that Pulsar's error message uses.
    NotNegative(&'static str),
    /// A number of at least -1, where -1 turns the policy off. Pulsar accepts any negative number.
    OffOrMore(&'static str),
    /// Validates the thresholds and the deletion lag of an offload policy.
    Offload,
    /// Like `OffOrMore`, with the error text that clients expect.
    OffloadSeconds,
    Ttl,
    SubscriptionExpiration,
    /// From 0 to the broker's limit.
    MessageSize,
    Retention,
    Persistence,
    AutoTopicCreation,
    Zone,
    Table,
}

/// Validates a new value of a policy against the policy's rule.
pub(super) fn check(rest: &Rest, rule: Check, value: &Value) -> Result<(), RestError> {
    let number = |value: &Value| {
        lenient_json::integer(value)
            .ok_or_else(|| RestError::bad_request(format!("{value} is not a whole number")))
    };
    let field = |name: &str| value.get(name).map_or(Ok(0), number);
    match rule {
        Check::Any => Ok(()),
        Check::NotNegative(name) if number(value)? < 0 => {
            Err(RestError::precondition(format!("{name} must be 0 or more")))
        }
        Check::Ttl if number(value)? < 0 => {
            Err(RestError::precondition("Invalid value for message TTL, message TTL must >= 0"))
        }
        Check::SubscriptionExpiration if number(value)? < 0 => {
            Err(RestError::precondition("Invalid value for subscription expiration time"))
        }
        Check::OffOrMore(name) if number(value)? < -1 => {
            Err(RestError::precondition(format!("{name} must be -1 (off), 0 or more")))
        }
        Check::OffloadSeconds if number(value)? < -1 => {
            Err(RestError::precondition("Invalid value for offloadThresholdInSecond"))
        }
        Check::NotNegative(_) | Check::OffOrMore(_) | Check::OffloadSeconds => Ok(()),
        Check::Ttl | Check::SubscriptionExpiration => Ok(()),
        Check::MessageSize => check_message_size(number(value)?, rest.backend.0.max_message_size()),
        Check::Offload => check_offload(rest, value),
        Check::Retention => check_retention(field("retentionTimeInMinutes")?, field("retentionSizeInMB")?),
        Check::Persistence => {
            let e = field("bookkeeperEnsemble")?;
            let w = field("bookkeeperWriteQuorum")?;
            let a = field("bookkeeperAckQuorum")?;
            let is_object = value["managedLedgerStorageClassName"] == StorageClass::Object.name();
            if (e >= w && w >= a && a > 0) || (is_object && [e, w, a] == [0; 3]) {
                return Ok(());
            }
            let hint = if a == 0 { " > 0. Set all three, or remove the policy" } else { "" };
            Err(RestError::bad_request(format!(
                "Bookkeeper Ensemble ({e}) >= WriteQuorum ({w}) >= AckQuorum ({a}){hint}"
            )))
        }
        Check::Zone if value.as_str().is_some_and(|zone| (1..=255).contains(&zone.len())) => Ok(()),
        Check::Zone => Err(RestError::bad_request("the zone must be a string of 1 to 255 bytes")),
        Check::AutoTopicCreation => check_auto_topic_creation(value),
        Check::Table => check_table(value),
    }
}

/// No other system has this policy, so an unknown field is a mistake.
fn check_table(value: &Value) -> Result<(), RestError> {
    let policy: TablePolicy = typed(value.clone())?;
    let known = serde_json::json!(policy);
    let given = value.as_object().ok_or_else(|| RestError::invalid("the policy must be an object"))?;
    if let Some(unknown) = given.keys().find(|name| known.get(name).is_none()) {
        return Err(RestError::invalid(format!("the policy has no field named {unknown}")));
    }
    match policy.commit_interval_seconds {
        5..=86_400 => Ok(()),
        other => Err(RestError::invalid(format!(
            "the commit interval is {other} s; the allowed range is 5 to 86400"
        ))),
    }
}

fn check_retention(time: i64, size: i64) -> Result<(), RestError> {
    if time < -1 || size < -1 {
        let what = if time < -1 { "time" } else { "size" };
        return Err(RestError::bad_request(format!("Invalid retention policy: {what} limit must be >= -1")));
    }
    if (time == 0) != (size == 0) {
        return Err(RestError::bad_request(
            "Invalid retention policy: Setting a single time or size limit to 0 is invalid when one of the limits \
             has a non-zero value. Use the value of -1 instead of 0 to ignore a specific limit. To disable \
             retention both limits must be set to 0.",
        ));
    }
    Ok(())
}

fn check_message_size(size: i64, broker_max: usize) -> Result<(), RestError> {
    if usize::try_from(size).is_ok_and(|size| size <= broker_max) {
        return Ok(());
    }
    Err(RestError::precondition(format!(
        "topic-level maxMessageSize must be greater than or equal to 0 and must be smaller than that in the \
         broker-level ({broker_max})"
    )))
}

fn check_auto_topic_creation(value: &Value) -> Result<(), RestError> {
    let wrong = |detail: String| {
        RestError::precondition(format!(
            "Invalid configuration for autoTopicCreationOverride. the detail is {detail}"
        ))
    };
    let allowed = value.get("allowAutoTopicCreation").and_then(lenient_json::boolean).unwrap_or(false);
    let kind = value.get("topicType").filter(|kind| !kind.is_null() && *kind != "");
    let count = value
        .get("defaultNumPartitions")
        .and_then(|n| if n.is_null() { None } else { lenient_json::integer(n) });
    let parsed = match kind {
        None if allowed => {
            return Err(wrong("[topicType] cannot be null when auto topic creation is enabled.".into()));
        }
        None => None,
        Some(kind) => {
            let text = kind.as_str().unwrap_or_default();
            let parsed: Result<TopicType, _> = serde_json::from_value(kind.clone());
            Some(parsed.map_err(|_| wrong(format!("Unknown topic type [{text}]")))?)
        }
    };
    match (parsed, count) {
        (Some(TopicType::Partitioned), None) => {
            Err(wrong("[defaultNumPartitions] cannot be null when the type is partitioned.".into()))
        }
        (Some(TopicType::Partitioned), Some(n)) if n <= 0 => {
            Err(wrong("[defaultNumPartitions] cannot be less than 1 for partition type.".into()))
        }
        (Some(TopicType::NonPartitioned), Some(_)) => Err(wrong(
            "[defaultNumPartitions] is not allowed to be set when the type is non-partition.".into(),
        )),
        _ => Ok(()),
    }
}

/// Validates the numeric fields of offload policies.
fn check_offload(rest: &Rest, value: &Value) -> Result<(), RestError> {
    let rules = [
        ("managedLedgerOffloadThresholdInBytes", Check::OffOrMore("managedLedgerOffloadThresholdInBytes")),
        (
            "managedLedgerOffloadThresholdInSeconds",
            Check::OffOrMore("managedLedgerOffloadThresholdInSeconds"),
        ),
        (
            "managedLedgerOffloadDeletionLagInMillis",
            Check::NotNegative("managedLedgerOffloadDeletionLagInMillis"),
        ),
    ];
    let given = |name: &str| value.get(name).filter(|value| !value.is_null());
    rules.iter().try_for_each(|(name, rule)| given(name).map_or(Ok(()), |value| check(rest, *rule, value)))
}

/// Fails unless the policy `table` can be stored, and with `is_enabled` be carried out.
pub(super) async fn check_tables_ready(rest: &Rest, is_enabled: bool) -> RestResult<()> {
    require_level(rest, Level::ICEBERG_TABLES, "tables").await?;
    if is_enabled {
        rest.backend.1.tables().check_ready().await?;
    }
    Ok(())
}

pub(super) fn check_table_topic(topic: &TopicName) -> RestResult<()> {
    if topic.is_persistent() && !is_system_topic(topic) {
        return Ok(());
    }
    Err(RestError::invalid("neither a non-persistent topic nor one of the broker's own can have a table"))
}
