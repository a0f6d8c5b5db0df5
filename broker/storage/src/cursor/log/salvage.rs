//! Restores cursors from a log that lost its only copy of some entries, after an operator accepted the loss.
//!
//! The result may redeliver many messages but never skips one:
//!
//! - If only the end of the log is lost, the rest is a valid earlier state. Subscriptions resume from there.
//! - If the log has a gap, or its snapshot is incomplete, no position can be trusted. Every subscription
//!   whose name survives restarts at its topic's earliest message.
//! - The aborted entries and open transactions whose records survive are kept, so that those entries stay hidden.
//!   The other aborted entries come from their copy in the metadata store.
//! - In both cases whole subscriptions may be gone. So every topic of the bundle gets the [`LOST_CURSORS`]
//!   subscription at its earliest message. While that exists, new durable subscriptions start at its
//!   position.
//!
//! The result depends only on stored data. Each open computes it again, until the snapshot in the log's next
//! ledger makes it durable.

use super::deps::Deps;
use super::parts::Joiner;
use crate::cursor::aborted_copy;
use crate::cursor::id::CursorId;
use crate::cursor::log_state::Cursors;
use crate::cursor::record::{self, AttachmentKey, Cursor, CursorImage, Record};
use crate::cursor::state::Acked;
use crate::cursor::transactions::Key;
use crate::managed_ledger::record as topic_record;
use bytes::Bytes;
use geminga_bookie_client::ledgers::ReadError;
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Position, TopicId};
use geminga_common::metadata::{MetaError, list_all};
use geminga_common::names::{Bundle, SubscriptionName};
use std::collections::BTreeMap;

/// The subscription that retains all of a topic's messages after its bundle's cursor log lost data. It stops
/// trimming from removing messages that a subscription missing from the log has not acknowledged. It is an
/// ordinary subscription, which the operator deletes once all subscribers have reconnected.
pub const LOST_CURSORS: &str = "lost-cursors";

const PAGE: usize = 256;
const READ_BYTES_MAX: usize = 4 << 20;

/// An ack state with nothing acked, so that the cursor starts at its topic's first message.
fn earliest() -> Acked {
    Acked::below(Position::new(LedgerId(0), EntryId(0)))
}

/// Collects the cursors that appear in the surviving entries of a cursor log that lost data.
#[derive(Default)]
pub(super) struct Salvage {
    cursors: BTreeMap<CursorId, Cursor>,
    transactions: BTreeMap<(TopicId, AttachmentKey), Bytes>,
    next_id: u64,
}

impl Salvage {
    /// Updates the collected cursors from one cursor log entry. An entry that cannot be decoded is ignored.
    fn entry(&mut self, payload: &[u8]) {
        for record in record::decode(payload).unwrap_or_default() {
            match record {
                Record::Create(cursor) | Record::State(cursor) => {
                    self.next_id = self.next_id.max(cursor.id.0.saturating_add(1));
                    self.cursors.insert(cursor.id, *cursor);
                }
                Record::Delete(id) => drop(self.cursors.remove(&id)),
                Record::DeleteTopic(topic) => {
                    self.cursors.retain(|_, cursor| cursor.topic != topic);
                    self.transactions.retain(|(owner, _), _| *owner != topic);
                }
                // An empty value deletes the attachment, also when it is applied in `finish`.
                Record::Attach(
                    topic,
                    key @ AttachmentKey::Transaction(Key::Aborted(_) | Key::Enrolment(_)),
                    value,
                ) => {
                    self.transactions.insert((topic, key), value);
                }
                Record::Properties(id, properties) => {
                    if let Some(cursor) = self.cursors.get_mut(&id) {
                        cursor.image.properties = properties;
                    }
                }
                // The cursor may be unknown, but its id must not be reused.
                Record::Delta(id, _) | Record::Reset(id, _) => {
                    self.next_id = self.next_id.max(id.0.saturating_add(1));
                }
                Record::SnapshotBegin | Record::SnapshotEnd(_) | Record::Attach(..) => {}
            }
        }
    }

