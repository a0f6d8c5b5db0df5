//! Finds messages by key or by id. There is no index, so it reads the queues, the newest messages first.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::group_admin::TOOLS_GROUP;
use super::record::{self, BODY_BYTES_MAX, Locator, Place};
use super::topics;
use crate::message::{ID, KEYS, identified, property};
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_broker_gateway::{Delivery, Fetch, Reader};
use geminga_common::budget::Permit;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// RocketMQ's limit.
const RESULTS_MAX: usize = 64;
/// `mqadmin` waits longer than this.
const SEARCH_TIME: Duration = Duration::from_secs(12);
/// The messages of a queue that are read before the next older ones.
const WINDOW: u64 = 10_000;
const CONCURRENCY: usize = 4;

struct Search<'a> {
    reader: &'a Reader,
    key: &'a str,
    is_id: bool,
    times_ms: Range<u64>,
    results_max: usize,
    until: Instant,
}

impl Search<'_> {
    /// Selects all matching messages, and a few others. The id of another protocol's message is not stored.
    fn selector(&self) -> String {
        let quoted = self.key.replace('\'', "''");
        if self.is_id {
            return format!("{ID} = '{quoted}' OR {ID} IS NULL");
        }
        let escaped = quoted.replace('!', "!!").replace('%', "!%").replace('_', "!_");
        format!("{KEYS} LIKE '%{escaped}%' ESCAPE '!' OR __key__ = '{quoted}'")
    }

    fn matches(&self, delivery: &Delivery) -> bool {
        if self.is_id {
            return property(&identified(delivery.clone()), ID) == Some(self.key);
        }
        let keys = property(&delivery.message, KEYS).or(delivery.message.key.as_deref());
        keys.is_some_and(|keys| keys.split(' ').any(|key| key == self.key))
    }

    /// Keeps the newest messages that fit into one response.
    fn keep_newest(&self, found: &mut Vec<Delivery>) {
        found.sort_by_key(|it| std::cmp::Reverse((it.publish_ms, it.index)));
        found.truncate(self.results_max);
        let mut bytes = 0;
        found.retain(|it| {
            bytes += it.message.payload.len();
            bytes <= BODY_BYTES_MAX
        });
    }

    async fn in_queue(&self, queue: u32) -> Result<Vec<Delivery>> {
        let first = self.reader.index_at(queue, self.times_ms.start).await?;
        let mut end = self.reader.index_at(queue, self.times_ms.end).await?;
        let mut found = Vec::new();
        while end > first && found.len() < self.results_max && Instant::now() < self.until {
            let start = end.saturating_sub(WINDOW).max(first);
            let mut from = start;
            while from < end {
                let fetch = Fetch {
                    from,
                    messages_max: (end - from) as u32,
                    bytes_max: 1 << 20,
                    filter: Some(self.selector()),
                    ..Fetch::default()
                };
                let fetched = self.reader.fetch(queue, fetch).await?;
                found.extend(fetched.deliveries.into_iter().filter(|it| it.index < end && self.matches(it)));
                self.keep_newest(&mut found);
                from = Some(fetched.next.max(fetched.first)).filter(|next| *next > from).unwrap_or(end);
            }
            end = if self.is_id && !found.is_empty() { first } else { start };
        }
        Ok(found)
    }
}

pub(super) async fn by_key(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    charge: &mut Option<Permit>,
) -> Result<Command> {
    let fields = &request.fields;
    ResponseCode::NotSupported.unless(
        matches!(fields.get("indexType"), "" | "K" | "U") && fields.get("lastKey").is_empty(),
        "messages are found only by key or by id, without paging",
    )?;
    let topic = caller.topic(fields.get("topic"))?;
    let count = topics::existing_queue_count(&topic).await?;
    let reader = topic.reader(TOOLS_GROUP, false).await?;
    let time = |name| fields.required::<i64>(name).map(|ms| ms.max(0) as u64);
    let search = Search {
        reader: &reader.handle,
        key: fields.get("key"),
        is_id: fields.get("_UNIQUE_KEY_QUERY") == "true" || fields.get("indexType") == "U",
        times_ms: time("beginTimestamp")?..time("endTimestamp")? + 1,
        results_max: fields.required::<usize>("maxNum")?.min(RESULTS_MAX),
        until: Instant::now() + SEARCH_TIME,
    };
    *charge = cx.closed.run_until_cancelled(cx.budget.take(2 * BODY_BYTES_MAX as u64)).await;
    let mut queues =
        futures::stream::iter(0..count).map(|queue| search.in_queue(queue)).buffered(CONCURRENCY);
    let mut found = Vec::new();
    while let Some(more) = queues.try_next().await? {
        found.extend(more);
        search.keep_newest(&mut found);
    }
    if Instant::now() >= search.until {
        let unfinished =
            ResponseCode::SystemBusy.with("the search has not ended in 12 s. Give a shorter time range");
        // Clients show any error as an empty result.
        cx.warn(request.code, &unfinished);
        if found.is_empty() {
            return Err(unfinished);
        }
    }
    ResponseCode::QueryNotFound.unless(!found.is_empty(), "no message in the time range has this key")?;
    let mut body = Vec::new();
    let cluster = &cx.peer.deps.core.config().cluster;
    for delivery @ Delivery { index, publish_ms: stored_ms, receipt, .. } in found.into_iter().rev() {
        let queue = receipt.partition;
        let offset = Locator { is_retry: false, queue, index }.to_offset();
        let topic = &topic.resource.name;
        let place = Place { cluster, host: cx.local, topic, queue, index, offset, stored_ms, is_half: false };
        record::put(&mut body, &identified(delivery), &place);
    }
    let mut response = Command::success().with("indexLastUpdateTimestamp", caller.client.now_ms());
    response.body = body.into();
    Ok(response.with("indexLastUpdatePhyoffset", 0))
}
