//! A healthy bookie stays in its ensembles under saturating load and during mass recovery.

use super::*;
use crate::grpc::health::Health;
use futures::future::join_all;
use tokio::time::Instant;

/// Four bookies with measured health, a lag limit of 1000 bytes and the production timeouts of recovery.
fn measured() -> (World, Arc<Health>) {
    let mut w = world(4, THREE);
    let health = Arc::new(Health::default());
    w.bookies.health = Some(health.clone());
    w.client = LedgerClient::new(LedgerClientDeps {
        rpc: Arc::new(w.bookies.clone()),
        meta: w.meta.clone(),
        keys: w.keys.clone(),
        placement: Arc::new(StaticPlacement::new(w.bookies.refs())),
        quorum: QuorumSpec::new(3, 3, 2).unwrap(),
        limits: Limits { lag_bytes_max: 1000, ..Limits::default() },
        recovery: Timing::default(),
        rng: Rng::seeded(7),
        tasks: TaskGroup::new(),
    });
    (w, health)
}

/// Appends ten entries of 400 bytes that the third bookie does not answer yet, and returns the LAC.
fn outrun_the_third_bookie(w: &World, o: &mut Open) -> Option<EntryId> {
    w.bookies.faults(&w.bookies.refs()[2].id, |faults| faults.hold_answers = true);
    for _ in 0..10 {
        o.append(&[&"x".repeat(368)]);
        while let Ok(event) = o.events.try_recv() {
            o.writer.on_event(event);
        }
    }
    o.writer.progress().lac
}

#[tokio::test]
async fn acknowledgements_wait_for_a_healthy_bookie_at_the_lag_limit_or_with_a_backlog() {
    for (backlogged, acknowledged) in [(false, Some(EntryId(1))), (true, None)] {
        let (w, health) = measured();
        let mut o = open(&w).await;
        let third = w.bookies.refs().remove(2).id;
        let before = o.writer.view();
        health.set_backlogged(&third, backlogged);
        assert_eq!(outrun_the_third_bookie(&w, &mut o), acknowledged);
        w.bookies.release(&third);
        let progress = o.until(|p| p.lafr == Some(EntryId(9))).await;
        assert_eq!((progress.copies, o.writer.view()), (ReplicationStatus::Full, before));
    }
}

#[tokio::test]
async fn a_slow_bookie_is_not_waited_for() {
    let (w, health) = measured();
    let mut o = open(&w).await;
    let refs = w.bookies.refs();
    for second in 0..10 {
        for (bookie, took) in refs.iter().zip([1, 1, 100]) {
            let now = Instant::now() + Duration::from_secs(second);
            health.answered(&bookie.id, Duration::from_millis(took), now);
        }
    }
    health.set_backlogged(&refs[2].id, true);
    outrun_the_third_bookie(&w, &mut o);
    o.until(|p| p.lac == Some(EntryId(9))).await;
    assert_eq!(o.writer.view().fragments[1].ensemble[2], Some(refs[3].clone()));
}

/// Leaves `count` ledgers open, as a dead broker does.
async fn abandoned(w: &World, count: usize) -> Vec<LedgerId> {
    let mut ids = Vec::new();
    for _ in 0..count {
        let mut o = open(w).await;
        o.append(&["a", "b"]);
        o.until(|p| p.lafr == Some(EntryId(1))).await;
        ids.push(o.writer.ledger());
    }
    ids
}

#[tokio::test(start_paused = true)]
async fn mass_recovery_waits_for_a_bookie_that_works_through_its_queue() {
    let (w, _) = measured();
    let ids = abandoned(&w, 1000).await;
    let refs = w.bookies.refs();
    let recoveries = (0..).zip(ids).map(|(nth, id)| {
        let w = &w;
        let busy = &refs[2].id;
        async move {
            // The bookie starts after a second, and answers the last fence after four.
            w.bookies.faults(busy, |faults| faults.delay = Duration::from_millis(1000 + 3 * nth));
            tokio::task::unconstrained(w.client.recover(id)).await.unwrap().closed
        }
    });
    let ensemble: Vec<_> = refs[..3].iter().cloned().map(Some).collect();
    for closed in join_all(recoveries).await {
        assert_eq!((closed.repair, closed.fragments.len()), (vec![], 1));
        assert_eq!(closed.fragments[0].ensemble, ensemble);
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_bookie_delays_only_the_first_recovery() {
    let (w, _) = measured();
    let ids = abandoned(&w, 2).await;
    w.bookies.faults(&w.bookies.refs()[2].id, |faults| faults.hold_answers = true);
    let mut waits = Vec::new();
    for id in ids {
        let begun = Instant::now();
        w.client.recover(id).await.unwrap();
        waits.push(begun.elapsed().as_millis() / 100);
    }
    assert_eq!(waits, [15, 3], "tenths of a simulated second");
}