    /// Returns all cursors, reset to the earliest position. If two have the same name, the newer one wins.
    fn finish(self) -> Cursors {
        let mut by_name: BTreeMap<(TopicId, SubscriptionName), Cursor> = BTreeMap::new();
        for (_, cursor) in self.cursors {
            by_name.insert((cursor.topic, cursor.subscription.clone()), cursor);
        }
        let mut cursors = Cursors::starting_at(self.next_id);
        for mut cursor in by_name.into_values() {
            cursor.image.acked = earliest();
            cursor.image.ack_properties.clear();
            // Creating the cursor cannot fail, because ids and names are unique here.
            let _taken = cursors.apply(&Record::Create(Box::new(cursor)));
        }
        for ((topic, key), value) in self.transactions {
            // It belongs to no cursor, so it cannot be refused.
            let _taken = cursors.apply(&Record::Attach(topic, key, value));
        }
        cursors
    }
}

/// Rebuilds the cursors from the surviving entries of a cursor log, and skips the lost entries.
pub(super) async fn salvage(deps: &Deps, ledgers: &[ClosedLedger]) -> Result<Cursors, (LedgerId, ReadError)> {
    let mut salvage = Salvage::default();
    for ledger in ledgers {
        let Some(last) = ledger.last else { continue };
        let view = ledger.view();
        let mut next = EntryId(0);
        let mut joiner = Joiner::default();
        while next <= last {
            match deps.ledgers.read(&view, next, last, READ_BYTES_MAX, ReadClass::CatchUp).await {
                Ok(entries) => {
                    for entry in entries {
                        if let Ok(Some(payload)) = joiner.push(entry.payload.into_bytes()) {
                            salvage.entry(&payload);
                        }
                        next = entry.id.next();
                    }
                }
                Err(ReadError::Lost(ids)) => {
                    tracing::warn!(
                        code = %Code::LOST_FOR_GOOD, ledger = %ledger.id,
                        first = %ids.first, last = %ids.last,
                        "cursor log entries are permanently lost; its subscriptions restart at the \
                         earliest message"
                    );
                    next = ids.last.next();
                    joiner = Joiner::default();
                }
                Err(ReadError::NoSuchEntry(first)) => {
                    tracing::warn!(
                        code = %Code::LOST_FOR_GOOD, ledger = %ledger.id, %first,
                        "a cursor log ledger was deleted after this metadata backup was taken; its \
                         subscriptions are lost"
                    );
                    break;
                }
                Err(error) => return Err((ledger.id, error)),
            }
        }
    }
    Ok(salvage.finish())
}

/// Adds the [`LOST_CURSORS`] subscription to every topic of the bundle.
pub(super) async fn add_lost_cursors(
    deps: &Deps,
    bundle: &Bundle,
    cursors: &mut Cursors,
) -> Result<(), MetaError> {
    let Ok(name) = SubscriptionName::parse(LOST_CURSORS) else { return Ok(()) };
    let mut topics = 0_u64;
    for topic in topics_of(deps, bundle).await? {
        if cursors.find(topic, &name).is_some() {
            continue;
        }
        let image = CursorImage {
            acked: earliest(),
            ack_properties: Vec::new(),
            properties: BTreeMap::new(),
            created_ms: deps.clock.wall_ms(),
            replicated: false,
        };
        let cursor = Cursor { id: cursors.free_id(), topic, subscription: name.clone(), image };
        if cursors.apply(&Record::Create(Box::new(cursor))).is_ok() {
            topics += 1;
        }
    }
    tracing::warn!(
        code = %Code::LOST_FOR_GOOD, %bundle, topics,
        "the bundle's cursor log may have lost subscriptions. The subscription `{LOST_CURSORS}` retains \
         all messages, and new subscriptions start at its position. Delete it on each topic once all \
         subscribers have reconnected"
    );
    Ok(())
}

/// Adds the aborted entries that the metadata store has for the topics of the bundle.
pub(super) async fn add_aborted(
    deps: &Deps,
    bundle: &Bundle,
    cursors: &mut Cursors,
) -> Result<(), MetaError> {
    let copies = list_all(&*deps.metadata, &deps.keys.aborted_copies_prefix(&bundle.namespace)).await?;
    let copies: BTreeMap<_, _> = copies.into_iter().map(|copy| (copy.key, copy.value)).collect();
    for topic in topics_of(deps, bundle).await? {
        if let Some(copy) = copies.get(&deps.keys.aborted_copy(&bundle.namespace, topic))
            && let Err(error) = aborted_copy::restore(cursors, topic, copy)
        {
            tracing::warn!(code = %Code::RECORD_UNREADABLE, %bundle, %error, "cannot restore a topic's aborted entries");
        }
    }
    Ok(())
}

