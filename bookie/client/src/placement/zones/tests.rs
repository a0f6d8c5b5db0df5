//! Tests of zone-aware placement: zone spread, avoided bookies and the degraded flag.

use super::*;
use crate::quorum::QuorumSpec;
use crate::registry::BookieEntry;
use crate::registry::record::{BookieRecord, LiveRecord};
use crate::registry::settings::{Affinity, FreeSpace, Rack};
use geminga_common::ids::Incarnation;
use geminga_common::rng::Rng;
use proptest::prelude::*;

const TOPIC: &str = "persistent://t/n/a/b";

fn scope(owner: &str) -> Scope<'_> {
    Scope { owner, quorum: QuorumSpec::new(3, 3, 2).unwrap() }
}

fn id(name: &str) -> BookieId {
    BookieId::new(name).unwrap()
}

/// Returns a registry snapshot with a bookie for each name. The name's first letter is the bookie's zone.
fn view(names: &[&str]) -> View {
    let bookies = names.iter().map(|name| {
        let record = BookieRecord {
            incarnation: Incarnation(1),
            boot: 1,
            address: "h:1".into(),
            labels: Labels { zone: name[..1].into(), rack: String::new() },
            state: NodeState::ReadWrite,
            capacity_bytes: 1,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        let live = LiveRecord { incarnation: Incarnation(1), address: "h:1".into(), process: 1 };
        (id(name), BookieEntry { record: Some(record), live: Some(live) })
    });
    View { bookies: bookies.collect(), ..View::default() }
}

fn refs(names: &[&str]) -> Vec<BookieRef> {
    names.iter().map(|name| BookieRef { id: id(name), incarnation: Incarnation(1) }).collect()
}

fn placement(view: View, seed: u64) -> ZonePlacement {
    ZonePlacement::new(Registry::fixed(view), None, 3, Rng::seeded(seed))
}

fn zones(chosen: &[BookieRef]) -> String {
    let mut zones: Vec<char> = chosen.iter().filter_map(|b| b.id.as_str().chars().next()).collect();
    zones.sort_unstable();
    zones.into_iter().collect()
}

fn degraded(placement: &ZonePlacement) -> Option<Degraded> {
    placement.degraded()
}

#[test]
fn three_zones_get_one_each_and_a_replacement_goes_where_the_lost_one_stood() {
    for seed in 0..50 {
        let placement = placement(view(&["a1", "a2", "b1", "b2", "c1", "c2"]), seed);
        assert_eq!(zones(&placement.choose(3, &[])), "abc");
        assert_eq!(degraded(&placement), None);
        let found = placement.replace(1, &refs(&["b1", "c1"]), &refs(&["a1", "b1", "c1"]));
        assert_eq!(found, refs(&["a2"]));
        assert_eq!(degraded(&placement), None);
    }
}

#[test]
fn a_zone_that_is_down_is_flagged_until_it_is_back() {
    let mut down = view(&["a1", "a2", "b1", "b2", "c1"]);
    down.bookies.get_mut(&id("c1")).unwrap().live = None;
    let placement = placement(down, 1);
    assert_eq!(placement.choose(3, &[]).len(), 3, "publishing goes on");
    assert_eq!(degraded(&placement), Some(Degraded { bookies: (3, 3), zones: (3, 2) }));
    let back = ZonePlacement { registry: Registry::fixed(view(&["a1", "b1", "c1"])), ..placement };
    back.choose(3, &[]);
    assert_eq!(degraded(&back), None);
}

#[test]
fn a_reused_address_belongs_to_the_running_bookie() {
    for (stopped, zone) in [("a1", "b"), ("b1", "a")] {
        let mut view = view(&["a1", "b1"]);
        view.bookies.get_mut(&id(stopped)).unwrap().live = None;
        assert_eq!(view.zone_at("h:1").as_deref(), Some(zone));
    }
}

#[test]
fn too_few_bookies_are_flagged() {
    let placement = placement(view(&["a1", "a2"]), 1);
    assert_eq!(placement.choose(3, &[]).len(), 2);
    assert_eq!(degraded(&placement), Some(Degraded { bookies: (3, 2), zones: (1, 1) }));
}

#[test]
fn only_live_writable_bookies_of_the_recorded_incarnation_are_chosen() {
    use NodeState::*;
    for state in [Provisioning, ReadOnly, Draining, Gone, DataLoss, Lost] {
        let mut view = view(&["a1", "b1"]);
        view.bookies.get_mut(&id("a1")).unwrap().record.as_mut().unwrap().state = state;
        assert_eq!(placement(view, 1).choose(2, &[]), refs(&["b1"]), "{state:?}");
    }
    let mut view = view(&["a1", "b1"]);
    view.bookies.get_mut(&id("a1")).unwrap().live.as_mut().unwrap().incarnation = Incarnation(9);
    assert_eq!(placement(view, 1).choose(2, &[]), refs(&["b1"]));
}

/// Returns a slow bookie detector that currently reports the bookie `slow` as slow.
fn slow_among(slow: &str, others: &[&str]) -> Arc<Health> {
    let health = Arc::new(Health::default());
    let mut now = tokio::time::Instant::now() - std::time::Duration::from_secs(10);
    for _ in 0..100 {
        now += std::time::Duration::from_millis(100);
        health.answered(&id(slow), std::time::Duration::from_millis(100), now);
        others.iter().for_each(|name| health.answered(&id(name), std::time::Duration::from_millis(1), now));
    }
    health
}

#[tokio::test]
async fn slow_member_is_replaced_only_by_a_better_bookie() {
    let health = slow_among("a1", &["a2", "b1", "c1"]);
    let instead = |names: &[&str], member: &str, room: DiskSpace| {
        let mut view = view(names);
        view.bookies.values_mut().filter_map(|k| k.record.as_mut()).for_each(|r| r.room = room);
        let placement = ZonePlacement::new(Registry::fixed(view), Some(health.clone()), 3, Rng::seeded(1));
        let members = refs(&["a1", "b1", "c1"]);
        let member = refs(&[member]).remove(0);
        let keep: Vec<BookieRef> = members.iter().filter(|m| **m != member).cloned().collect();
        placement.replacement_for_slow(scope(TOPIC), &member, &keep, &members)
    };
    assert_eq!(instead(&["a1", "a2", "b1", "c1"], "a1", DiskSpace::default()), Some(refs(&["a2"]).remove(0)));
    assert_eq!(instead(&["a1", "a2", "b1", "c1"], "b1", DiskSpace::default()), None, "b1 is not slow");
    assert_eq!(instead(&["a1", "b1", "c1"], "a1", DiskSpace::default()), None, "better slow than missing");
    assert_eq!(
        instead(&["a1", "b1", "b2", "c1"], "a1", DiskSpace::default()),
        None,
        "better slow than in two zones"
    );
    assert_eq!(
        instead(&["a1", "a2", "b1", "c1"], "a1", DiskSpace::NoNewLedgers),
        None,
        "better slow than full"
    );
}

#[tokio::test]
async fn slow_member_is_not_replaced_by_a_new_incarnation_of_another_member() {
    let health = slow_among("a1", &["a2", "a3"]);
    let members = refs(&["a1", "a2", "a3"]);
    let mut view = view(&["a1", "a2", "a3"]);
    let reborn = view.bookies.get_mut(&id("a2")).unwrap();
    reborn.record.as_mut().unwrap().incarnation = Incarnation(2);
    reborn.live.as_mut().unwrap().incarnation = Incarnation(2);
    let placement = ZonePlacement::new(Registry::fixed(view), Some(health), 3, Rng::seeded(1));
    assert_eq!(placement.replacement_for_slow(scope(TOPIC), &members[0], &members[1..], &members), None);
    assert_eq!(placement.replace(1, &members[1..], &members).len(), 1, "a dead member is replaced by it");
}

#[tokio::test]
async fn a_slow_bookie_is_taken_only_when_there_is_no_other() {
    let health = slow_among("a1", &["a2", "b1"]);
    let of = |names: &[&str], seed| {
        let registry = Registry::fixed(view(names));
        ZonePlacement::new(registry, Some(health.clone()), 2, Rng::seeded(seed)).choose(2, &[])
    };
    for seed in 0..50 {
        assert!(!of(&["a1", "a2", "b1"], seed).contains(&refs(&["a1"])[0]));
        assert!(of(&["a1", "b1"], seed).contains(&refs(&["a1"])[0]), "better slow than one zone");
    }
}

#[test]
fn nearly_full_bookie_is_avoided_and_a_full_one_comes_last() {
    let of = |room: DiskSpace, names: &[&str], seed| {
        let mut view = view(names);
        view.bookies.get_mut(&id("a1")).unwrap().record.as_mut().unwrap().room = room;
        placement(view, seed).choose(2, &[])
    };
    let a1 = &refs(&["a1"])[0];
    for seed in 0..50 {
        for room in [DiskSpace::NoNewLedgers, DiskSpace::RecoveryOnly, DiskSpace::Nothing] {
            assert!(!of(room, &["a1", "a2", "b1"], seed).contains(a1), "{room:?}");
        }
        assert!(
            of(DiskSpace::NoNewLedgers, &["a1", "b1", "b2"], seed).contains(a1),
            "better nearly full than one zone"
        );
        assert!(
            !of(DiskSpace::RecoveryOnly, &["a1", "b1", "b2"], seed).contains(a1),
            "better one zone than no room"
        );
        assert!(
            of(DiskSpace::Nothing, &["a1", "b1"], seed).contains(a1),
            "cursor logs are written even there"
        );
    }
}

#[test]
fn racks_differ_within_a_zone_and_larger_volumes_are_preferred() {
    let mut view = view(&["a1", "a2", "a3", "a4"]);
    for (name, rack) in [("a1", "r1"), ("a2", "r1"), ("a3", "r2"), ("a4", "r2")] {
        view.bookies.get_mut(&id(name)).unwrap().record.as_mut().unwrap().labels.rack = rack.into();
    }
    view.bookies.get_mut(&id("a1")).unwrap().record.as_mut().unwrap().capacity_bytes = 100;
    let mut often = 0;
    for seed in 0..100 {
        let chosen = placement(view.clone(), seed).choose(2, &[]);
        let first_rack = chosen.iter().filter(|b| ["a1", "a2"].contains(&b.id.as_str())).count();
        assert_eq!(first_rack, 1, "{chosen:?}");
        often += usize::from(chosen.contains(&refs(&["a1"])[0]));
    }
    assert!(often > 55, "the larger one is drawn more often: {often}");
}

proptest! {
    /// For any set of bookies, the chosen ones are distinct and the first of them cover as many zones as
    /// possible.
    #[test]
    fn chosen_bookies_are_distinct_and_spread_over_zones(
        counts in prop::collection::vec(0_usize..4, 1..6),
        wanted in 1_usize..8,
        seed: u64,
    ) {
        let names: Vec<String> = counts.iter().enumerate()
            .flat_map(|(zone, count)| (0..*count).map(move |n| format!("{}{n}", char::from(b'a' + zone as u8))))
            .collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let chosen = placement(view(&names), seed).choose(wanted, &[]);
        let zones_all = counts.iter().filter(|count| **count > 0).count();
        let total = names.len();
        prop_assert_eq!(chosen.len(), wanted.min(total));
        let distinct: BTreeSet<&BookieRef> = chosen.iter().collect();
        prop_assert_eq!(distinct.len(), chosen.len());
        let first = &chosen[..chosen.len().min(zones_all)];
        let stand: BTreeSet<&str> = first.iter().map(|b| &b.id.as_str()[..1]).collect();
        prop_assert_eq!(stand.len(), first.len(), "the first ones stand apart");
    }
}

#[test]
fn only_gone_and_lost_bookies_count_as_removed() {
    for (state, given_up) in [
        (NodeState::ReadWrite, false),
        (NodeState::ReadOnly, false),
        (NodeState::Draining, false),
        (NodeState::DataLoss, false),
        (NodeState::Gone, true),
        (NodeState::Lost, true),
    ] {
        let mut view = view(&["a1"]);
        let known = view.bookies.get_mut(&id("a1")).unwrap();
        known.record.as_mut().unwrap().state = state;
        known.live = None;
        assert_eq!(placement(view, 1).is_removed(&refs(&["a1"])[0]), given_up, "{state:?}");
    }
    assert!(!placement(view(&[]), 1).is_removed(&refs(&["a1"])[0]), "an unregistered bookie may return");
}

fn set_rack(view: &mut View, name: &str, group: &str, rack: &str) {
    view.settings.racks.insert(id(name), Rack { group: group.into(), rack: rack.into(), hostname: None });
}

#[test]
fn affinity_takes_primary_then_secondary_groups_and_only_cursor_logs_go_outside() {
    let mut view = view(&["a1", "a2", "b1", "c1"]);
    for (name, group) in [("a1", "gold"), ("a2", "gold"), ("b1", "silver")] {
        set_rack(&mut view, name, group, "");
    }
    let affinity = Affinity { primary: vec!["gold".into()], secondary: vec!["silver".into()] };
    view.settings.affinities.insert("t/n".into(), affinity);
    for seed in 0..20 {
        let placement = placement(view.clone(), seed);
        let chosen = |owner, count| zones(&placement.place(scope(owner), count, &[], &[]));
        assert_eq!((chosen(TOPIC, 2), degraded(&placement)), ("aa".into(), None));
        assert_eq!(chosen(TOPIC, 4), "aab");
        assert_eq!(chosen("t/n/0x00000000_0xffffffff", 2), "aa");
        assert_eq!(chosen("t/n/0x00000000_0xffffffff", 4), "aabc");
        assert_eq!(chosen("persistent://t/other/a", 3), "abc");
    }
}

#[test]
fn a_rack_setting_overrides_the_bookies_own_labels() {
    for rack in ["r2", "/b/r1"] {
        let mut view = view(&["a1", "a2", "a3", "a4"]);
        set_rack(&mut view, "a4", "default", rack);
        for seed in 0..20 {
            assert!(placement(view.clone(), seed).choose(2, &[]).contains(&refs(&["a4"])[0]), "{rack}");
        }
    }
}

/// The percentage of single choices that go to the first of three bookies.
fn share(free: [u64; 3], latency_ms: [u64; 3]) -> usize {
    let names = ["a1", "a2", "a3"];
    let mut view = view(&names);
    let health = Arc::new(Health::default());
    for ((name, bytes), millis) in names.into_iter().zip(free).zip(latency_ms) {
        view.bookies.get_mut(&id(name)).unwrap().record.as_mut().unwrap().capacity_bytes = 0;
        view.settings.free_space.insert(id(name), FreeSpace { bytes, total: 0 });
        health.answered(&id(name), Duration::from_millis(millis), tokio::time::Instant::now());
    }
    let placement = ZonePlacement::new(Registry::fixed(view), Some(health), 1, Rng::seeded(1));
    (0..5000).filter(|_| placement.choose(1, &[])[0].id == id("a1")).count() / 50
}

#[test]
fn bookies_are_drawn_by_free_space_and_load_within_limits() {
    for (free, latency_ms, expected) in [
        ([1001, 1000, 1000], [1, 2, 1], 33),
        ([200, 100, 100], [1, 1, 1], 50),
        ([1 << 40, 100, 100], [1, 1, 1], 66),
        ([100, 100, 100], [8, 4, 4], 20),
        ([100, 100, 100], [900, 4, 4], 11),
    ] {
        let share = share(free, latency_ms);
        assert!(share.abs_diff(expected) <= 2, "{free:?} {latency_ms:?}: {share}");
    }
}

#[test]
fn unreachable_bookies_are_left_out_while_the_others_suffice() {
    let health = Arc::new(Health::default());
    let registry = Registry::fixed(view(&["a1", "b1", "c1"]));
    let placement = ZonePlacement::new(registry, Some(health.clone()), 3, Rng::seeded(1));
    let place = || BTreeSet::from_iter(placement.place(scope(TOPIC), 3, &[], &[]));
    health.set_unreachable([id("a1")].into());
    assert_eq!(place(), BTreeSet::from_iter(refs(&["b1", "c1"])));
    health.set_unreachable([id("a1"), id("b1")].into());
    assert_eq!(place().len(), 3);
}
