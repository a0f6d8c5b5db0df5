//! A new owner resumes an open ledger, or falls back to recovery.

use super::*;
use crate::rollback::RollbackBookies;
use crate::rpc::BookieRpc as _;
use futures::future::join_all;
use tokio::time::Instant;

/// Gives the bundle to the owner at `epoch`.
async fn acquire(w: &World, epoch: u64) -> Ownership {
    let revision = commit(w, Vec::new(), vec![Op::put("owner", epoch.to_string())]).await;
    Ownership { epoch: OwnerEpoch(epoch), guard: vec![Compare::ModRevision("owner".into(), revision)] }
}

async fn create(w: &World, owner: &Ownership, texts: &[&str]) -> Open {
    let id = w.client.allocate_id(None).await.unwrap();
    let target = w.client.default_target();
    let plan = w.client.plan_create_with(id, attributes(), target, Some(owner.clone())).unwrap();
    let revision = commit(w, plan.compares.clone(), plan.ops.clone()).await;
    let (tx, events) = mpsc::channel(100);
    let mut open =
        Open { writer: w.client.writer(plan, revision, Arc::new(move |it| drop(tx.try_send(it)))), events };
    open.append(texts);
    open.until(Progress::drained).await;
    open
}

async fn resume(w: &World, old: &Open, owner: &Ownership) -> Option<Open> {
    let (tx, events) = mpsc::channel(100);
    let resumed =
        w.client.resume(old.writer.ledger(), owner.clone(), Arc::new(move |it| drop(tx.try_send(it))));
    resumed
        .await
        .unwrap()
        .filter(|resumed| !resumed.has_ended)
        .map(|resumed| Open { writer: resumed.writer, events })
}

async fn failure_of_an_append(open: &mut Open) -> Option<AppendError> {
    open.append(&["late"]);
    open.until(|progress| progress.failed.is_some()).await.failed
}

#[tokio::test]
async fn each_owner_continues_the_ledger_without_a_metadata_write() {
    for (quorum, first) in [(THREE, &["a", "b"][..]), (THREE, &[]), ((4, 2, 2), &["a", "b", "c", "d", "e"])] {
        let w = world(4, quorum);
        let mut open = create(&w, &acquire(&w, 1).await, first).await;
        let key = w.keys.ledger(open.writer.ledger());
        let mut texts = first.to_vec();
        let created = w.meta.get(&key).await.unwrap();
        for (epoch, text) in [(2, "x"), (3, "y")] {
            let mut next = resume(&w, &open, &acquire(&w, epoch).await).await.unwrap();
            assert_eq!(failure_of_an_append(&mut open).await, Some(AppendError::Fenced));
            assert_eq!(next.append(&[text]), EntryId(texts.len() as u64));
            texts.push(text);
            next.until(|progress| progress.lafr == progress.last_sent).await;
            open = next;
        }
        assert_eq!(w.meta.get(&key).await.unwrap(), created);
        let closed = open.writer.plan_close().unwrap().closed;
        assert_eq!((closed.length, closed.repair.len()), (33 * texts.len() as u64, 0));
        assert_eq!(read_all(&w, &closed.view(), texts.len() as u64 - 1).await, texts);
    }
}

