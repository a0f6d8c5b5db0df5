//! Tests of managed ledgers on in-memory bookies, and of their I/O-free `State`.

mod bookie_failures;
mod concurrent_repair;
mod offloaded;
mod ownership;
mod paged_history;
mod publish_time;
mod shared_objects;
mod trim;

use super::fixture::*;
use super::*;
use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::AppendError;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{ClosedLedger, Fragment};
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::clock::Clock as _;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, OwnerEpoch, Position, Term, TopicId};
use geminga_common::metadata::{Compare, MetadataStore as _, Op, Revision, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use state::{Change, OpenTail, Segment, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

#[tokio::test]
async fn what_is_appended_is_read_back_across_rolls_from_cache_and_from_bookies() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    assert_eq!(owner.ml.stats().state, "NoLedger", "no ledger before the first append");
    let positions = owner.append(0..45).await;
    let ledgers: std::collections::BTreeSet<_> = positions.iter().map(|p| p.ledger).collect();
    assert_eq!(ledgers.len(), 5);
    assert_eq!(owner.ml.next_index(), 90);
    let first = owner.ml.first_position();
    let from_cache = owner.read_all(first).await;
    assert_entries(&from_cache, 0, 45);
    assert_eq!(from_cache.iter().map(|e| e.position).collect::<Vec<_>>(), positions);
    owner.ml.cx.cache.trim(owner.ml.end_position());
    let from_bookies = owner.read_all(first).await;
    assert_eq!(from_bookies, from_cache_without_bytes(&from_cache, &from_bookies));
    assert_eq!(owner.ml.entries_between(first, owner.ml.end_position()), 45);
    assert_eq!(owner.ml.messages_between(first, owner.ml.end_position()), 90);
}

/// Returns the cached entries with `bytes_before` copied from the stored ones, so that they can be compared.
/// The ledger writer fills in that field, so cached entries lack it.
fn from_cache_without_bytes(cached: &[ReadEntry], stored: &[ReadEntry]) -> Vec<ReadEntry> {
    let mut cached = cached.to_vec();
    for (c, s) in cached.iter_mut().zip(stored) {
        c.entry.header.bytes_before = s.entry.header.bytes_before;
    }
    cached
}

#[tokio::test]
async fn a_crash_keeps_what_was_acknowledged_and_the_index_runs_on() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    owner.append(0..14).await;
    drop(owner);
    let mut owner = rig.open().await;
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 14);
    owner.append(14..30).await;
    let closed = owner.ml.close();
    owner.changed(closed).await.unwrap();
    assert_eq!(owner.ml.append(vec![append(0)]), Err(AppendRefused::Dead));
    let mut owner = rig.open().await;
    assert_eq!(owner.ml.next_index(), 60);
    assert_entries(&owner.read_all(first).await, 0, 30);
    let middle = owner.ml.find_by_index(14);
    let found = owner.found(middle).await.unwrap();
    assert_eq!(owner.ml.entries_between(first, found), 7, "indexes 14 is in entry 7");
}

#[tokio::test]
async fn appends_in_flight_at_a_take_over_fail_in_order_and_the_old_handle_is_dead() {
    let rig = Rig::new(small());
    let mut old = rig.open().await;
    old.append(0..5).await;
    let mut new = rig.open().await;
    let first = new.ml.first_position();
    new.append(5..8).await;
    old.send(100..103);
    let (failed, reason) = old.poisoned().await;
    assert_eq!(failed, 3);
    assert!(matches!(reason, PoisonReason::Writer(AppendError::Fenced)), "{reason:?}");
    assert_eq!(old.ml.append(vec![append(0)]), Err(AppendRefused::Dead));
    assert_entries(&new.read_all(first).await, 0, 8);
}

#[tokio::test]
async fn a_stolen_record_poisons_before_anything_is_sent() {
    let rig = Rig::new(small());
    let mut old = rig.open().await;
    let mut new = rig.open().await;
    new.append(0..2).await;
    old.send(100..102);
    assert_eq!(old.poisoned().await, (2, PoisonReason::RecordLost));
    let first = new.ml.first_position();
    assert_entries(&new.read_all(first).await, 0, 2);
}

#[tokio::test]
async fn a_lost_response_is_resolved_by_reading_the_record() {
    for carried_out in [true, false] {
        let rig = Rig::new(small());
        let mut owner = rig.open().await;
        rig.meta.lose.lock().extend([carried_out, carried_out]);
        owner.append(0..4).await;
        rig.meta.lose.lock().clear();
        rig.meta.lose.lock().push(carried_out);
        owner.append(4..25).await;
        let first = owner.ml.first_position();
        assert_entries(&owner.read_all(first).await, 0, 25);
        assert_eq!(owner.ml.stats().ledgers.len(), 3, "no ledger was made twice");
    }
}

