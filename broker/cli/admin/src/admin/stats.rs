//! The stats of topics and subscriptions. A partitioned topic shows the sum over its partitions.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Column, Output, details, items, named_items, note, section};
use crate::partitions::{each, is_partitioned, partitions};
use crate::refusal::unless;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{backlog, length, rate, size, text, throughput, time};
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::names::{SubscriptionName, TopicName};
use reqwest::StatusCode;
use serde_json::{Value, json};

const TOPIC: &[Column] = &[
    ("Partitions", "metadata.partitions", text),
    ("Messages in", "msgRateIn", rate),
    ("Bytes in", "msgThroughputIn", throughput),
    ("Messages out", "msgRateOut", rate),
    ("Bytes out", "msgThroughputOut", throughput),
    ("Storage", "storageSize", size),
    ("Offloaded", "offloadedStorageSize", size),
    ("Backlog messages", "", backlog),
    ("Backlog size", "backlogSize", size),
    ("Last publish", "lastPublishTimeStamp", time),
    ("Producers wait for", "publishWaitReason", text),
    ("Broker", "ownerBroker", text),
];
const PARTITIONS: &[Column] = &[
    ("PARTITION", "name", text),
    ("IN", "msgRateIn", rate),
    ("OUT", "msgRateOut", rate),
    ("BACKLOG", "", backlog),
    ("STORAGE", "storageSize", size),
    ("BROKER", "ownerBroker", text),
];
const PRODUCERS: &[Column] = &[
    ("PRODUCER", "producerName", text),
    ("ADDRESS", "address", text),
    ("IN", "msgRateIn", rate),
    ("CLIENT", "clientVersion", text),
    ("SINCE", "connectedSince", text),
];
const SUBSCRIPTIONS: &[Column] = &[
    ("SUBSCRIPTION", "name", text),
    ("TYPE", "type", kind),
    ("CONSUMERS", "", consumers),
    ("BACKLOG", "", backlog),
    ("UNACKED", "unackedMessages", text),
    ("DELAYED", "msgDelayed", text),
    ("OUT", "msgRateOut", rate),
    ("LAST ACK", "lastAckedTimestamp", time),
];
const SUBSCRIPTION: &[Column] = &[
    ("Type", "type", kind),
    ("Durable", "durable", text),
    ("Backlog messages", "", backlog),
    ("Backlog entries", "msgBacklog", text),
    ("Backlog size", "backlogSize", size),
    ("Unacknowledged", "unackedMessages", text),
    ("Delayed", "msgDelayed", text),
    ("Messages out", "msgRateOut", rate),
    ("Acknowledgements", "messageAckRate", rate),
    ("Redeliveries", "msgRateRedeliver", rate),
    ("Last delivery", "lastConsumedTimestamp", time),
    ("Last acknowledgement", "lastAckedTimestamp", time),
    ("Waits for", "waitReason", text),
    ("Throttled by", "dispatchThrottledBy", text),
    ("Properties", "subscriptionProperties", text),
];
const CONSUMERS: &[Column] = &[
    ("CONSUMER", "consumerName", text),
    ("ADDRESS", "address", text),
    ("OUT", "msgRateOut", rate),
    ("UNACKED", "unackedMessages", text),
    ("PERMITS", "availablePermits", text),
    ("BLOCKED", "blockedConsumerOnUnackedMsgs", text),
    ("CLIENT", "clientVersion", text),
];
const REPLICATORS: &[Column] = &[
    ("REPLICATES TO", "name", text),
    ("CONNECTED", "connected", text),
    ("BACKLOG ENTRIES", "replicationBacklog", text),
    ("LAG", "replicationDelayInSeconds", |seconds| format!("{seconds} s")),
    ("IN", "msgRateIn", rate),
    ("OUT", "msgRateOut", rate),
    ("WAITS FOR", "waitReason", text),
];
const LEDGERS: &[Column] = &[
    ("TOPIC", "topic", text),
    ("LEDGER", "ledgerId", text),
    ("ENTRIES", "entries", text),
    ("SIZE", "size", size),
    ("OFFLOADED", "offloaded", text),
];

/// A subscription that has had no consumer has the type `None`.
fn kind(value: &Value) -> String {
    if value == "None" { String::new() } else { text(value) }
}

fn consumers(subscription: &Value) -> String {
    subscription["extended"]
        .get("connectedConsumers")
        .map_or_else(|| length(&subscription["consumers"]), text)
}

pub(crate) async fn read(client: &Client, topic: &TopicName) -> Result<Value> {
    let is_partitioned = is_partitioned(topic, &partitions(client, topic).await?);
    let resource = Resource::topic(topic).at(if is_partitioned { "partitioned-stats" } else { "stats" });
    client.get(&resource.with("extended", true)).await
}

pub(super) async fn topic(Session { client, out }: &Session, topic: &TopicName) -> Result<()> {
    let stats = read(client, topic).await?;
    let mut groups = None;
    if *out == Output::Table {
        let answer = unless(
            StatusCode::NOT_FOUND,
            client.get::<Vec<Value>>(&Resource::topic(topic).at("groups")).await,
        );
        groups = answer
            .inspect_err(|error| note(format_args!("Consumer groups are not shown: {error}")))
            .unwrap_or(None);
    }
    out.show(&stats, || {
        if let Some(warning) = stats["retentionWarning"].as_str() {
            note(format_args!("Warning: {warning}."));
        }
        details(&stats, TOPIC)
            + &section(&named_items(&stats["partitions"]), PARTITIONS)
            + &section(items(&stats["publishers"]), PRODUCERS)
            + &section(&named_items(&stats["subscriptions"]), SUBSCRIPTIONS)
            + &section(&groups.unwrap_or_default(), super::groups::COLUMNS)
            + &section(&named_items(&stats["replication"]), REPLICATORS)
    })
}

pub(super) async fn subscriptions(Session { client, out }: &Session, topic: &TopicName) -> Result<()> {
    out.list(&named_items(&read(client, topic).await?["subscriptions"]).into(), SUBSCRIPTIONS)
}

pub(super) async fn subscription(
    session: &Session,
    topic: &TopicName,
    name: &SubscriptionName,
) -> Result<()> {
    let all = read(&session.client, topic).await?;
    let stats = all["subscriptions"].get(name.as_str()).ok_or_else(|| {
        coded(Code::SUBSCRIPTION_NOT_FOUND, format_args!("topic {topic} has no subscription {name}"))
    })?;
    session.out.show(stats, || details(stats, SUBSCRIPTION) + &section(items(&stats["consumers"]), CONSUMERS))
}

pub(super) async fn ledgers(Session { client, out }: &Session, topic: &TopicName) -> Result<()> {
    let read = async |topic: TopicName| {
        let stats: geminga_proto::admin::InternalStats =
            client.get(&Resource::topic(&topic).at("internalStats")).await?;
        let mut ledgers: Vec<Value> = stats.ledgers.iter().map(|ledger| json!(ledger)).collect();
        ledgers.iter_mut().for_each(|ledger| ledger["topic"] = json!(topic));
        Ok(ledgers)
    };
    out.list(&each(partitions(client, topic).await?, read).await?.concat().into(), LEDGERS)
}
