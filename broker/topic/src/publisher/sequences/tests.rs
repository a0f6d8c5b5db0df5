//! Tests of sequence ids and their snapshots.

use super::*;

const AT: Position = Position { ledger: LedgerId(3), entry: EntryId(4) };

#[test]
fn repeated_chunks_are_duplicates_unless_the_message_was_started_again() {
    let mut progress = Progress::default();
    let mut send = |publish_ms, chunk_id| {
        let chunk = Some(ChunkRef { uuid_hash: 0, chunk_id, total: 3 });
        progress.accept(Sent { sequence: 7, publish_ms, chunk, ..Sent::default() })
    };
    let resent = [send(100, 0), send(100, 1), send(100, 0), send(100, 1)];
    assert_eq!(resent, [true, true, false, false]);
    let started_again = [send(200, 0), send(200, 1), send(200, 2), send(200, 2), send(300, 0)];
    assert_eq!(started_again, [true, true, true, false, false]);
}

#[test]
fn batches_of_different_keys_may_interleave_and_those_of_one_key_may_not() {
    let mut progress = Progress::default();
    let mut send = |first, last, key| {
        let ids = UndeclaredIds::Plain { first, last, key, sparse: vec![first, last] };
        progress.accept(Sent { sequence: first, messages: 2, ids: Some(&ids), ..Sent::default() })
    };
    let are_new = [send(10, 40, Some(1)), send(20, 30, Some(1)), send(20, 30, None), send(15, 35, Some(2))];
    assert_eq!(are_new, [true, false, false, true]);
    assert_eq!([send(50, 70, None), send(55, 60, Some(2))], [true, false]);
}

#[test]
fn a_batch_of_one_key_that_starts_with_a_stored_id_is_dropped_only_if_it_was_built_earlier() {
    let mut progress = Progress::default();
    let mut send = |first, last, key, publish_ms| {
        let ids = UndeclaredIds::Plain { first, last, key: Some(key), sparse: vec![first, last] };
        progress.accept(Sent { sequence: first, messages: 2, ids: Some(&ids), publish_ms, chunk: None })
    };
    let are_new = [send(1, 6, 1, 100), send(2, 5, 2, 101), send(3, 4, 3, 102), send(2, 5, 2, 101)];
    assert_eq!(are_new, [true, true, true, false]);
    assert_eq!([send(1, 11, 1, 200), send(2, 9, 2, 200)], [true, true]);
}

#[test]
fn an_encrypted_batch_is_dropped_only_if_its_producer_repeats_it() {
    let mut progress = Progress::default();
    let mut send = |sequence, instance, publish_ms| {
        let ids = UndeclaredIds::Encrypted(instance);
        progress.accept(Sent { sequence, messages: 3, ids: Some(&ids), publish_ms, chunk: None })
    };
    assert_eq!(
        [send(0, 1, 100), send(3, 1, 101), send(0, 1, 100), send(3, 1, 101)],
        [true, true, false, false]
    );
    assert_eq!([send(3, 1, 102), send(3, 2, 50)], [true, true]);
}

#[test]
fn a_snapshot_has_a_stable_format_and_only_durable_progress() {
    let mut sequences = Sequences::default();
    let producer = sequences.producer(&"p".into());
    producer.stored.accept(Sent { sequence: 5, ..Sent::default() });
    producer.accepted.accept(Sent { sequence: 6, ..Sent::default() });
    producer.used_ms = 9;
    let snapshot = sequences.snapshot(AT, 10, |_| false);
    assert_eq!(snapshot, [1, 8, 3, 16, 4, 26, 7, 10, 1, b'p', 16, 9, 24, 5][..]);
    let (decoded, position) = Sequences::decode(&snapshot).unwrap();
    assert_eq!((decoded.get("p").unwrap().accepted.highest, position), (Some(5), AT));
}

#[test]
fn early_ids_are_kept_only_for_entries_that_have_not_failed() {
    let mut sequences = Sequences::default();
    let name = "p".into();
    let producer = sequences.producer(&name);
    let [durable, pending, _failed] = [[1, 5, 10], [2, 6, 9], [3, 7, 8]].map(|all @ [first, _, last]| {
        let ids = UndeclaredIds::Plain { first, last, key: Some(first as u32), sparse: all.into() };
        assert!(producer.accept(Sent { sequence: first, messages: 3, ids: Some(&ids), ..Sent::default() }));
        producer.accepted
    });
    producer.stored = durable;
    let stored = |sequences: &Sequences| -> Vec<i64> {
        (1..12).filter(|id| sequences.get("p").unwrap().has_stored(*id, true)).collect()
    };
    let snapshot = sequences.snapshot(AT, 0, |_| true);
    assert!(snapshot.ends_with(&[82, 2, 5, 5]));
    assert_eq!(stored(&Sequences::decode(&snapshot).unwrap().0), [1, 5, 10]);
    sequences.roll_back([(&name, pending)]);
    assert_eq!(stored(&sequences), [1, 2, 5, 6, 9, 10]);
}

#[test]
fn a_cluster_is_remembered_until_its_topic_is_created_again() {
    let mut sequences = Sequences::default();
    let name = "pulsar.repl.west".into();
    let copy = |incarnation| SourcePosition { incarnation, position: AT };
    sequences.producer(&name).stored.accept_copy(copy(Some(7)), 0);
    sequences.roll_back([]);
    let snapshot = sequences.snapshot(AT, 2 * FORGET_AFTER_MS, |_| false);
    assert!(snapshot.ends_with(&[24, 3, 40, 4, 48, 7]));
    let mut progress = Sequences::decode(&snapshot).unwrap().0.producer(&name).stored;
    let are_new = [Some(7), None, Some(8), Some(8)].map(|it| progress.accept_copy(copy(it), 0));
    assert_eq!(are_new, [false, false, true, false]);
}

#[test]
fn only_disconnected_producers_are_forgotten() {
    let mut sequences = Sequences::default();
    let now_ms = 2 * FORGET_AFTER_MS;
    for age_ms in 0..=PRODUCERS_MAX as u64 {
        sequences.producer(&age_ms.to_string().into()).used_ms = now_ms - age_ms;
    }
    sequences.producer(&"connected".into());
    let is_connected = |name: &str| name == "connected";
    let (kept, _) = Sequences::decode(&sequences.snapshot(AT, now_ms, is_connected)).unwrap();
    assert_eq!(["connected", "9999", "10000"].map(|name| kept.get(name).is_some()), [true, true, false]);
    sequences.snapshot(AT, 4 * FORGET_AFTER_MS, is_connected);
    assert_eq!(sequences.0.len(), 1);
}
