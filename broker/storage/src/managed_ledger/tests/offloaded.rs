//! Topics whose closed ledgers are offloaded to the object store.

use super::*;
use crate::managed_ledger::event::{EventKind, Fetched};
use geminga_offload::blob::BlobStore as _;
use geminga_offload::blob::sim::Fault;
use geminga_offload::offloader::ChangeError as OffloadChangeError;
use geminga_offload::state::{Change as OffloadChange, OffloadState};
use tokio::sync::oneshot;

#[tokio::test]
async fn offloaded_ledgers_read_back_when_bookies_have_none_of_them() {
    let story = OffloadRig::new();
    let (owner, ledgers) = story.released(3).await;
    assert_eq!(story.blobs.keys().len(), 3);
    let mut owner = story.reopened(owner).await;
    let all = owner.read_all(owner.ml.first_position()).await;
    assert_entries(&all, 0, 35);
    // `read_at` and searches also find entries that are only in the object store.
    let token = match owner.ml.read_at(&[all[3].position, all[4].position, all[25].position], usize::MAX) {
        ReadOutcome::Pending(token) => Some(token),
        ReadOutcome::Ready(found) => {
            assert_eq!(found.len(), 3);
            None
        }
        ReadOutcome::AtEnd => panic!("point reads have no end"),
    };
    if let Some(token) = token {
        let found = owner.result(token).await.unwrap();
        assert_eq!(found, [all[3].clone(), all[4].clone(), all[25].clone()]);
    }
    let index = all[17].entry.header.first_index.0;
    let token = owner.ml.find_by_index(index);
    assert_eq!(owner.found(token).await, Some(all[17].position));
    let stats = owner.ml.stats();
    assert!(stats.ledgers[..3].iter().all(|ledger| ledger.offloaded && ledgers.contains(&ledger.id)));
    assert!(!stats.ledgers[3].offloaded);
}

#[tokio::test]
async fn later_offloaded_ledgers_are_prefetched() {
    let story = OffloadRig::new();
    let (owner, ledgers) = story.released(3).await;
    let behind = |ledger| {
        owner
            .ml
            .sources()
            .prefetch_targets(ledger)
            .iter()
            .map(|next| (next.ledger, next.entries))
            .collect::<Vec<_>>()
    };
    let entries = |ledger| owner.ml.state().entries_of(ledger).unwrap();
    assert_eq!(behind(ledgers[0]), [1, 2].map(|nth| (ledgers[nth], entries(ledgers[nth]))));
    assert_eq!(behind(ledgers[2]), []);
}

#[tokio::test]
async fn a_read_under_way_survives_the_release_of_its_ledger() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..15).await;
    let mut owner = story.reopened(owner).await;
    let ledger = owner.ml.stats().ledgers[0].id;
    let limit = ReadLimit { entries: 3, bytes: 1 << 20 };
    let ReadOutcome::Pending(token) =
        owner.ml.read(Position::new(ledger, EntryId(0)), limit, ReadClass::CatchUp)
    else {
        panic!("nothing is in memory")
    };
    // The ledger is deleted from bookies before the read reaches them.
    story.offload_quietly(&mut owner, ledger).await;
    let read = owner.result(token).await.unwrap();
    assert_entries(&read, 0, 3);
}

impl OffloadRig {
    /// Offloads a ledger and deletes it from bookies, while the result of a pending fetch is held back.
    async fn offload_quietly(&self, owner: &mut Owner, ledger: LedgerId) {
        let mut kept = Vec::new();
        let jobs = vec![owner.ml.offload_job(ledger).unwrap()];
        let (send, mut asked) = mpsc::channel(8);
        let record = Record(send);
        let run = self.tier().offloader("public").offload(jobs, &record);
        tokio::pin!(run);
        let mut waiting: BTreeMap<Token, oneshot::Sender<Result<(), OffloadChangeError>>> = BTreeMap::new();
        let mut out = Vec::new();
        let object = loop {
            tokio::select! {
                outcome = &mut run => break outcome.unwrap(),
                Some((changes, answer)) = asked.recv() => {
                    waiting.insert(owner.ml.change_offload(changes), answer);
                }
                Some(event) = owner.mailbox.recv() => {
                    // Hold back the results of reads that complete during the offload.
                    match event {
                        fetched @ Event(EventKind::Fetched(_)) => kept.push(fetched),
                        other => owner.ml.on_event(other, &mut out),
                    }
                }
            }
            for output in out.drain(..) {
                if let Output::RecordChanged { token, result } = output {
                    drop(
                        waiting
                            .remove(&token)
                            .unwrap()
                            .send(result.map_err(|e| OffloadChangeError::Unknown(e.to_string()))),
                    );
                }
            }
        };
        assert!(object[0].shape.size > 0);
        self.release(owner, ledger).await.unwrap();
        self.tombstones_cleared().await;
        assert_eq!(kept.len(), 1);
        let Event(EventKind::Fetched(fetched)) = kept.remove(0) else { panic!("only fetches are kept") };
        // Deliver the fetch as if the bookies had responded after the ledger's deletion, with no such entry.
        let from = Position::new(ledger, EntryId(0));
        let missing = Fetched { result: Err(ReadError::Missing(from)), ..fetched };
        owner.ml.on_event(Event(EventKind::Fetched(missing)), &mut out);
        assert_eq!(out, [], "the read goes on in the store");
    }
}

