//! Ledgers that their owners close or delete during a repair.

use super::*;
use geminga_common::metadata::{MetaFuture, Record};

/// A metadata store that injects a ledger owner's write to its record just after repair first reads it.
struct Overtaken {
    inner: Arc<MemoryStore>,
    key: String,
    by: Mutex<Option<Bytes>>,
}

impl MetadataStore for Overtaken {
    geminga_common::delegate_store!(inner: list txn watch leases pace);

    fn get<'a>(&'a self, key: &'a str) -> MetaFuture<'a, Option<Record>> {
        Box::pin(async move {
            let found = self.inner.get(key).await?;
            let by = if key == self.key { self.by.lock().take() } else { None };
            if let Some(value) = by {
                self.inner.txn(Txn { compares: vec![], ops: vec![Op::put(key, value)] }).await?;
            }
            Ok(found)
        })
    }
}

#[tokio::test]
async fn new_copies_of_a_concurrently_closed_ledger_are_kept() {
    let scene = Scene::new(3);
    (0..2).for_each(|at| scene.give(at, 5, 0..=LAST));
    let members = vec![Some(scene.refs[0].clone()), Some(scene.refs[1].clone()), None];
    let record = scene.record(5, members, vec![range(0, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), record.encode())).await;
    let open = scene.chain(&[], Some(5)).await;
    let folded = Chain { closed: vec![record.closed().unwrap()], open: None, ..open };
    let mut deps = scene.deps(&Scan::default()).await;
    let by = Mutex::new(Some(folded.encode()));
    deps.metadata = Arc::new(Overtaken { inner: scene.store.clone(), key: scene.key(), by });
    scene.run(deps, &Scan::default()).await;
    assert_eq!(scene.stored_chain().await, folded, "it was folded behind the first read");
    assert!(scene.holds_all(&scene.refs[2], 5));
    // The only spare bookie accepts the copies. It would refuse them permanently had it been told to delete
    // the ledger.
    let (found, status) = scene.round(&[]).await;
    assert!(!found.stuck, "{:?}", status.stats());
    assert_eq!(scene.stored_chain().await.closed[0].fragments[0].ensemble[2], Some(scene.refs[2].clone()));
}

/// A deleted ledger's record remains until all bookies confirm, which a bookie that lost data never does.
#[tokio::test]
async fn a_deleted_ledger_does_not_block_the_release_of_a_bookie() {
    let scene = Scene::new(3);
    (0..3).for_each(|at| scene.give(at, 5, 0..=LAST));
    let members = scene.refs.iter().cloned().map(Some).collect();
    let record = scene.record(5, members, vec![range(20, LAST, 2)]);
    scene.put(Op::put(scene.keys.ledger(LedgerId(5)), record.encode())).await;
    scene.chain(&[], None).await;
    scene.put(Op::put(scene.keys.tombstone(LedgerId(5)), Bytes::from_static(b"deleted"))).await;
    for holder in &scene.refs[..2] {
        scene.bookies.with_store(&holder.id, |s| s.delete(holder, LedgerId(5))).unwrap().unwrap();
    }
    scene.lost_data(2).await;
    let (found, status) = scene.look(&Scan { lost_data: Some(2), all: true, ..Scan::default() }).await;
    assert!(!found.stuck && !found.any_needed, "{:?}", status.stats());
    assert_eq!(scene.state_of(2).await, NodeState::Lost);
}
