//! Reads a topic's stored entries for a backup, including those that are hidden from clients.

use super::handle::TopicHandle;
use super::message::Message;
use super::state::TopicState;
use crate::state::continuation::Resume;
use geminga_bookie_client::entry::{Header, Kind};
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_backup::calls::Read;
use geminga_broker_backup::frames::Writer;
use geminga_broker_backup::image::{Chunk, Lost, Offloaded};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::history::Wanted;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_broker_storage::managed_ledger::{ManagedLedger, ReadEntry, ReadError, ReadLimit};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, Position};
use geminga_offload::StoreName;
use geminga_offload::offloader::Source as _;
use std::ops::Range;

/// A chunk ends after the read that reaches this size.
const CHUNK_BYTES: usize = 8 << 20;

fn ledgers_of(topic: &mut TopicState, id: u64) -> Result<&mut ManagedLedger, TopicError> {
    let name = &topic.name;
    let same = topic.log.ledgers().filter(|it| it.topic_id().0 == id);
    same.ok_or_else(|| TopicError::NotFound(name.as_ref().clone()))
}

/// The topic's record with its durable entries, and the message index after them.
pub async fn state(handle: &TopicHandle, id: u64) -> Result<(State, u64), TopicError> {
    let copy = |ledgers: &mut ManagedLedger| (ledgers.state().clone(), ledgers.stored_indexes().end);
    handle.resume(Message::Reader).ask(move |topic, reply| reply.send(ledgers_of(topic, id).map(copy))).await
}

/// Starts to close the open ledger. Later messages go to a new one.
pub async fn close_ledger(handle: &TopicHandle) -> Result<(), TopicError> {
    let topic = handle.resume(Message::Reader);
    topic
        .ask(|topic, reply| {
            topic.log.roll_now();
            reply.send(Ok(()));
        })
        .await
}

/// Reads the head and the body of one chunk.
pub async fn chunk(handle: &TopicHandle, read: Read) -> Result<(Chunk, Vec<u8>), TopicError> {
    let topic = handle.resume(Message::Reader);
    let mut out = Writer::default();
    let mut chunk = Chunk { start: read.start, end: read.start, ..Chunk::default() };
    if read.is_view {
        chunk.end = view(&topic, read, &mut out).await?.into();
        return Ok((chunk, out.body));
    }
    let mut next = read.start.get();
    let end = read.end.get();
    let mut lost = None::<Range<Position>>;
    // Lost entries need the entry after them.
    while next < end && (out.body.len() < CHUNK_BYTES || lost.is_some()) {
        let limit = CHUNK_BYTES.saturating_sub(out.body.len());
        next = match topic.ask(move |topic, reply| step(topic, read, next, limit, reply)).await? {
            Step::Continue(at) | Step::Read(Err(ReadError::Trimmed(at))) => at.max(next),
            Step::Offloaded(ledger, after) => {
                out.offloaded(&ledger);
                after
            }
            Step::Read(Ok(mut entries)) => {
                entries.retain(|entry| entry.position < end);
                if let Some((lost, first)) = lost.take().zip(entries.first()) {
                    chunk.lost.extend(fill(&mut out, lost, first));
                }
                out.reserve(entries.iter().map(|it| it.entry.payload.len()));
                entries
                    .iter()
                    .for_each(|it| out.entry(it.position, &it.entry.header.encode(), &it.entry.payload));
                entries.last().map_or(end, ReadEntry::after)
            }
            Step::Read(Err(ReadError::Lost(first, last))) => {
                let start = lost.take().map(|it| it.start).filter(|it| it.ledger == first.ledger);
                let start = start.unwrap_or(first.max(next));
                lost.insert(start..Position::new(first.ledger, last.next())).end
            }
            Step::Read(Err(error)) => return Err(TopicError::read(&error)),
        };
    }
    chunk.end = next.into();
    Ok((chunk, out.body))
}

enum Step {
    /// Ask again, from this position.
    Continue(Position),
    /// A ledger, and the position after it.
    Offloaded(Offloaded, Position),
    Read(Result<Vec<ReadEntry>, ReadError>),
}

