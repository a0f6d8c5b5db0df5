//! Tests of the choice of ledgers that leave full bookies, and of the deletion of their old copies.

use super::*;
use crate::repair::batch::note_destination;
use crate::repair::drain::plan::Plan;
use crate::repair::surplus;
use geminga_bookie_client::registry::record::DiskSpace;
use geminga_bookie_client::registry::settings::{Affinity, FreeSpace, Rack};

const TOPIC: &str = "persistent://public/default/t";

/// Plans for 90 ledgers on the first three bookies, and returns the resulting usage. A ledger takes 1 % of a disk.
/// Each bookie has a usage, a zone and a group; the namespace uses the group `g`.
async fn planned(usage: [u64; 4], zones: &str, groups: &str, dead: &[usize]) -> [u64; 4] {
    let scene = Scene::new(4);
    let mut view = View::clone(&scene.deps(&Scan { dead, ..Scan::default() }).await.bookies.registry.view());
    view.settings
        .affinities
        .insert("public/default".into(), Affinity { primary: vec!["g".into()], secondary: vec!["s".into()] });
    for (at, BookieRef { id, .. }) in scene.refs.iter().enumerate() {
        let rack =
            Rack { group: groups[at..=at].into(), rack: format!("{}/r", &zones[at..=at]), hostname: None };
        view.settings.racks.insert(id.clone(), rack);
        view.settings.free_space.insert(id.clone(), FreeSpace { bytes: 9 * (100 - usage[at]), total: 900 });
        if usage[at] >= 85 {
            view.bookies.get_mut(id).unwrap().record.as_mut().unwrap().room = DiskSpace::NoNewLedgers;
        }
    }
    let Some(mut plan) = Plan::new(&view) else { return usage };
    let mut after = usage;
    for id in 0..90 {
        let ledger =
            scene.record(id, scene.refs[..3].iter().cloned().map(Some).collect(), vec![]).closed().unwrap();
        plan.consider(&view, TOPIC, &ledger);
        if let Some((from, to)) = plan.move_of(&view, TOPIC, &ledger) {
            after[scene.refs.iter().position(|it| it == from).unwrap()] -= 1;
            after[scene.refs.iter().position(|it| it == to).unwrap()] += 1;
        }
    }
    after
}

#[tokio::test]
async fn full_bookies_are_levelled_once_within_zones_and_groups() {
    const ADDED: [u64; 4] = [92, 92, 92, 0];
    for (before, zones, groups, after) in [
        (ADDED, "aaaa", "gggg", [69; 4]),
        (ADDED, "abcd", "gggg", [69; 4]),
        (ADDED, "abcb", "gggg", [92, 46, 92, 46]),
        (ADDED, "aaaa", "gggx", ADDED),
        (ADDED, "aaaa", "ggss", [92, 92, 46, 46]),
        ([92, 92, 92, 69], "aaaa", "gggg", [90, 90, 90, 75]),
        ([84, 84, 84, 0], "aaaa", "gggg", [84, 84, 84, 0]),
    ] {
        assert_eq!(planned(before, zones, groups, &[]).await, after, "{zones} {groups}");
        assert_eq!(planned(after, zones, groups, &[]).await, after, "a second pass moves nothing");
    }
    assert_eq!(
        planned(ADDED, "aaaa", "gggg", &[1]).await,
        ADDED,
        "no copy is deleted while another is unreachable"
    );
}

#[tokio::test(start_paused = true)]
async fn a_surplus_copy_is_no_destination_until_it_is_deleted() {
    let scene = Scene::new(1);
    let ledger = LedgerId(5);
    let bookie = &scene.refs[0];
    scene.give(0, 5, 0..=LAST);
    scene.put(surplus::schedule(&scene.keys, ledger, bookie)).await;
    for (dead, is_deleted) in [(&[0][..], false), (&[], true)] {
        let deps = scene.deps(&Scan { dead, ..Scan::default() }).await;
        assert_eq!(surplus::sweep(&deps).await, Ok(is_deleted));
        assert_eq!(scene.holds_all(bookie, 5), !is_deleted);
        assert_eq!(note_destination(&deps, ledger, bookie).await, Ok(is_deleted));
    }
}
