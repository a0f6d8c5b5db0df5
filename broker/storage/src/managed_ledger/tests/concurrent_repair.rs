//! The repair task changes the topic record while the topic is open.

use super::*;
use geminga_bookie_client::record::RepairRange;
use geminga_bookie_client::rpc::{Add, BookieRef};
use std::sync::atomic::Ordering;

impl Rig {
    fn key(&self) -> String {
        self.deps.keys.topic(&TopicName::parse("persistent://public/default/story").unwrap())
    }

    async fn stored(&self) -> (State, u64, Revision) {
        let stored = self.meta.inner.get(&self.key()).await.unwrap().unwrap();
        let (state, op_id) = record::decode(&stored.value).unwrap();
        (state, op_id, stored.mod_revision)
    }

    /// Changes closed ledgers the way a repair does: with a revision check, and without touching anything
    /// else.
    async fn repair(&self, change: impl FnMut(&mut ClosedLedger)) {
        let txn = self.repairs(change).await;
        assert!(matches!(self.meta.inner.txn(txn).await.unwrap(), TxnOutcome::Committed(_)));
    }

    /// Builds, without committing it, a transaction that changes the stored closed ledgers as a repair would.
    async fn repairs(&self, mut change: impl FnMut(&mut ClosedLedger)) -> Txn {
        let (mut state, op_id, revision) = self.stored().await;
        let changed = |s: &Segment| {
            let mut ledger = s.ledger().clone();
            change(&mut ledger);
            Segment::new(ledger, s.first_index, s.first_publish_ms, s.closed_ms).unwrap()
        };
        let segments = state.segments().iter().map(changed).collect();
        let open = state.open().cloned();
        assert!(state.set_chain(segments, open));
        let compares = vec![Compare::ModRevision(self.key(), revision)];
        let ops = vec![Op::put(self.key(), record::encode(&state, op_id))];
        Txn { compares, ops }
    }

    fn spare(&self) -> BookieRef {
        self.bookies.refs()[3].clone()
    }

    /// Moves ensemble slot 0 of every closed ledger, with its entries, to the spare bookie.
    async fn move_to_spare(&self) {
        let spare = self.spare();
        let bookies = self.bookies.clone();
        self.repair(|ledger| {
            let old = ledger.fragments[0].ensemble[0].replace(spare.clone()).unwrap();
            let id = ledger.id;
            let last = ledger.last.unwrap().0;
            let entries = bookies.with_store(&old.id, |s| {
                (0..=last).filter_map(|e| s.entry(id, EntryId(e)).cloned()).collect::<Vec<_>>()
            });
            let entries = entries.unwrap();
            let term = ledger.term;
            let add = Add { ledger: id, term, lac: None, lafr: None, attributes: None, entries };
            bookies.with_store(&spare.id, |s| s.add(&spare, add)).unwrap().unwrap();
        })
        .await;
    }

    async fn first_member(&self) -> Option<BookieRef> {
        self.stored().await.0.segments()[0].ledger().fragments[0].ensemble[0].clone()
    }

    fn gets(&self) -> usize {
        self.meta.gets.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_repair_survives_every_later_change() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    owner.append(0..15).await;
    rig.move_to_spare().await;
    // After a repair, test a rollover, a change of the topic record alone, and a close.
    owner.append(15..25).await;
    assert_eq!(rig.first_member().await, Some(rig.spare()));
    rig.repair(|ledger| ledger.repair.push(RepairRange { first: EntryId(0), last: None, slot: 1 })).await;
    let token = owner.ml.set_properties(BTreeMap::from([("a".into(), "b".into())]));
    owner.changed(token).await.unwrap();
    rig.repair(|ledger| ledger.repair.clear()).await;
    let token = owner.ml.close();
    owner.changed(token).await.unwrap();
    let (state, ..) = rig.stored().await;
    assert_eq!(state.segments().len(), 3);
    assert_eq!(rig.first_member().await, Some(rig.spare()));
    assert!(state.segments().iter().all(|s| s.ledger().repair.is_empty()), "a healed range stays healed");
    assert_eq!(state.properties.len(), 1);
    let mut owner = rig.open().await;
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 25);
}

#[tokio::test]
async fn opening_succeeds_when_it_races_with_a_repair() {
    let mut rig = Rig::over(4, small());
    let mut before = rig.open().await;
    before.append(0..15).await;
    // The record keeps the previous owner's epoch and op id until the new owner has recovered the open
    // ledger.
    let range = RepairRange { first: EntryId(0), last: None, slot: 1 };
    let repair = rig.repairs(|ledger| ledger.repair.push(range)).await;
    *rig.meta.competing.lock() = Some(repair);
    rig.deps.owner_epoch = OwnerEpoch(2);
    let mut owner = rig.open().await;
    assert!(rig.meta.competing.lock().is_none(), "it has crossed");
    let (state, ..) = rig.stored().await;
    assert_eq!((state.writer_epoch, state.segments().len()), (OwnerEpoch(2), 2));
    assert_eq!(state.segments()[0].ledger().repair, [range], "the repair's commit stands");
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 15);
}