#[tokio::test]
async fn reads_fall_back_to_the_object_when_bookies_are_unreachable() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..15).await;
    let ledger = owner.ml.stats().ledgers[0].id;
    story.offload(&mut owner, ledger).await.unwrap();
    let mut owner = story.reopened(owner).await;
    for bookie in story.rig.bookies.refs() {
        story.rig.bookies.faults(&bookie.id, |faults| faults.down = true);
    }
    let limit = ReadLimit { entries: 10, bytes: 1 << 20 };
    let ReadOutcome::Pending(token) =
        owner.ml.read(Position::new(ledger, EntryId(0)), limit, ReadClass::CatchUp)
    else {
        panic!("nothing is in memory")
    };
    assert_entries(&owner.result(token).await.unwrap(), 0, 10);
}

#[tokio::test]
async fn trim_and_deletion_reach_the_bucket_and_nothing_else_does() {
    let story = OffloadRig::new();
    let (mut owner, ledgers) = story.released(2).await;
    story.sweep().await;
    assert_eq!(story.blobs.keys().len(), 2, "what the topic references stays");
    owner.ml.trim(Some(Position::new(ledgers[1], EntryId(0))), Retention::NONE);
    owner.until(|o| matches!(o, Output::Trimmed { ledgers: 1, .. }).then_some(())).await;
    assert_eq!(story.blobs.keys().len(), 2, "only the sweep removes");
    story.sweep().await;
    let left = story.blobs.keys();
    assert!(left.len() == 1 && left[0].contains(&format!("/{}-", ledgers[1])), "{left:?}");
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    story.sweep().await;
    assert_eq!(story.blobs.keys(), [""; 0]);
    let garbage = story.rig.deps.keys.object_garbage_prefix();
    assert_eq!(story.rig.meta.inner.list(&garbage, None, 10).await.unwrap(), []);
}

#[tokio::test]
async fn an_attempt_of_a_dead_owner_is_given_up_by_the_next() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..15).await;
    let ledger = owner.ml.stats().ledgers[0].id;
    // The owner crashes after the upload and before its verification.
    let dead = story.faults.plan(Some((1, Fault::CrashBefore)));
    tokio::select! {
        () = dead.cancelled() => {}
        outcome = story.offload(&mut owner, ledger) => panic!("it should die: {outcome:?}"),
    }
    story.faults.plan(None);
    assert_eq!(story.blobs.keys().len(), 1);
    let mut owner = story.reopened(owner).await;
    assert_eq!(story.end_unfinished(&mut owner).await, [ledger]);
    story.offload(&mut owner, ledger).await.unwrap();
    assert_eq!(story.blobs.keys().len(), 2);
    story.sweep().await;
    assert_eq!(story.blobs.keys().len(), 1, "what the dead owner left is gone");
    assert!(story.release(&mut owner, ledger).await.is_ok());
    assert!(matches!(owner.ml.state().segment(ledger).unwrap().offload, OffloadState::Released(_)));
}

#[tokio::test]
async fn a_release_without_a_verified_object_is_refused() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..25).await;
    let ledgers: Vec<_> = owner.ml.stats().ledgers.iter().map(|l| l.id).collect();
    assert_eq!(owner.ml.offloaded_object(ledgers[1]), None, "there is nothing to look at");
    // The verification of one ledger's object must not allow deleting another ledger from bookies.
    story.offload(&mut owner, ledgers[0]).await.unwrap();
    let seen = story.seen(&owner, ledgers[0]).await;
    let refused = story.release_as(&mut owner, ledgers[1], seen).await;
    assert!(matches!(refused, Err(ChangeError::Offload(_))), "{refused:?}");
    assert!(!owner.ml.is_dead());
}

