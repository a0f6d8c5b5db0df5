//! Tests of a broker that loses its bundle: the ownership condition on every metadata transaction, and
//! changes that are postponed while the broker's lease may have expired.

use super::*;
use std::sync::atomic::{AtomicBool, Ordering};

async fn put_owner(rig: &Rig, value: &'static str) {
    let put = Op::put("owner", value);
    rig.meta.inner.txn(Txn { compares: vec![], ops: vec![put] }).await.unwrap();
}

impl Rig {
    fn owned_by(&self, value: &'static str, epoch: u64) -> Rig {
        let guard = vec![Compare::ValueIs("owner".into(), value.into())];
        let deps = Deps { guard, owner_epoch: OwnerEpoch(epoch), ..self.deps.clone() };
        Rig { deps, meta: self.meta.clone(), clock: self.clock.clone(), bookies: self.bookies.clone() }
    }
}

/// Runs a managed ledger until it fails permanently. Returns the number of acknowledged entries and the
/// reason.
async fn run_until_poisoned(owner: &mut Owner) -> (usize, PoisonReason) {
    let mut acked = 0;
    let reason = owner
        .until(|output| match output {
            Output::Appended { count, .. } => {
                acked += count as usize;
                None
            }
            Output::Poisoned(reason) => Some(reason),
            _ => None,
        })
        .await;
    (acked, reason)
}

#[tokio::test]
async fn a_former_owner_cannot_roll_over() {
    let rig = Rig::new(small());
    put_owner(&rig, "A").await;
    let mut a = rig.owned_by("A", 1).open().await;
    a.append(0..5).await;
    put_owner(&rig, "B").await;
    // Former owner A is not fenced. Appends to its open ledger are valid, but it must not create another.
    a.send(5..30);
    let (acked, reason) = run_until_poisoned(&mut a).await;
    assert_eq!(reason, PoisonReason::RecordLost);
    assert_eq!(acked, 5, "one ledger of 10 entries takes 5 more and no other follows");
    let mut b = rig.owned_by("B", 2).open().await;
    let first = b.ml.first_position();
    assert_entries(&b.read_all(first).await, 0, 10);
}

#[tokio::test]
async fn of_two_owners_only_the_one_that_fenced_gets_acknowledgements() {
    let rig = Rig::new(Config { roll_entries: 1000, ..small() });
    put_owner(&rig, "A").await;
    let mut a = rig.owned_by("A", 1).open().await;
    a.append(0..5).await;
    // Broker A is paused and its lease expires. Broker B takes the bundle and the topic.
    put_owner(&rig, "B").await;
    let mut b = rig.owned_by("B", 2).open().await;
    let between = b.append(5..8).await;
    // Broker A resumes and still believes that it owns the topic.
    a.send(100..110);
    let (acked, reason) = run_until_poisoned(&mut a).await;
    assert_eq!((acked, reason), (0, PoisonReason::Writer(AppendError::Fenced)));
    b.append(8..12).await;
    let first = b.ml.first_position();
    let all = b.read_all(first).await;
    assert_entries(&all, 0, 12);
    assert_eq!(all[5].position, between[0]);
    // Opening the topic with A's old epoch fails.
    let (tx, _mailbox) = mpsc::channel(10);
    let events: Events = Arc::new(move |event| drop(tx.try_send(event)));
    let stale = rig.owned_by("A", 1).deps;
    let again = ManagedLedger::open(stale, a.ml.topic().clone(), CreateMode::MustExist, events).await;
    assert_eq!(again.err(), Some(OpenError::NotOwner));
}

#[tokio::test]
async fn while_changes_are_held_back_a_ledger_grows_instead_of_rolling() {
    let mut rig = Rig::new(small());
    let allowed = Arc::new(AtomicBool::new(true));
    let asked = allowed.clone();
    rig.deps.may_change = Arc::new(move || asked.load(Ordering::Relaxed));
    let mut owner = rig.open().await;
    owner.append(0..3).await;
    allowed.store(false, Ordering::Relaxed);
    let grown = owner.append(3..40).await;
    assert!(grown.windows(2).all(|pair| pair[0].ledger == pair[1].ledger), "it rolled");
    let token = owner.ml.roll_now();
    assert_eq!(owner.changed(token).await, Err(ChangeError::MetadataUnavailable));
    assert!(!owner.ml.is_dead(), "what was refused has harmed nothing");
    allowed.store(true, Ordering::Relaxed);
    let after = owner.append(40..45).await;
    assert_ne!(after[4].ledger, grown[0].ledger, "it rolls once it may");
    let first = owner.ml.first_position();
    assert_entries(&owner.read_all(first).await, 0, 45);
}