#[tokio::test]
async fn a_lost_response_followed_by_a_repair_keeps_the_right_revisions() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    owner.append(0..10).await;
    let before = rig.stored().await.2;
    rig.meta.lose.lock().push(true);
    // The eleventh entry causes a rollover, and the response to that transaction is lost.
    owner.send(10..11);
    let mut out = Vec::new();
    while rig.stored().await.2 == before {
        while let Ok(event) = owner.mailbox.try_recv() {
            owner.ml.on_event(event, &mut out);
        }
        tokio::task::yield_now().await;
    }
    assert!(out.is_empty(), "{out:?}");
    rig.move_to_spare().await;
    owner.acked(1).await;
    // The close succeeds only if the new writer has its ledger record's revision, not the repair's.
    owner.append(11..15).await;
    let token = owner.ml.roll_now();
    owner.changed(token).await.unwrap();
    assert_eq!(rig.first_member().await, Some(rig.spare()), "read back with the outcome");
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 15);
}

#[tokio::test]
async fn a_tombstone_names_the_repaired_ensemble() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    let p = owner.append(0..15).await;
    rig.move_to_spare().await;
    rig.bookies.faults(&rig.spare().id, |f| f.down = true);
    owner.ml.trim(None, Retention::NONE);
    owner.until(|o| matches!(o, Output::Trimmed { .. }).then_some(())).await;
    let stored = rig.meta.get(&rig.deps.keys.tombstone(p[0].ledger)).await.unwrap().unwrap();
    let (gone, _) = record::decode_tombstone(&stored.value).unwrap();
    assert_eq!(gone.fragments[0].ensemble[0], Some(rig.spare()));
    // Tombstones also name the repaired ensemble when the whole topic is deleted.
    owner.append(15..25).await;
    let (state, ..) = rig.stored().await;
    let second = state.segments()[0].id();
    rig.bookies.faults(&rig.spare().id, |f| f.down = false);
    rig.move_to_spare().await;
    rig.bookies.faults(&rig.spare().id, |f| f.down = true);
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    let stored = rig.meta.get(&rig.deps.keys.tombstone(second)).await.unwrap().unwrap();
    let (gone, _) = record::decode_tombstone(&stored.value).unwrap();
    assert_eq!(gone.fragments[0].ensemble[0], Some(rig.spare()));
}

#[tokio::test]
async fn a_change_beyond_a_repair_is_not_adopted() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    owner.append(0..15).await;
    // The record keeps the id of the owner's last write, but this is no repair: a ledger got shorter.
    rig.repair(|ledger| ledger.last = Some(EntryId(3))).await;
    owner.send(15..25);
    assert_eq!(owner.poisoned().await.1, PoisonReason::RecordLost);
}

/// Deletes the closed ledgers from all bookies except the spare.
async fn only_the_spare_holds(rig: &Rig, owner: &mut Owner) {
    let token = owner.ml.roll_now();
    owner.changed(token).await.unwrap();
    rig.move_to_spare().await;
    owner.ml.cx.cache.trim(owner.ml.end_position());
    rig.bookies.refs()[..3].iter().for_each(|b| rig.bookies.wipe(&b.id, true));
}

#[tokio::test]
async fn a_failed_read_reloads_the_record_and_finds_the_new_bookie() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    let p = owner.append(0..15).await;
    let first = owner.ml.first_position();
    let gets = rig.gets();
    owner.ml.cx.cache.trim(owner.ml.end_position());
    assert_entries(&owner.read_all(first).await, 0, 15);
    assert_eq!(rig.gets(), gets, "a read that succeeds asks metadata nothing");
    only_the_spare_holds(&rig, &mut owner).await;
    let gets = rig.gets();
    let token = owner.ml.find_by_index(4);
    assert_eq!(owner.found(token).await, Some(p[2]));
    let ReadOutcome::Pending(token) = owner.ml.read_at(&[p[1], p[12]], usize::MAX) else {
        panic!("nothing is cached")
    };
    let points = owner.result(token).await.unwrap();
    assert_eq!(points.iter().map(|e| e.position).collect::<Vec<_>>(), [p[1], p[12]]);
    assert_entries(&owner.read_all(first).await, 0, 15);
    assert_eq!(rig.gets(), gets + 1, "what one read has found all others know");
    // The owner now has the reloaded record's revision, so its next change does not conflict.
    assert_eq!(owner.ml.writes.record.revision, rig.stored().await.2);
}

#[tokio::test]
async fn failed_reads_reload_the_record_at_most_once_a_second() {
    let rig = Rig::over(4, small());
    let mut owner = rig.open().await;
    owner.append(0..15).await;
    let token = owner.ml.roll_now();
    owner.changed(token).await.unwrap();
    owner.ml.cx.cache.trim(owner.ml.end_position());
    rig.bookies.refs()[..3].iter().for_each(|b| rig.bookies.faults(&b.id, |f| f.down = true));
    let first = owner.ml.first_position();
    let gets = rig.gets();
    let limit = ReadLimit { entries: 3, bytes: 1 << 20 };
    let mut now = rig.clock.mono();
    let until = now + Duration::from_millis(2500);
    let mut failed = 0;
    while now < until {
        let ReadOutcome::Pending(token) = owner.ml.read(first, limit, ReadClass::CatchUp) else { panic!() };
        assert_eq!(owner.result(token).await, Err(ReadError::Unavailable(first)));
        failed += 1;
        rig.clock.advance(Duration::from_millis(100));
        now = rig.clock.mono();
    }
    let looks = rig.gets() - gets;
    assert!((1..=3).contains(&looks), "{looks} looks for {failed} failed reads");
    assert!(failed > 10);
}