#[tokio::test]
async fn a_ledger_with_a_missing_object_is_read_from_bookies_and_uploaded_again() {
    let story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    owner.append(0..25).await;
    let ledger = owner.ml.stats().ledgers[0].id;
    story.offload(&mut owner, ledger).await.unwrap();
    let key = story.blobs.keys().remove(0);
    story.blobs.observer().remove(&key).await.unwrap();
    let mut owner = story.reopened(owner).await;
    assert_entries(&owner.read_all(owner.ml.first_position()).await, 0, 25);
    // The ledger's copies on bookies remain, so it is safe to abandon its offloaded object.
    let held = owner.ml.offloaded_object(ledger).unwrap();
    assert!(story.tier().check_present(&[held]).await.remove(0).is_err());
    let copies = owner.ml.bookie_reader(ledger).unwrap();
    copies.check_readable().await.unwrap();
    let of_all = |down| {
        story.rig.bookies.refs().iter().for_each(|b| story.rig.bookies.faults(&b.id, |f| f.down = down));
    };
    of_all(true);
    assert!(copies.check_readable().await.is_err(), "of bookies alone");
    of_all(false);
    let gone = story.tier().confirm_missing(&held).await.unwrap();
    let back = OffloadChange::Return { gone, now_ms: story.rig.clock.wall_ms(), grace_ms: 0 };
    let token = owner.ml.change_offload(vec![(ledger, back)]);
    owner.changed(token).await.unwrap();
    assert_eq!(owner.ml.offload_due(&RULES, |_| None).upload, [], "no policy wants it");
    let again = offload::Rules { again: Some(ledger), ..RULES };
    assert_eq!(owner.ml.offload_due(&again, |_| None).upload, [ledger]);
    story.offload(&mut owner, ledger).await.unwrap();
    story.release(&mut owner, ledger).await.unwrap();
    story.tombstones_cleared().await;
    story.sweep().await;
    let left = story.blobs.keys();
    assert!(left.len() == 1 && left[0] != key, "{left:?} after {key}");
    let mut owner = story.reopened(owner).await;
    assert_entries(&owner.read_all(owner.ml.first_position()).await, 0, 25);
    assert!(owner.ml.bookie_reader(ledger).is_none(), "bookies have let go");
}

#[tokio::test]
async fn a_search_in_an_offloaded_ledger_reads_its_index_and_one_block() {
    let mut story = OffloadRig::new();
    let mut owner = story.rig.open().await;
    let mut taken = Vec::new();
    for n in 0..35 {
        story.rig.clock.advance(Duration::from_millis(10));
        let at = owner.append(n..n + 1).await[0];
        taken.push((story.rig.clock.wall_ms(), at));
    }
    let ledgers: Vec<_> = owner.ml.stats().ledgers.iter().map(|l| l.id).collect();
    for ledger in &ledgers[..3] {
        story.offload(&mut owner, *ledger).await.unwrap();
        story.release(&mut owner, *ledger).await.unwrap();
    }
    story.tombstones_cleared().await;
    let token = owner.ml.close();
    owner.changed(token).await.unwrap();
    for (n, (ms, at)) in taken.iter().enumerate().take(30) {
        for by_time in [true, false] {
            story.reset_tier();
            let mut owner = story.rig.open().await;
            drop(story.blobs.reads());
            // Entries hold 1, 2, 3, 1, ... messages; search for the last one of each. A time between two
            // entries finds the later entry.
            let index = n as u64 / 3 * 6 + [0, 2, 5][n % 3];
            let token = match by_time {
                true => owner.ml.find_by_time(ms - (n as u64 % 3)),
                false => owner.ml.find_by_index(index),
            };
            assert_eq!(owner.found(token).await, Some(*at), "entry {n}, by time: {by_time}");
            let reads = story.blobs.reads();
            // Finding a ledger's first entry also takes a read from the previous ledger.
            let most = if n % 10 == 0 { 3 } else { 2 };
            assert!((1..=most).contains(&reads.len()), "entry {n}, by time: {by_time}: {reads:?}");
        }
    }
}

#[tokio::test]
async fn the_read_priority_chooses_between_two_copies_and_the_other_one_is_the_fallback() {
    for (object_store_first, is_corrupt) in [(false, false), (true, false), (true, true)] {
        let mut story = OffloadRig::new();
        let (mut owner, ledgers) = story.released(0).await;
        story.offload(&mut owner, ledgers[0]).await.unwrap();
        if is_corrupt {
            story.blobs.tamper(&story.blobs.keys()[0], |bytes| bytes.fill(0));
        }
        story.reset_tier();
        let mut owner = story.reopened(owner).await;
        owner.ml.set_object_store_first(object_store_first);
        let _reads_of_the_upload = story.blobs.reads();
        assert_entries(&owner.read_all(owner.ml.first_position()).await, 0, 35);
        assert_eq!(!story.blobs.reads().is_empty(), object_store_first);
    }
}