async fn topics_of(deps: &Deps, bundle: &Bundle) -> Result<Vec<TopicId>, MetaError> {
    let range = deps.keys.topics_of_bundle(bundle);
    let mut after = range.after.clone();
    let mut found = Vec::new();
    loop {
        let page = deps.metadata.list(&range.prefix, Some(&after), PAGE).await?;
        let inside = page.iter().take_while(|record| range.contains(record));
        let id = |value: &[u8]| topic_record::decode(value).ok().map(|(state, _)| state.topic_id);
        found.extend(inside.filter_map(|record| id(&record.value)));
        match page.last() {
            Some(last) if page.len() == PAGE && range.contains(last) => after.clone_from(&last.key),
            _ => return Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::record::Packer;
    use crate::cursor::state::Delta;

    fn cursor(id: u64, topic: u64, name: &str, floor: u64) -> Box<Cursor> {
        let image = CursorImage {
            acked: Acked::below(Position::new(LedgerId(5), EntryId(floor))),
            ack_properties: vec![("n".to_owned(), 1)],
            properties: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
            created_ms: 3,
            replicated: false,
        };
        let subscription = SubscriptionName::parse(name).unwrap();
        Box::new(Cursor { id: CursorId(id), topic: TopicId(topic), subscription, image })
    }

    fn take(salvage: &mut Salvage, records: &[Record]) {
        let mut packer = Packer::default();
        records.iter().for_each(|record| packer.push(record));
        packer.finish().iter().for_each(|payload| salvage.entry(payload));
    }

    #[test]
    fn the_aborts_that_survive_stay_in_force() {
        let key =
            |entry| AttachmentKey::Transaction(Key::Aborted(Position::new(LedgerId(5), EntryId(entry))));
        let attach =
            |topic, entry, value: &'static str| Record::Attach(TopicId(topic), key(entry), value.into());
        let mut salvage = Salvage::default();
        take(&mut salvage, &[attach(1, 0, "old"), attach(1, 9, "trimmed"), attach(2, 0, "deleted")]);
        take(&mut salvage, &[attach(1, 0, "new"), attach(1, 9, ""), Record::DeleteTopic(TopicId(2))]);
        let cursors = salvage.finish();
        assert_eq!(cursors.attachments(TopicId(1)), [(key(0), Bytes::from("new"))].into());
        assert!(cursors.attachments(TopicId(2)).is_empty());
    }

    #[test]
    fn salvaged_cursors_restart_at_the_earliest_position() {
        let mut salvage = Salvage::default();
        // The start of the snapshot is lost, and so is the creation of cursor 90.
        take(&mut salvage, &[Record::State(cursor(2, 1, "a", 40)), Record::State(cursor(3, 1, "b", 9))]);
        let floor = Position::new(LedgerId(5), EntryId(77));
        let delta = Delta { floor, holes: Default::default(), batches: Vec::new(), ack_properties: None };
        take(&mut salvage, &[Record::Delta(CursorId(90), delta), Record::Delete(CursorId(3))]);
        // The record that deleted subscription "a" is lost, and "a" was then created again.
        take(&mut salvage, &[Record::Create(cursor(4, 1, "a", 50)), Record::Create(cursor(5, 2, "a", 1))]);
        salvage.entry(b"not an entry");
        let cursors = salvage.finish();
        let left = cursors.of_topic(TopicId(1));
        assert_eq!(left.len(), 1, "{left:?}");
        assert_eq!((left[0].0.as_str(), left[0].1), ("a", CursorId(4)));
        assert_eq!((&left[0].2.acked, left[0].2.properties["k"].as_str()), (&earliest(), "v"));
        assert_eq!(cursors.of_topic(TopicId(2)).len(), 1);
        assert_eq!(cursors.free_id(), CursorId(91), "no number is given again");
    }
}