fn step(topic: &mut TopicState, read: Read, from: Position, bytes: usize, reply: Reply<Step>) {
    let cluster =
        topic.context.tier.as_ref().filter(|_| read.refers_to_offloaded).map(|it| it.cluster.clone());
    let ledgers = match ledgers_of(topic, read.topic) {
        Ok(ledgers) => ledgers,
        Err(error) => return reply.send(Err(error)),
    };
    let Some(cluster) = cluster else {
        let end = read.end.get();
        let entries =
            if from.ledger == end.ledger { (end.entry.0 - from.entry.0) as usize } else { usize::MAX };
        let outcome = ledgers.read(from, ReadLimit { entries, bytes }, ReadClass::CatchUp);
        return topic.after_read(outcome, |result| reply.send(Ok(Step::Read(result))));
    };
    let state = ledgers.state();
    let from = ledgers.clamp(from);
    if from >= read.end.get() {
        return reply.send(Ok(Step::Continue(read.end.get())));
    }
    if state.is_unlisted(from.ledger) {
        let outcome = ledgers.list(Wanted::Ledger(from.ledger));
        let then = move |result: Result<_, _>| {
            result.map_or_else(|it| Step::Read(Err(it)), |_| Step::Continue(from))
        };
        return topic.after_read(outcome, move |result| reply.send(Ok(then(result))));
    }
    let segment = state.segment(from.ledger);
    let object = segment.and_then(|it| it.offload.object()).filter(|it| it.store == StoreName::DEFAULT);
    if let Some((segment, object)) = segment.zip(object).filter(|_| from.entry == EntryId(0)) {
        let key = object.key(&cluster, state.topic_id, from.ledger);
        let state = segment.offload.encode();
        let ledger = Offloaded { ledger: from.ledger.0, key, state: state.unwrap_or_default() };
        return reply.send(Ok(Step::Offloaded(ledger, Position::new(from.ledger, segment.last().next()))));
    }
    // The read must not continue in a ledger that could be referred to.
    let entries = segment.map_or(usize::MAX, |it| (it.entries() - from.entry.0) as usize);
    let outcome = ledgers.read(from, ReadLimit { entries, bytes }, ReadClass::CatchUp);
    topic.after_read(outcome, |result| reply.send(Ok(Step::Read(result))));
}

/// Writes empty entries in the place of lost ones, so that `next` keeps its id. The end of a ledger needs none.
fn fill(out: &mut Writer, lost: Range<Position>, next: &ReadEntry) -> Option<Lost> {
    let ids = lost.start.entry.0..lost.end.entry.0;
    let after = next.entry.header;
    if next.position != lost.end {
        return None;
    }
    for id in ids.clone() {
        // Each lost entry had at least one message.
        let first_index = MessageIndex(after.first_index.0.saturating_sub(ids.end - id));
        let header = Header { kind: Kind::Messages, messages: 1, first_index, ..after };
        out.entry(Position::new(lost.start.ledger, EntryId(id)), &header.encode(), &[]);
    }
    Some(Lost { first: lost.start.into(), count: ids.end - ids.start })
}

async fn view(topic: &Resume<()>, read: Read, out: &mut Writer) -> Result<Position, TopicError> {
    let ledger = LedgerId(read.start.ledger);
    let mut next = EntryId(read.start.entry);
    let find = move |it: &mut ManagedLedger| it.side_reader(ledger);
    let reader = topic.ask(move |topic, reply| reply.send(ledgers_of(topic, read.topic).map(find))).await?;
    let reader = reader.ok_or_else(|| TopicError::Conflict("the topic was compacted again".to_owned()))?;
    while next.0 < read.end.entry && out.body.len() < CHUNK_BYTES {
        let entries = reader.read(next, CHUNK_BYTES - out.body.len()).await;
        for it in entries.map_err(|text| TopicError::Persistence(Code::SERVICE_NOT_READY, text))? {
            out.entry(Position::new(ledger, it.entry.id), &it.entry.header, &it.entry.payload);
            next = it.entry.id.next();
        }
    }
    Ok(Position::new(ledger, next))
}