#[tokio::test]
async fn a_ledger_is_recovered_unless_all_members_are_intact_and_agree() {
    let faults: [fn(&World, &mut Open, &BookieRef); 5] = [
        |w, _, bookie| w.bookies.faults(&bookie.id, |it| it.down = true),
        |w, _, bookie| w.bookies.faults(&bookie.id, |it| it.hold_answers = true),
        |w, _, bookie| w.bookies.wipe(&bookie.id, true),
        |w, old, bookie| {
            w.bookies.with_store(&bookie.id, |it| it.damage(old.writer.ledger(), EntryId(0))).unwrap()
        },
        |w, old, bookie| {
            w.bookies.faults(&bookie.id, |it| it.down = true);
            old.append(&["c"]);
            w.bookies.faults(&bookie.id, |it| it.down = false);
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let w = world(3, THREE);
        let mut old = create(&w, &acquire(&w, 1).await, &["a", "b"]).await;
        fault(&w, &mut old, &w.bookies.refs()[2]);
        let owner = acquire(&w, 2).await;
        assert!(resume(&w, &old, &owner).await.is_none(), "fault {number}");
        let recovered = w.client.recover_as(old.writer.ledger(), owner).await.unwrap();
        assert_eq!(recovered.closed.last, old.writer.progress().last_sent, "fault {number}");
    }
}

#[tokio::test]
async fn a_ledger_whose_bookie_is_down_ends_without_a_metadata_write() {
    for has_noticed in [false, true] {
        let w = world(3, THREE);
        let mut old = create(&w, &acquire(&w, 1).await, &["a"]).await;
        w.bookies.faults(&w.bookies.refs()[2].id, |it| it.down = true);
        old.append(&["b"]);
        if has_noticed {
            old.until(|progress| progress.drained() && progress.lafr == progress.lac).await;
        }
        let id = old.writer.ledger();
        let before = record(&w, id).await;
        let mut ended = w.client.resume(id, acquire(&w, 2).await, Arc::new(drop)).await.unwrap().unwrap();
        assert!(ended.has_ended);
        assert_eq!(record(&w, id).await, before);
        assert_eq!(failure_of_an_append(&mut old).await, Some(AppendError::Fenced));
        let closed = ended.writer.plan_close().unwrap().closed;
        assert_eq!((closed.last, closed.length), (Some(EntryId(1)), 66));
        assert!(!closed.repair.is_empty() && closed.repair.iter().all(|range| range.slot == 2), "{closed:?}");
        assert_eq!(read_all(&w, &closed.view(), 1).await, ["a", "b"]);
    }
}

#[tokio::test]
async fn a_ledger_is_not_resumed_in_its_own_epoch_or_twice_in_another() {
    let w = world(3, THREE);
    let first = acquire(&w, 1).await;
    let old = create(&w, &first, &["a"]).await;
    assert!(resume(&w, &old, &first).await.is_none());
    let second = acquire(&w, 2).await;
    let mut resumed = resume(&w, &old, &second).await.unwrap();
    assert!(resume(&w, &old, &second).await.is_none());
    assert_eq!(w.client.recover_as(old.writer.ledger(), second).await.unwrap().closed.last, Some(EntryId(0)));
    assert_eq!(failure_of_an_append(&mut resumed).await, Some(AppendError::Fenced));
}

#[tokio::test]
async fn a_single_copy_and_a_ledger_from_before_a_rollback_are_not_resumed() {
    let w = world(1, (1, 1, 1));
    let old = create(&w, &acquire(&w, 1).await, &["a"]).await;
    assert!(resume(&w, &old, &acquire(&w, 2).await).await.is_none());

    let mut w = world(3, THREE);
    let old = create(&w, &acquire(&w, 1).await, &["a"]).await;
    w.client = LedgerClient::new(LedgerClientDeps {
        rpc: Arc::new(RollbackBookies::new(Arc::new(w.bookies.clone()), old.writer.ledger(), None)),
        meta: w.meta.clone(),
        keys: w.keys.clone(),
        placement: Arc::new(StaticPlacement::new(w.bookies.refs())),
        quorum: w.client.default_quorum(),
        limits: Limits::default(),
        recovery: Timing::default(),
        rng: Rng::seeded(7),
        tasks: TaskGroup::new(),
    });
    let owner = acquire(&w, 2).await;
    assert!(resume(&w, &old, &owner).await.is_none());
    // An owner that the restored metadata does not know had resumed it.
    for bookie in w.bookies.refs() {
        w.bookies.fence_many(&bookie, vec![(old.writer.ledger(), Term(9 << 32))]).await.unwrap();
    }
    assert!(w.client.recover_as(old.writer.ledger(), owner).await.unwrap().term > Term(9 << 32));
}

#[tokio::test]
async fn a_former_owner_neither_changes_the_ensemble_nor_recovers() {
    let w = world(4, THREE);
    let first = acquire(&w, 1).await;
    let mut old = create(&w, &first, &["a"]).await;
    let id = old.writer.ledger();
    let second = acquire(&w, 2).await;
    let before = record(&w, id).await;
    w.bookies.faults(&w.bookies.refs()[0].id, |it| it.down = true);
    assert_eq!(failure_of_an_append(&mut old).await, Some(AppendError::Fenced));
    assert_eq!(w.client.recover_as(id, first).await, Err(RecoverError::NotOwner(id)));
    assert_eq!(record(&w, id).await, before);
    assert_eq!(w.client.recover_as(id, second).await.unwrap().closed.last, Some(EntryId(1)));
}

#[tokio::test]
async fn a_resumed_writer_changes_the_ensemble_and_the_next_owner_then_recovers() {
    let w = world(4, THREE);
    let old = create(&w, &acquire(&w, 1).await, &["a"]).await;
    let mut resumed = resume(&w, &old, &acquire(&w, 2).await).await.unwrap();
    w.bookies.faults(&w.bookies.refs()[0].id, |it| it.down = true);
    resumed.append(&["b"]);
    resumed.until(|progress| progress.drained() && progress.lafr == progress.lac).await;
    w.bookies.faults(&w.bookies.refs()[0].id, |it| it.down = false);
    let third = acquire(&w, 3).await;
    assert!(resume(&w, &old, &third).await.is_none());
    let closed = w.client.recover_as(old.writer.ledger(), third).await.unwrap().closed;
    assert_eq!(read_all(&w, &closed.view(), 1).await, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_attempts_share_their_requests() {
    let w = world(3, THREE);
    let mut all = Vec::new();
    let first = acquire(&w, 1).await;
    for _ in 0..200 {
        all.push(create(&w, &first, &["a"]).await);
    }
    let owner = acquire(&w, 2).await;
    let begun = Instant::now();
    let mut requests = 0;
    w.bookies.stepping(true);
    let mut attempts = Box::pin(join_all(all.iter().map(|old| resume(&w, old, &owner))));
    let resumed = loop {
        if let Ok(resumed) = tokio::time::timeout(Duration::from_millis(1), &mut attempts).await {
            break resumed;
        }
        for _ in w.bookies.underway() {
            w.bookies.deliver(0);
            requests += 1;
        }
        assert!(begun.elapsed() < Duration::from_secs(1));
    };
    assert_eq!(resumed.iter().flatten().count(), 200);
    assert!(requests <= 3 * 10, "{requests} requests");
}
