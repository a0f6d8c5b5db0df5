//! Lists and cancels the delayed messages of a subscription.

use super::table::Subscriptions;
use super::{acks, delay_reader};
use crate::delay_index::RunScan;
use crate::request::DelayedMessages;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::reserved_names::not_found;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::AckState;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;
use std::collections::BinaryHeap;

/// The most backlog entries outside the delay index that a listing reads.
const READ_MAX: u64 = 1_000_000;
/// The most entries and bytes of one read.
const READ_STEP: (usize, usize) = (4096, 4 << 20);

/// Counts the entries that are delayed beyond `now_ms`, and keeps the first `limit` of them.
struct Listing {
    now_ms: u64,
    limit: usize,
    total: u64,
    first: BinaryHeap<(u64, Position)>,
}

impl Listing {
    fn add(&mut self, due_ms: u64, position: Position) {
        if due_ms > self.now_ms {
            self.total += 1;
            self.first.push((due_ms, position));
            if self.first.len() > self.limit {
                self.first.pop();
            }
        }
    }

    async fn add_run(&mut self, mut scan: RunScan, acks: &AckState) -> Result<(), TopicError> {
        // A run that a merge has replaced can no longer be read. The request is then repeated.
        while let Some(entry) = scan.next().await.map_err(|_| TopicError::NotReady)? {
            if !acks.is_acked(entry.position) {
                self.add(entry.due_ms, entry.position);
            }
        }
        Ok(())
    }

    async fn add_from_log(
        &mut self,
        mut positions: &[Position],
        topic: &Resume<()>,
        formats: &EntryFormats,
    ) -> Result<(), TopicError> {
        while !positions.is_empty() {
            let step = positions[..positions.len().min(READ_STEP.0)].to_vec();
            let last_asked = step[step.len() - 1];
            let read = topic.ask(move |topic, reply| {
                let outcome = topic.log.read_at(&step, READ_STEP.1);
                topic.when_read(outcome, reply);
            });
            let entries = read.await?;
            entries.iter().for_each(|entry| self.add(due_ms(formats, entry), entry.position));
            let last = entries.last().map_or(last_asked, |entry| entry.position);
            positions = &positions[positions.partition_point(|position| *position <= last)..];
        }
        Ok(())
    }
}

fn due_ms(formats: &EntryFormats, entry: &ReadEntry) -> u64 {
    formats.inspect(entry, false).and_then(|info| info.deliver_at_ms).unwrap_or(0)
}

/// Lists the unacknowledged entries whose delivery time has not come: those in the delay index, and those
/// among the rest of the backlog, which is read.
pub(crate) fn list(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: &SubscriptionName,
    limit: usize,
    reply: Reply<DelayedMessages>,
) {
    let Some(sub) = subs.get(name) else { return reply.send(Err(not_found(name))) };
    let runs = topic.delay_index.runs().to_vec();
    let mut skipped = sub.acks.acked().holes.clone();
    runs.iter().for_each(|run| skipped.merge(&run.index.positions));
    let scans: Option<Vec<_>> =
        runs.into_iter().map(|run| Some(RunScan::new(topic.side_reader(run.id)?, run))).collect();
    let Some(scans) = scans.filter(|_| !topic.delay_index.is_loading()) else {
        return reply.send(Err(TopicError::NotReady));
    };
    let mut from = sub.floor(topic);
    let end = topic.log.end();
    let mut unlisted = Vec::new();
    let count = topic.log.entries_between(from, end).saturating_sub(skipped.count_between(from, end));
    if count > READ_MAX {
        return reply.send(Err(TopicError::Precondition(format!(
            "cannot list delayed messages: {count} entries of the backlog would have to be read, and the limit is \
             {READ_MAX}. Try again when the subscription has caught up"
        ))));
    }
    while let Some(run) = delay_reader::next_run(&sub.acks, &skipped, from..end, READ_MAX, &topic.log) {
        let entries = run.first.entry.0..=run.last().entry.0;
        unlisted.extend(entries.map(|entry| Position::new(run.first.ledger, EntryId(entry))));
        from = topic.log.next(run.last());
    }
    let acks = sub.acks.clone();
    let resume = topic.resume.clone();
    let formats = topic.context.formats.clone();
    let mut listing = Listing { now_ms: topic.wall_ms(), limit, total: 0, first: BinaryHeap::new() };
    let collect = async move {
        for scan in scans {
            listing.add_run(scan, &acks).await?;
        }
        listing.add_from_log(&unlisted, &resume, &formats).await?;
        Ok(DelayedMessages { total: listing.total, first: listing.first.into_sorted_vec() })
    };
    topic.spawn(format!("delayed messages of {name}"), async move { reply.send(collect.await) });
}

/// Like [`list`], but counts only the entries that the delay index knows, and so reads no message.
pub(crate) fn count_indexed(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: &SubscriptionName,
    reply: Reply<u64>,
) {
    let Some(sub) = subs.get(name).filter(|_| topic.policies.dispatch.delayed_delivery) else {
        return reply.send(Ok(0));
    };
    let mut listing = Listing { now_ms: topic.wall_ms(), limit: 0, total: 0, first: BinaryHeap::new() };
    let buffered = topic.delay_index.buffer().iter().filter(|it| !sub.acks.is_acked(it.position));
    buffered.for_each(|it| listing.add(it.due_ms, it.position));
    let runs = topic.delay_index.runs().to_vec();
    let scans: Vec<_> =
        runs.into_iter().filter_map(|run| Some(RunScan::new(topic.side_reader(run.id)?, run))).collect();
    let acks = sub.acks.clone();
    let count = async move {
        for scan in scans {
            listing.add_run(scan, &acks).await?;
        }
        Ok(listing.total)
    };
    topic.spawn(format!("delayed messages of {name}"), async move { reply.send(count.await) });
}

/// Acknowledges an entry if its delivery time has not come. Answers whether it did, once that is durable.
pub(crate) fn cancel(
    subs: &Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    position: Position,
    reply: Reply<bool>,
) {
    let read = subs.resume.reply(move |subs, topic, read: Result<Option<ReadEntry>, TopicError>| {
        let Some(sub) = subs.by_name.get_mut(&name) else { return reply.send(Err(not_found(&name))) };
        let is_delayed = |entry: ReadEntry| due_ms(&topic.context.formats, &entry) > topic.wall_ms();
        match read.map(|entry| entry.is_some_and(is_delayed) && !sub.acks.is_acked(position)) {
            Ok(true) if sub.fenced || topic.closing => reply.send(Err(TopicError::NotReady)),
            Ok(true) => {
                acks::acknowledge_entry(sub, &mut subs.durable, topic, position);
                let done = Reply::new(move |durable| reply.send(durable.map(|()| true)));
                if sub.is_durable() { sub.writes.receipts.push(done) } else { done.send(Ok(())) }
            }
            other => reply.send(other),
        }
    });
    topic.read_entry(position, read);
}
