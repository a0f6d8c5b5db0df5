//! The verbs that move a subscription's cursor over a part of its backlog: `skip --count`, `expire` and `seek`.

use super::operands::Subscription;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::partitions::{each_subscribed, is_partitioned, partitions};
use crate::position::{MessageId, Position};
use crate::refusal::unless;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{duration, now_ms};
use anyhow::Result;
use geminga_api::MessageCount;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::time::Duration;

/// Skips `count` entries, taking them from one partition after the other.
pub(super) async fn skip(
    session: &Session,
    target: &Subscription,
    count: u32,
    consent: Consent,
) -> Result<()> {
    let client = &session.client;
    let (_, name) = target.names();
    let all = target.find(client).await?;
    let mut left = u64::from(count);
    let mut counts = Vec::new();
    let mut requests = Vec::new();
    for partition in &all {
        let resource = Resource::subscription(partition, name);
        let counted = client.get::<MessageCount>(&resource.at("messageCount").with("entries", left)).await;
        let Some(counted) = unless(StatusCode::NOT_FOUND, counted).transpose() else { continue };
        // Without an exact count, it is not known whether anything is left for the next partition.
        let entries = counted.as_ref().ok().filter(|it| it.exact).map_or(left, |it| it.entries);
        requests.push(resource.at(format_args!("skip/{entries}")));
        counts.push(counted);
        left = left.saturating_sub(entries);
        if left == 0 {
            break;
        }
    }
    let change = async {
        for request in &requests {
            client.call(Method::POST, request).await?;
        }
        Ok(())
    };
    let skipped = u64::from(count) - left;
    let action = format!(
        "skip {skipped} {} of {}",
        if skipped == 1 { "entry" } else { "entries" },
        target.resource().label
    );
    consent.run(session, &action, Loss::of(counts.into_iter().collect())?, change).await
}

pub(super) async fn expire(
    session: &Session,
    target: &Subscription,
    age: Duration,
    consent: Consent,
) -> Result<()> {
    let client = &session.client;
    let (topic, name) = target.names();
    let all = partitions(client, topic).await?;
    let seconds = age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0));
    let before = now_ms().saturating_sub(seconds.saturating_mul(1000));
    let loss = Loss::unacked(client, &all, name, |count| count.with("beforeTime", before)).await?;
    let expire = async |resource: Resource| {
        // Keep the time that was counted, however long the confirmation has taken.
        let seconds = now_ms().saturating_sub(before) / 1000;
        // The broker answers 409 if no message is old enough.
        unless(
            StatusCode::CONFLICT,
            client.call(Method::POST, &resource.at(format_args!("expireMessages/{seconds}"))).await,
        )
    };
    let action = format!("expire {} up to the age of {}", target.resource().label, duration(age));
    consent.run(session, &action, loss, async { each_subscribed(&all, name, expire).await.map(drop) }).await
}

pub(super) async fn seek(
    session: &Session,
    target: &Subscription,
    to: Position,
    consent: Consent,
) -> Result<()> {
    let client = &session.client;
    let (topic, name) = target.names();
    let mut all = partitions(client, topic).await?;
    if let Position::Id(id) = to {
        all = vec![partition_of(topic, &all, id)?];
    }
    let limit = |count: Resource| match to {
        Position::Earliest => count.with("entries", 0),
        Position::Latest => count,
        Position::Time(ms) => count.with("beforeTime", ms),
        Position::Id(id) => count
            .with("beforeLedger", id.ledger)
            .with("beforeEntry", id.entry)
            .with_optional("beforeIndex", id.index)
            .with("mustExist", true),
    };
    let loss = Loss::unacked(client, &all, name, limit).await?;
    let reset = async |resource: Resource| {
        let position = match to {
            Position::Time(ms) => {
                return client.call(Method::POST, &resource.at(format_args!("resetcursor/{ms}"))).await;
            }
            Position::Id(id) => json!({ "ledgerId": id.ledger, "entryId": id.entry, "batchIndex": id.index }),
            end => json!(end.to_string()),
        };
        client.write(Method::POST, &resource.at("resetcursor").with("mustExist", true), &position).await
    };
    let is_harmless = to == Position::Earliest || (loss == Loss::Exactly(0) && to != Position::Latest);
    let consent = Consent { yes: consent.yes || is_harmless, ..consent };
    let action = format!("move {} to {to}", target.resource().label);
    consent.run(session, &action, loss, async { each_subscribed(&all, name, reset).await.map(drop) }).await
}

/// The partition that a message id belongs to.
fn partition_of(topic: &TopicName, all: &[TopicName], id: MessageId) -> Result<TopicName> {
    let is_single = !is_partitioned(topic, all) && id.partition.is_none();
    all.iter().find(|it| is_single || it.partition_index() == id.partition).cloned().ok_or_else(|| {
        let text = format_args!("{id} names no partition of {topic}. Pass an id that `topics browse` shows");
        coded(Code::INVALID_POSITION, text)
    })
}
