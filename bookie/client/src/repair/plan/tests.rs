//! Tests of repair planning: which jobs are created, and that applying them all leaves nothing to repair.

use super::*;
use crate::record::Fragment;
use geminga_common::ids::{BookieId, Incarnation, LedgerId, Term};
use geminga_common::rng::Rng;

fn bookie(n: u64) -> BookieRef {
    BookieRef { id: BookieId::new(&format!("b{n}")).unwrap(), incarnation: Incarnation(1) }
}

fn ledger(
    last: u64,
    fragments: &[(u64, [Option<u64>; 3])],
    repair: &[(u64, Option<u64>, u32)],
) -> ClosedLedger {
    let fragment = |(first, members): &(u64, [Option<u64>; 3])| Fragment {
        first: EntryId(*first),
        ensemble: members.iter().map(|m| m.map(bookie)).collect(),
    };
    let range = |(first, last, slot): &(u64, Option<u64>, u32)| RepairRange {
        first: EntryId(*first),
        last: last.map(EntryId),
        slot: *slot,
    };
    ClosedLedger {
        id: LedgerId(7),
        last: Some(EntryId(last)),
        length: 1,
        term: Term(1),
        quorum: QuorumSpec::new(3, 3, 2).unwrap(),
        fragments: fragments.iter().map(fragment).collect(),
        repair: repair.iter().map(range).collect(),
        wal: None,
    }
}

fn ids(first: u64, last: u64) -> IdRange {
    IdRange { first: EntryId(first), last: EntryId(last) }
}

#[test]
fn a_vacancy_a_lag_and_a_lost_store_each_make_a_job() {
    let l = ledger(
        99,
        &[
            (0, [Some(1), Some(2), Some(3)]),
            (40, [Some(1), Some(2), None]),
            (60, [Some(1), Some(2), Some(3)]),
        ],
        &[(38, Some(45), 2), (70, Some(71), 0)],
    );
    let found = needs(&l, |b| if *b == bookie(2) { MemberStatus::Gone } else { MemberStatus::Healthy });
    let short: Vec<_> =
        found.jobs.iter().map(|j| (j.copies, j.fragment, j.slot, j.ids, j.keep.is_some())).collect();
    assert_eq!(
        short,
        [
            (1, 0, 1, ids(0, 39), false),
            (1, 0, 2, ids(38, 39), true),
            (1, 1, 1, ids(40, 59), false),
            (1, 1, 2, ids(40, 59), false),
            (1, 2, 0, ids(70, 71), true),
            (1, 2, 1, ids(60, 99), false),
        ]
    );
    assert_eq!(found.waiting, 0);
}

#[test]
fn repair_waits_for_an_unreachable_member() {
    let l = ledger(9, &[(0, [Some(1), Some(2), Some(3)])], &[(3, None, 2)]);
    let found =
        needs(&l, |b| if *b == bookie(3) { MemberStatus::Unreachable } else { MemberStatus::Healthy });
    assert_eq!(found, Needs { jobs: Vec::new(), waiting: 1 });
    assert!(
        needs(&ledger(9, &[(0, [Some(1), Some(2), Some(3)])], &[]), |_| MemberStatus::Unreachable).none()
    );
}

#[test]
fn an_empty_ledger_and_a_fragment_beyond_the_end_need_nothing() {
    let mut empty = ledger(0, &[(0, [None, None, None])], &[(0, None, 1)]);
    empty.last = None;
    assert!(needs(&empty, |_| MemberStatus::Gone).none());
    let beyond = ledger(4, &[(0, [Some(1), Some(2), Some(3)]), (5, [None, Some(2), Some(3)])], &[]);
    assert!(needs(&beyond, |_| MemberStatus::Healthy).none());
}

#[test]
fn missing_entries_follow_the_write_sets() {
    let job = Job { fragment: 0, slot: 1, ids: ids(10, 20), keep: None, copies: 1 };
    let all = QuorumSpec::new(3, 3, 2).unwrap();
    assert_eq!(first_missing(all, &job, &[ids(0, 12), ids(13, 30)]), None);
    assert_eq!(first_missing(all, &job, &[ids(0, 12), ids(14, 30)]), Some(EntryId(13)));
    assert_eq!(first_missing(all, &job, &[]), Some(EntryId(10)));
    // In this striped ledger, the bookie at ensemble position 1 holds the first two of every three entries.
    let striped = QuorumSpec::new(3, 2, 2).unwrap();
    let held: Vec<IdRange> =
        (10..=20).filter(|id| striped.write_set(EntryId(*id)).contains(1)).map(|id| ids(id, id)).collect();
    assert_eq!(first_missing(striped, &job, &held), None);
    assert_eq!(first_missing(striped, &job, &held[1..]), Some(held[0].first));
}

#[test]
fn copies_outside_the_write_set_do_not_count() {
    // Ensemble position 1 should hold entries 3, 4, 6, 7 and 9. The bookie at position 0 has them all,
    // because they were in flight to it when it had another position.
    let job = Job { fragment: 1, slot: 1, ids: ids(3, 9), keep: None, copies: 0 };
    let striped = QuorumSpec::new(3, 2, 2).unwrap();
    let before = (0, vec![ids(3, 9)]);
    assert_eq!(first_without_other_copy(striped, &job, std::slice::from_ref(&before)), Some(EntryId(4)));
    assert_eq!(
        first_without_other_copy(striped, &job, &[before.clone(), (2, vec![ids(4, 5)])]),
        Some(EntryId(7))
    );
    assert_eq!(first_without_other_copy(striped, &job, &[before, (2, vec![ids(4, 5), ids(7, 8)])]), None);
    assert_eq!(first_without_other_copy(striped, &job, &[]), Some(EntryId(3)));
}

#[test]
fn after_all_jobs_nothing_is_left_and_nothing_else_moved() {
    for seed in 0..2_000 {
        let mut rng = Rng::seeded(seed);
        let mut members = || {
            let mut m = [Some(1), Some(2), Some(3)];
            for one in &mut m {
                if rng.below(4) == 0 {
                    *one = None;
                }
            }
            m
        };
        let fragments = [(0, members()), (10, members()), (25, members())];
        let repair: Vec<(u64, Option<u64>, u32)> = (0..rng.below(5))
            .map(|_| {
                let first = rng.below(40);
                let last = (rng.below(3) > 0).then(|| first + rng.below(20));
                (first, last, rng.below(3) as u32)
            })
            .collect();
        let before = ledger(39, &fragments, &repair);
        let gone = rng.below(4);
        let status =
            |b: &BookieRef| if *b == bookie(gone) { MemberStatus::Gone } else { MemberStatus::Healthy };
        let mut now = before.clone();
        for job in needs(&before, status).jobs {
            let spare = bookie(10 + u64::from(job.slot));
            now = apply(&now, &job, job.keep.as_ref().unwrap_or(&spare));
        }
        assert!(needs(&now, status).none(), "seed {seed}: {:?}", needs(&now, status));
        assert!(now.repair.is_empty(), "seed {seed}: {:?}", now.repair);
        for (f, g) in before.fragments.iter().zip(&now.fragments) {
            assert_eq!(f.first, g.first);
            for (old, new) in f.ensemble.iter().zip(&g.ensemble) {
                let stays = old.as_ref().is_some_and(|old| *old != bookie(gone));
                assert!(!stays || old == new, "seed {seed}: a sound member moved");
            }
        }
        assert_eq!((before.last, before.length, before.term), (now.last, now.length, now.term));
    }
}
