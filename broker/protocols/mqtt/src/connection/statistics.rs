//! Sends the namespace's statistics to a subscriber, with Mosquitto's names. They do not pass through the log.

use super::context::Context;
use crate::message::Message;
use crate::names::SYSTEM_PREFIX;
use crate::packet::encode::PublishEncoder;
use crate::reason::Reason;
use crate::shard::{STATISTICS_INTERVAL, Shards, Statistics};
use crate::state::envelope;
use geminga_api::acls::Operation;
use geminga_broker_auth::mqtt_filter::matches;
use std::convert::Infallible;
use tokio::time::timeout;

fn messages(totals: Statistics, uptime_secs: u64) -> Vec<Message> {
    let Statistics { connected, sessions, subscriptions, received, sent } = totals;
    let values = [
        ("version", format!("Geminga version {}", env!("CARGO_PKG_VERSION"))),
        ("uptime", format!("{uptime_secs} seconds")),
        ("clients/connected", connected.to_string()),
        ("clients/disconnected", (sessions - connected).to_string()),
        ("clients/total", sessions.to_string()),
        ("subscriptions/count", subscriptions.to_string()),
        ("publish/messages/received", received.to_string()),
        ("publish/messages/sent", sent.to_string()),
    ];
    let message = |(name, value): (_, String)| Message {
        topic: format!("$SYS/broker/{name}").into(),
        payload: value.into(),
        ..Message::default()
    };
    values.map(message).into()
}

pub(super) async fn run(cx: &Context, shards: &Shards) -> Result<Infallible, Reason> {
    loop {
        Box::pin(send_changes(cx, shards)).await?;
        cx.wants_statistics.notified().await;
    }
}

/// Returns when the client has no subscription to them. A new subscription gets all values, as retained messages.
async fn send_changes(cx: &Context, shards: &Shards) -> Result<(), Reason> {
    let mut known = Vec::new();
    loop {
        let mut subscriptions = cx.subscriptions()?;
        subscriptions.retain(|it| it.filter.starts_with(SYSTEM_PREFIX));
        let matching = |message: &Message| {
            envelope(
                message,
                subscriptions.iter().map(|it| &**it).filter(|it| matches(&it.filter, &message.topic)),
            )
        };
        if subscriptions.is_empty()
            || !cx.log.settings().has_extensions
            || !messages(Statistics::default(), 0).iter().any(|it| matching(it).is_some())
        {
            return Ok(());
        }
        if let Some(totals) = shards.statistics(&cx.shard).await {
            cx.output.ready().await;
            let _after_suback = cx.send_lock.lock().await;
            let rules = cx.access.rules();
            let all = messages(totals, cx.shard.deps.uptime_secs());
            let is_due = |it: &&Message| {
                !known.contains(*it)
                    && rules.as_ref().is_none_or(|rules| rules.allows(Operation::Read, &it.topic))
            };
            let mut encoder = PublishEncoder::new(&cx.connect).without_aliases();
            cx.output.push(|out| {
                for (message, mut envelope) in
                    all.iter().filter(is_due).filter_map(|it| Some((it, matching(it)?)))
                {
                    envelope.retain = known.is_empty();
                    encoder.encode(out, message, &envelope, 0);
                }
            });
            known = all;
        }
        if timeout(STATISTICS_INTERVAL, cx.wants_statistics.notified()).await.is_ok() {
            known.clear();
        }
    }
}