#[tokio::test]
async fn a_terminated_topic_takes_what_came_before_and_nothing_after() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    owner.send(0..13);
    let token = owner.ml.terminate();
    assert!(owner.ml.append(vec![append(99)]).is_err());
    assert_eq!(owner.acked(13).await.len(), 13);
    owner.changed(token).await.unwrap();
    let mut owner = rig.open().await;
    assert!(owner.ml.is_terminated());
    assert_eq!(owner.ml.append(vec![append(99)]), Err(AppendRefused::Terminated));
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 13);
    assert_eq!(owner.ml.last_confirmed().map(|p| p.entry), Some(EntryId(2)));
}

#[tokio::test]
async fn a_deleted_topic_leaves_nothing_and_its_successor_inherits_nothing() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    owner.append(0..13).await;
    let id = owner.ml.topic_id();
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    let owner = rig.open().await;
    assert_ne!(owner.ml.topic_id(), id);
    assert_eq!(owner.ml.last_confirmed(), None);
}

#[tokio::test]
async fn an_oversized_entry_is_refused_and_a_full_queue_is_busy() {
    let config = Config { entry_bytes_max: 100, pending_bytes_max: 300, ..small() };
    let rig = Rig::new(config);
    let mut owner = rig.open().await;
    owner.send(0..2);
    let large = Append { payload: vec![0; 101].into(), ..append(0) };
    let refused = owner.ml.append(vec![append(2), large]);
    assert_eq!(refused, Err(AppendRefused::TooLarge { nth: 1, size: 101, limit: 100 }));
    let full = Append { payload: vec![0; 100].into(), ..append(0) };
    assert_eq!(owner.ml.append(vec![full.clone(), full]), Err(AppendRefused::Busy));
    assert_eq!(owner.acked(2).await.len(), 2);
    owner.append(2..5).await;
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 5);
}