#[tokio::test]
async fn a_new_owner_continues_the_open_ledger_and_its_message_index() {
    let rig = Rig::new(small());
    put_owner(&rig, "A").await;
    let mut a = rig.owned_by("A", 1).open().await;
    let before = a.append(0..15).await;
    let key = rig.deps.keys.topic(a.ml.topic());
    let stored = rig.meta.get(&key).await.unwrap();
    put_owner(&rig, "B").await;
    let mut b = rig.owned_by("B", 2).open().await;
    let progress =
        |it: &Owner| (it.ml.end_position(), it.ml.stored_bytes(), it.ml.next_index(), it.ml.last_stamp_ms());
    assert_eq!(progress(&b), progress(&a));
    let after = b.append(15..18).await;
    assert_eq!(after[0], Position::new(before[14].ledger, EntryId(5)));
    assert_eq!(rig.meta.get(&key).await.unwrap(), stored, "the take-over wrote nothing");
    let later = b.append(18..22).await;
    assert_eq!([later[1].entry, later[2].entry], [EntryId(9), EntryId(0)], "it rolls over at its usual size");
    let first = b.ml.first_position();
    assert_entries(&b.read_all(first).await, 0, 22);
}

#[tokio::test]
async fn a_ledger_whose_bookie_died_with_its_owner_is_readable_at_once_and_then_closes() {
    for has_producer in [true, false] {
        let rig = Rig::over(3, small());
        put_owner(&rig, "A").await;
        let mut a = rig.owned_by("A", 1).open().await;
        let before = a.append(0..3).await;
        let key = rig.deps.keys.topic(a.ml.topic());
        let stored = rig.meta.get(&key).await.unwrap();
        rig.bookies.faults(&rig.bookies.refs()[0].id, |it| it.down = true);
        put_owner(&rig, "B").await;
        let mut b = rig.owned_by("B", 2).open().await;
        assert_entries(&b.read_all(before[0]).await, 0, 3);
        assert_eq!(rig.meta.get(&key).await.unwrap(), stored, "the take-over wrote nothing");
        if !has_producer {
            b.quiet(Duration::from_secs(30)).await;
            assert!(!b.ml.has_open_ledger());
        }
        assert_ne!(b.append(3..5).await[0].ledger, before[0].ledger);
        assert!(b.ml.stats().ledgers[0].under_replicated);
        assert_entries(&b.read_all(before[0]).await, 0, 5);
        if has_producer {
            b.ml.trim(None, Retention::NONE);
            assert!(!b.ml.is_being_trimmed(before[0].ledger), "other topics are still loading");
        }
        let now_ms = rig.clock.wall_ms();
        let due_ms = b.ml.next_trim_ms(None, Retention::NONE, now_ms).unwrap();
        rig.clock.advance(Duration::from_millis(due_ms.saturating_sub(now_ms)));
        b.ml.trim(None, Retention::NONE);
        assert!(b.ml.is_being_trimmed(before[0].ledger));
    }
}

#[tokio::test]
async fn an_old_ledger_and_one_that_is_not_resumable_are_not_continued() {
    let roll_age = small().roll_age;
    for (age, is_resumable, is_resumed) in
        [(roll_age / 2, true, true), (roll_age, true, false), (Duration::ZERO, false, false)]
    {
        let rig = Rig::new(small());
        rig.clock.advance(roll_age);
        put_owner(&rig, "A").await;
        let mut first = rig.owned_by("A", 1);
        if !is_resumable {
            first.deps.guard.clear();
        }
        first.open().await.append(0..3).await;
        rig.clock.advance(age);
        put_owner(&rig, "B").await;
        let b = rig.owned_by("B", 2).open().await;
        assert_eq!(b.ml.writes.tail.is_writable(), is_resumed, "{age:?}");
        if let Some(open) = b.ml.state().open() {
            assert_eq!(rig.clock.mono() - open.created, age, "it keeps its age");
        }
    }
}
