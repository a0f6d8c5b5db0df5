//! Tests of recovery after an accepted metadata rollback.

use super::*;
use crate::rollback::RollbackBookies;
use crate::rpc::BookieRpc as _;
use std::collections::BTreeSet;

fn over_older(w: &World, up_to: u64, end_empty: Option<BTreeSet<LedgerId>>) -> LedgerClient {
    let refs = w.bookies.refs();
    LedgerClient::new(LedgerClientDeps {
        rpc: Arc::new(RollbackBookies::new(Arc::new(w.bookies.clone()), LedgerId(up_to), end_empty)),
        meta: w.meta.clone(),
        keys: w.keys.clone(),
        placement: Arc::new(StaticPlacement::new(refs)),
        quorum: QuorumSpec::new(3, 3, 2).unwrap(),
        limits: Limits::default(),
        recovery: Timing {
            slow_bookie_wait: Duration::from_millis(20),
            deadline: Duration::from_millis(200),
        },
        rng: Rng::seeded(3),
        tasks: TaskGroup::new(),
    })
}

#[tokio::test]
async fn open_ledger_deleted_after_the_backup_closes_empty_even_if_a_bookie_has_it() {
    let w = world(3, THREE);
    let mut o = open(&w).await;
    o.append(&["a", "b"]);
    o.until(|p| p.lafr == Some(EntryId(1))).await;
    let view = o.writer.view();
    let refs = w.bookies.refs();
    for bookie in &refs[1..] {
        w.bookies.delete(bookie, view.id).await.unwrap();
    }
    let recovered = w.client.recover(view.id).await;
    assert!(matches!(recovered, Err(RecoverError::Superseded(_))), "{recovered:?}");
    let newer = over_older(&w, view.id.0 - 1, None).recover(view.id).await;
    assert!(matches!(newer, Err(RecoverError::Superseded(_))), "{newer:?}");
    let offloaded = over_older(&w, view.id.0, Some(BTreeSet::new())).recover(view.id).await;
    assert!(
        matches!(offloaded, Err(RecoverError::Superseded(_))),
        "an object store may have it: {offloaded:?}"
    );
    let recovered = over_older(&w, view.id.0, Some([view.id].into())).recover(view.id).await.unwrap();
    assert_eq!(recovered.closed.last, None);
}
