//! Tests of the passes that empty bookies.

use super::*;
use crate::repair::drain::Drains;
use geminga_bookie_client::registry::settings::{Affinity, Rack};
use geminga_bookie_client::repair::drain::DrainRecord;

/// `count` bookies, of which the first three hold the closed ledger 5 and the first two have a drain record.
async fn scene(count: usize) -> Scene {
    let scene = Scene::new(count);
    (0..3).for_each(|at| scene.give(at, 5, 0..=LAST));
    let record = scene.record(5, scene.refs[..3].iter().cloned().map(Some).collect(), vec![]);
    scene.chain(&[&record], None).await;
    for bookie in &scene.refs[..2] {
        scene.put(Op::put(scene.keys.drain(&bookie.id), DrainRecord::default().to_bytes())).await;
    }
    scene
}

/// Runs one pass as a new leader, and returns the stored progress of the first bookie.
async fn pass(scene: &Scene, deps: &Deps) -> DrainRecord {
    let drains = Drains::load(deps).await.unwrap();
    drains.pass().await.unwrap();
    assert!(drains.report().await.unwrap());
    let stored = scene.store.get(&scene.keys.drain(&scene.refs[0].id)).await.unwrap().unwrap();
    DrainRecord::from_bytes(&stored.value).unwrap()
}

async fn members(scene: &Scene) -> BTreeSet<BookieRef> {
    scene.stored_chain().await.closed[0].fragments[0].ensemble.iter().flatten().cloned().collect()
}

#[tokio::test]
async fn two_bookies_leave_a_ledger_and_a_new_leader_continues_the_count() {
    let scene = scene(5).await;
    let deps = scene.deps(&Scan { draining: &[0, 1], ..Scan::default() }).await;
    let first = pass(&scene, &deps).await;
    assert_eq!((first.drained, first.ledgers_moved, first.bytes_moved), (false, 1, 9), "{first:?}");
    assert_eq!(members(&scene).await, scene.refs[2..].iter().cloned().collect());
    assert!(scene.refs[2..].iter().all(|bookie| scene.holds_all(bookie, 5)));
    assert_eq!(pass(&scene, &deps).await, DrainRecord { drained: true, ..first });
    assert_eq!(deps.status.stats().repaired, 0, "a drain is not a repair");
}

#[tokio::test]
async fn a_drain_that_cannot_finish_says_why_and_changes_nothing() {
    let scene = scene(4).await;
    let before = scene.stored_chain().await;
    let deps = scene.deps(&Scan { draining: &[0], dead: &[3], ..Scan::default() }).await;
    let stuck = pass(&scene, &deps).await;
    let why = stuck.problem.unwrap();
    assert!(why.contains(BUNDLE) && why.contains("no other bookie can take"), "{why}");
    assert_eq!((stuck.drained, stuck.ledgers_left, scene.stored_chain().await), (false, 1, before));
    let spare_is_back = scene.deps(&Scan { draining: &[0], ..Scan::default() }).await;
    assert_eq!(pass(&scene, &spare_is_back).await.problem, None);
}

#[tokio::test]
async fn open_ledgers_and_unreadable_records_keep_a_bookie_from_being_drained() {
    let scene = scene(4).await;
    scene.chain(&[], None).await;
    let deps = scene.deps(&Scan { draining: &[0], ..Scan::default() }).await;
    let open = scene.record(6, scene.refs[..3].iter().cloned().map(Some).collect(), vec![]);
    scene
        .put(Op::put(scene.keys.ledger(open.id), LedgerRecord { state: LedgerState::Open, ..open }.encode()))
        .await;
    let waiting = pass(&scene, &deps).await;
    assert_eq!((waiting.drained, waiting.open_ledgers), (false, 1));
    scene.put(Op::put(scene.keys.tombstone(LedgerId(6)), "deleted")).await;
    assert!(pass(&scene, &deps).await.drained);
    scene.put(Op::put(scene.key(), "garbage")).await;
    let unknown = pass(&scene, &deps).await;
    assert!(!unknown.drained && unknown.problem.unwrap().contains("cannot be decoded"));
}

#[tokio::test]
async fn a_cancelled_drain_is_not_stored_again() {
    let scene = scene(4).await;
    let deps = scene.deps(&Scan { draining: &[0], ..Scan::default() }).await;
    let drains = Drains::load(&deps).await.unwrap();
    let key = scene.keys.drain(&scene.refs[0].id);
    drains.pass().await.unwrap();
    scene.put(Op::delete(key.clone())).await;
    assert!(!drains.report().await.unwrap());
    assert_eq!(scene.store.get(&key).await.unwrap(), None);
}

#[tokio::test]
async fn drain_and_repair_copy_to_the_bookie_group_of_the_namespace() {
    for scan in [
        Scan { draining: &[0], ..Scan::default() },
        Scan { lost_data: Some(0), all: true, ..Scan::default() },
    ] {
        let scene = scene(20).await;
        let mut deps = scene.deps(&scan).await;
        let mut view = View::clone(&deps.bookies.registry.view());
        view.settings
            .racks
            .insert(scene.refs[11].id.clone(), Rack { group: "gold".into(), ..Rack::default() });
        let affinity = Affinity { primary: vec!["gold".into()], secondary: vec![] };
        view.settings.affinities.insert("public/default".into(), affinity);
        deps.bookies.placement = Arc::new(ZonePlacement::new(Registry::fixed(view), None, 3, Rng::seeded(1)));
        match scan.all {
            true => drop(scene.run(deps, &scan).await),
            false => drop(pass(&scene, &deps).await),
        }
        assert!(members(&scene).await.contains(&scene.refs[11]));
    }
}

#[tokio::test]
async fn drain_and_repair_store_many_ledgers_with_one_write() {
    let drain = Scan { draining: &[0], ..Scan::default() };
    let lost = Scan { lost_data: Some(0), all: true, ..Scan::default() };
    for (scan, ranges) in [(drain, vec![]), (lost, vec![]), (Scan::default(), vec![range(0, 3, 2)])] {
        let scene = scene(4).await;
        let mut records = Vec::new();
        for id in 10..210 {
            (0..3).for_each(|at| scene.give(at, id, 0..=LAST));
            let record =
                scene.record(id, scene.refs[..3].iter().cloned().map(Some).collect(), ranges.clone());
            if !ranges.is_empty() {
                scene.put(Op::put(scene.keys.ledger(record.id), record.encode())).await;
            }
            records.push(record);
        }
        let before = scene.chain(&records.iter().collect::<Vec<_>>(), None).await;
        let deps = scene.deps(&scan).await;
        let writes = scene.store.watch(&scene.key()).await.unwrap();
        match scan.draining {
            [] => drop(scene.run(deps, &scan).await),
            _ => drop(pass(&scene, &deps).await),
        }
        assert!(scene.stored_chain().await.closed.iter().zip(&before.closed).all(|(new, old)| new != old));
        assert!(writes.len() <= 10, "{} writes", writes.len());
    }
}