#[tokio::test]
async fn an_idle_ledger_closes_and_still_serves_point_reads_and_searches() {
    let rig = Rig::new(Config { idle_close: Duration::from_secs(3600), ..small() });
    let mut owner = rig.open().await;
    let early = owner.append(0..6).await;
    rig.clock.advance(Duration::from_secs(100));
    let later_ms = geminga_common::clock::Clock::wall_ms(&*rig.clock);
    let late = owner.append(6..12).await;
    rig.clock.advance(Duration::from_secs(3600));
    let mut out = Vec::new();
    owner.ml.on_tick(&mut out);
    let token = owner.ml.set_properties(BTreeMap::from([("a".into(), "b".into())]));
    owner.changed(token).await.unwrap();
    assert_eq!(owner.ml.stats().state, "NoLedger");
    let token = owner.ml.find_by_time(later_ms);
    assert_eq!(owner.found(token).await, Some(late[0]));
    let token = owner.ml.find_by_time(u64::MAX);
    assert_eq!(owner.found(token).await, None);
    let mut owner = rig.open().await;
    assert_eq!(owner.ml.properties().get("a").map(String::as_str), Some("b"));
    // The result ends with the entry that reaches `bytes_max`, even among consecutive positions. At least one
    // entry is returned.
    for (bytes_max, found) in
        [(usize::MAX, &[4, 1, 2, 11][..]), (0, &[4]), (HEADER_LEN + payload(4).len() + 1, &[4, 1])]
    {
        let asked = [early[4], early[1], early[2], late[5]];
        let ReadOutcome::Pending(token) = owner.ml.read_at(&asked, bytes_max) else {
            panic!("nothing is cached after opening")
        };
        let points = owner.result(token).await.unwrap();
        let payloads: Vec<_> = points.into_iter().map(|e| e.entry.payload).collect();
        assert_eq!(payloads, found.iter().map(|n| payload(*n)).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn the_cache_of_all_topics_stays_within_its_budget_oldest_first() {
    let budget = CacheBudget::new(10_000);
    let a = cache::TopicCache::new(&budget, 0);
    let b = cache::TopicCache::new(&budget, 0);
    let entry = |ledger: u64, id: u64| ReadEntry {
        converted_from: None,
        position: Position::new(LedgerId(ledger), EntryId(id)),
        entry: Entry {
            header: Header {
                kind: geminga_bookie_client::entry::Kind::Messages,
                messages: 1,
                first_index: MessageIndex(id),
                timestamp_ms: 0,
                bytes_before: 0,
            },
            payload: Bytes::from(vec![1; 872]),
        },
    };
    let one = ReadLimit { entries: 1, bytes: 0 };
    a.push_tail((0..4).map(|id| entry(1, id)));
    for id in 0..8 {
        b.push_tail(std::iter::once(entry(2, id)));
    }
    assert!(budget.used() <= 10_000, "{}", budget.used());
    assert!(a.get(entry(1, 0).position, one).is_none(), "the oldest insertion went");
    assert!(b.get(entry(2, 7).position, one).is_some());
    for id in 8..40 {
        b.push_tail(std::iter::once(entry(2, id)));
        assert!(b.get(entry(2, id - 5).position, one).is_some(), "a busy topic keeps its newest entries");
    }
    drop(b);
    drop(a);
    assert_eq!(budget.used(), 0);
}

#[test]
fn no_position_names_an_empty_ledger() {
    let mut state = State::new(TopicId(1), BTreeMap::new(), 0);
    let end = state.end();
    let open = OpenTail::new(LedgerId(20_000), MessageIndex(0), 0, Duration::ZERO);
    state.apply(&Change { open: Some(open), ..Change::default() });
    assert_eq!([state.first(), state.end(), state.clamp(end), state.position_leaving(0)], [end; 4]);
}

#[tokio::test]
async fn a_ledger_that_is_opened_early_takes_the_first_append_or_is_dropped() {
    let rig = Rig::new(small());
    for entries in [0, 3] {
        let mut owner = rig.open().await;
        open_early(&mut owner).await;
        let ledger = owner.ml.open_ledger();
        assert!(owner.append(0..entries).await.iter().all(|position| Some(position.ledger) == ledger));
        let token = owner.ml.close();
        owner.changed(token).await.unwrap();
        assert_eq!(owner.ml.state().segments().len(), usize::from(entries > 0));
    }
}

#[tokio::test]
async fn a_quorum_that_is_set_before_the_first_append_applies_to_it() {
    let rig = Rig::new(small());
    let mut owner = rig.open().await;
    owner.ml.set_target(Some(geminga_bookie_client::ledgers::Target::Bookies(
        geminga_bookie_client::quorum::QuorumSpec::SINGLE,
    )));
    open_early(&mut owner).await;
    // This change is in flight and delays the rollover.
    owner.ml.set_topic_epoch(2);
    owner.ml.set_target(None);
    let ledger = owner.append(0..1).await[0].ledger;
    let token = owner.ml.close();
    owner.changed(token).await.unwrap();
    assert_eq!(owner.segment(ledger).ledger().quorum.ensemble(), 3);
}

async fn open_early(owner: &mut Owner) {
    owner.ml.expect_appends();
    while !owner.ml.has_open_ledger() {
        let token = owner.ml.set_topic_epoch(1);
        owner.changed(token).await.unwrap();
    }
}

// ---- the pure state ---------------------------------------------------------------------------------------

#[tokio::test]
async fn a_topic_is_created_only_while_its_conditions_hold() {
    let rig = Rig::new(Config::default());
    let topic = TopicName::parse("persistent://public/default/guarded").unwrap();
    let put = |value: &'static [u8]| Txn { compares: Vec::new(), ops: vec![Op::put("ns", value)] };
    let write = async |value| match rig.meta.txn(put(value)).await.unwrap() {
        TxnOutcome::Committed(revision) => Compare::ModRevision("ns".into(), revision),
        other => panic!("{other:?}"),
    };
    let open = async |guard: &Compare| {
        let mode = CreateMode::CreateIfMissing(BTreeMap::new(), vec![guard.clone()]);
        ManagedLedger::open(rig.deps.clone(), topic.clone(), mode, Arc::new(|_| {})).await
    };
    let before = write(b"alive").await;
    let after = write(b"going").await;
    assert_eq!(open(&before).await.err(), Some(OpenError::CreationLost));
    assert_eq!(rig.meta.get(&rig.deps.keys.topic(&topic)).await.unwrap(), None, "nothing was created");
    assert!(open(&after).await.is_ok());
    assert!(open(&before).await.is_ok(), "what is there is opened whatever the conditions of its creation");
}

#[test]
fn a_terminated_topic_keeps_its_last_ledger_and_schedules_no_trim_for_it() {
    let mut state = State::new(TopicId(1), BTreeMap::new(), 0);
    let segment = |id: u64| Segment::new(closed(id, 10), MessageIndex(id * 10), 0, 1000).unwrap();
    assert!(state.set_chain(vec![segment(1), segment(2)], None));
    state.terminated = true;
    assert_eq!(state.trim_choice(None, Retention::NONE, 99_000, 10), 1);
    assert!(state.set_chain(vec![segment(2)], None));
    assert_eq!(state.trim_choice(None, Retention::NONE, 99_000, 10), 0);
    assert_eq!(state.next_trim_ms(None, Retention::NONE, 99_000), None);
}

#[test]
fn next_trim_time_and_eviction_position_are_computed() {
    let mut state = State::new(TopicId(1), BTreeMap::new(), 0);
    let segment =
        |id: u64, closed_ms| Segment::new(closed(id, 10), MessageIndex(id * 10), 0, closed_ms).unwrap();
    assert!(state.set_chain(vec![segment(1, 1000), segment(2, 5000)], None));
    state.last = Some(at(2, 9));
    let minute = Retention { time_ms: Some(60_000), size_bytes: None };
    let due = |floor: Option<Position>, now| state.next_trim_ms(floor, minute, now);
    assert_eq!(due(None, 0), Some(61_000));
    assert_eq!(due(None, 61_000), Some(61_000));
    assert_eq!(due(Some(at(1, 9)), 99_000), None, "still needed: time alone changes nothing");
    assert_eq!(due(Some(at(2, 0)), 99_000), Some(99_000));
    assert_eq!(state.next_trim_ms(None, Retention::FOREVER, 99_000), None);
    // Two ledgers of ten entries of 100 bytes.
    let leaving = |bytes| state.position_leaving(bytes);
    assert_eq!((leaving(5000), leaving(2000), leaving(1999)), (at(1, 0), at(1, 0), at(1, 1)));
    assert_eq!((leaving(1000), leaving(900), leaving(1)), (at(2, 0), at(2, 1), state.end()));
    for bytes in 0..2500 {
        let left = 2000 - state.rank(leaving(bytes)).1;
        assert!(left <= bytes, "{left} bytes are left of {bytes}");
    }
}

fn closed(id: u64, entries: u64) -> ClosedLedger {
    ClosedLedger {
        id: LedgerId(id),
        last: entries.checked_sub(1).map(EntryId),
        length: entries * 100,
        term: Term(1),
        quorum: QuorumSpec::SINGLE,
        fragments: vec![Fragment {
            first: EntryId(0),
            ensemble: MemoryBookies::new(1).refs().into_iter().map(Some).collect(),
        }],
        repair: Vec::new(),
        wal: None,
    }
}

fn at(ledger: u64, entry: u64) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

/// Ledgers 3 (4 entries), 5 (empty), 7 (2 entries), then 9 open with 3 confirmed.
fn chain() -> State {
    let mut state = State::new(TopicId(1), BTreeMap::new(), 5);
    for (id, entries) in [(3, 4), (5, 0), (7, 2), (9, 3)] {
        let open = OpenTail::new(LedgerId(id), state.next_index, id * 1000, Duration::ZERO);
        state.apply(&Change { open: Some(open), ..Change::default() });
        for _ in 0..entries {
            state.sent(2, 100, id * 1000, Duration::ZERO);
            state.confirmed(100);
        }
        if id < 9 {
            let close = Some((closed(id, entries), id * 1000 + 500));
            state.apply(&Change { close, ..Change::default() });
        }
    }
    state
}

#[test]
fn positions_skip_ledger_ends_and_empty_or_unknown_ledgers() {
    let s = chain();
    assert_eq!((s.first(), s.end(), s.last), (at(3, 0), at(9, 3), Some(at(9, 2))));
    assert_eq!(s.next(at(3, 3)), at(7, 0));
    assert_eq!(s.next(at(7, 1)), at(9, 0));
    assert_eq!(s.next(at(9, 2)), at(9, 3));
    assert_eq!(s.clamp(at(0, 5)), at(3, 0));
    assert_eq!(s.clamp(at(5, 0)), at(7, 0));
    assert_eq!(s.clamp(at(8, 9)), at(9, 0));
    assert_eq!(s.clamp(at(12, 0)), at(9, 3));
    assert_eq!(s.previous(at(7, 0)), Some(at(3, 3)));
    assert_eq!(s.previous(at(9, 0)), Some(at(7, 1)));
    assert_eq!(s.previous(at(9, 3)), Some(at(9, 2)));
    assert_eq!(s.previous(at(20, 3)), Some(at(9, 2)));
    assert_eq!(s.previous(at(3, 0)), None);
    assert_eq!((s.rank(s.first()), s.rank(at(7, 1)), s.rank(s.end())), ((0, 0), (5, 500), (9, 900)));
    assert_eq!((s.index_rank(at(7, 1)), s.index_rank(s.end())), (10, 18));
    // Stepping with `next` from the first position to the end visits every entry once.
    let mut walked = 0;
    let mut p = s.first();
    while p < s.end() {
        p = s.next(p);
        walked += 1;
    }
    assert_eq!(walked, 9);
}

#[test]
fn only_ledgers_below_the_durable_floor_are_trimmed() {
    let s = chain();
    let trim = |floor, retention| s.trim_choice(floor, retention, 100_000, 10);
    assert_eq!(trim(None, Retention::NONE), 2, "the open ledger stays");
    assert_eq!(trim(Some(at(3, 3)), Retention::NONE), 0, "an entry is still needed");
    assert_eq!(trim(Some(at(3, 4)), Retention::NONE), 1);
    assert_eq!(trim(Some(at(7, 0)), Retention::NONE), 1);
    assert_eq!(trim(Some(at(9, 0)), Retention::FOREVER), 0);
    let retention = Retention { time_ms: None, size_bytes: Some(500) };
    assert_eq!(trim(None, retention), 1, "500 bytes stay");
    let retention = Retention { time_ms: Some(95_000), size_bytes: None };
    assert_eq!(trim(None, retention), 1, "only the first has been closed for long enough");
}

#[test]
fn the_record_round_trips_and_invalid_records_are_refused() {
    let mut s = chain();
    s.properties.insert("k".into(), "v".into());
    s.topic_epoch = Some(0);
    s.batch = Some((at(7, 1), 3));
    let stored = record::encode(&s, 77);
    let (back, op_id) = record::decode(&stored).unwrap();
    assert_eq!(op_id, 77);
    assert_eq!(back.segments(), s.segments());
    assert_eq!(back.open().map(|o| (o.id, o.first_index)), Some((LedgerId(9), MessageIndex(12))));
    assert_eq!(back.next_index, MessageIndex(12), "recovery determines what the open ledger holds");
    assert_eq!((back.last, back.batch), (Some(at(7, 1)), Some((at(7, 1), 3))));
    assert_eq!((back.properties, back.topic_epoch, back.next_ordinal), (s.properties.clone(), Some(0), 4));
    s.batch = Some((at(7, 0), 3));
    let (back, _) = record::decode(&record::encode(&s, 78)).unwrap();
    assert_eq!(back.batch, None, "of another entry nothing is kept");
    assert!(matches!(record::decode(&[8, 5]), Err(record::RecordError::Version(5))));
    assert!(record::decode(b"\xff\xff").is_err());
    let tombstone = record::encode_tombstone(&closed(3, 4), TopicId(1), 9);
    assert_eq!(record::decode_tombstone(&tombstone), Ok((closed(3, 4), TopicId(1))));
}

#[test]
fn offload_state_round_trips_in_a_version_that_older_builds_refuse() {
    use geminga_offload::key::AttemptId;
    use geminga_offload::state::{ObjectRef, OffloadState};
    let mut s = chain();
    assert_eq!(record::encode(&s, 1)[..2], [8, 1], "a topic without offloaded ledgers is written as ever");
    let shape = geminga_offload::writer::ObjectLayout { size: 900, footer_offset: 800, footer_crc: 7 };
    let object =
        ObjectRef { attempt: AttemptId(u64::MAX), begun_ms: 5, shape, part: None, store: Default::default() };
    let offload = vec![(LedgerId(7), OffloadState::Committed(object, 6))];
    s.apply(&Change { offload: offload.clone(), ..Change::default() });
    let stored = record::encode(&s, 1);
    assert_eq!(stored[..2], [8, 2]);
    let (back, _) = record::decode(&stored).unwrap();
    assert_eq!(back.segments(), s.segments());
    assert_eq!(back.segment(LedgerId(7)).map(|s| s.offload.clone()), Some(offload[0].1.clone()));
    assert_eq!(back.segment(LedgerId(3)).map(|s| s.offload.clone()), Some(OffloadState::Bookies));
}

#[test]
fn ledger_ids_must_increase() {
    let mut s = chain();
    s.apply(&Change { close: Some((closed(9, 3), 0)), ..Change::default() });
    let low = OpenTail::new(LedgerId(9), s.next_index, 0, Duration::ZERO);
    let refused = std::panic::catch_unwind(move || s.apply(&Change { open: Some(low), ..Change::default() }));
    assert!(refused.is_err());
}
