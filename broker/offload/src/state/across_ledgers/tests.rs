//! Scripted and property tests of the rules for ledgers that share a compound object.

use super::*;
use crate::state::{Attempt, ObjectMissing, ObjectPresent, Part};
use crate::writer::ObjectLayout;
use geminga_common::ids::OwnerEpoch;
use proptest::prelude::*;

type Chain = BTreeMap<LedgerId, OffloadState>;

const SHAPE: ObjectLayout = ObjectLayout { size: 10, footer_offset: 5, footer_crc: 1 };

fn attempt(id: u64, first: Option<u64>) -> Attempt {
    let compound_first = first.map(LedgerId);
    Attempt {
        id: AttemptId(id),
        begun_ms: 5,
        settled_ms: 100,
        owner_epoch: OwnerEpoch(1),
        compound_first,
        store: Default::default(),
    }
}

fn commit(id: u64, first: u64, nth: u64) -> Change {
    let part = Part { first: LedgerId(first), offset: nth * 10, whole: 100 };
    Change::Commit(AttemptId(id), SHAPE, Some(part), 1_000)
}

fn fresh(ledgers: u64) -> Chain {
    (1..=ledgers).map(|id| (LedgerId(id), OffloadState::Bookies)).collect()
}

fn of(chain: &Chain) -> impl Iterator<Item = (LedgerId, &OffloadState)> + Clone {
    chain.iter().map(|(ledger, state)| (*ledger, state))
}

/// Applies the changes and returns the upload attempts whose objects are now to be deleted.
fn change(chain: &mut Chain, changes: &[(u64, Change)]) -> Result<Vec<AttemptId>, Refused> {
    let changes: Vec<_> = changes.iter().map(|(id, change)| (LedgerId(*id), change.clone())).collect();
    let plan = plan(of(chain), &changes)?;
    chain.extend(plan.next);
    Ok(unreferenced(plan.garbage, chain.values()).into_iter().map(|(_, garbage)| garbage.attempt).collect())
}

fn prepared(ledgers: u64) -> Chain {
    let mut chain = fresh(ledgers);
    let changes: Vec<_> = (1..=ledgers).map(|id| (id, Change::Prepare(attempt(1, Some(1))))).collect();
    assert_eq!(change(&mut chain, &changes), Ok(vec![]));
    chain
}

fn committed(ledgers: u64) -> Chain {
    let mut chain = prepared(ledgers);
    let changes: Vec<_> = (1..=ledgers).map(|id| (id, commit(1, 1, id - 1))).collect();
    assert_eq!(change(&mut chain, &changes), Ok(vec![]));
    chain
}

fn leaves(chain: &mut Chain, ledger: u64, now_ms: u64) -> Vec<LedgerGarbage> {
    let state = chain.remove(&LedgerId(ledger)).unwrap();
    let (garbage, _) = state.remove(now_ms, 50);
    let thrown = garbage.map(|garbage| (state.key_ledger(LedgerId(ledger)), garbage));
    unreferenced(thrown.into_iter().collect(), chain.values())
}

#[test]
fn a_shared_attempt_is_committed_or_abandoned_for_all_its_ledgers() {
    for alone in [commit(1, 1, 0), Change::Abandon(AttemptId(1)), Change::Prepare(attempt(2, None))] {
        let mut chain = prepared(3);
        assert_eq!(change(&mut chain, &[(1, alone)]), Err(Refused::OtherLedgers));
        assert_eq!(chain, prepared(3));
    }
    let mut chain = prepared(3);
    let mixed = [(1, commit(1, 1, 0)), (2, commit(1, 1, 1)), (3, commit(2, 1, 2))];
    assert_eq!(change(&mut chain, &mixed), Err(Refused::OtherAttempt));
    let as_if_alone = Change::Commit(AttemptId(1), SHAPE, None, 0);
    assert_eq!(chain[&LedgerId(1)].apply(&as_if_alone), Err(Refused::OtherAttempt));
    let all: Vec<_> = (1..=3).map(|id| (id, Change::Abandon(AttemptId(1)))).collect();
    assert_eq!(change(&mut chain, &all), Ok(vec![AttemptId(1)]), "one record, however many named it");
    assert_eq!(chain, fresh(3));
}

#[test]
fn a_ledger_trimmed_during_the_upload_fails_the_whole_commit() {
    let mut chain = prepared(3);
    assert_eq!(leaves(&mut chain, 1, 0), []);
    let all: Vec<_> = (1..=3).map(|id| (id, commit(1, 1, id - 1))).collect();
    assert_eq!(change(&mut chain, &all), Err(Refused::OtherAttempt));
    let rest = [(2, Change::Abandon(AttemptId(1))), (3, Change::Abandon(AttemptId(1)))];
    assert_eq!(change(&mut chain, &rest), Ok(vec![AttemptId(1)]));
}

#[test]
fn a_compound_object_becomes_garbage_with_its_last_ledger() {
    let mut chain = committed(3);
    assert_eq!(leaves(&mut chain, 2, 1_000), []);
    assert_eq!(leaves(&mut chain, 1, 2_000), []);
    let thrown = leaves(&mut chain, 3, 3_000);
    let garbage =
        Garbage { attempt: AttemptId(1), begun_ms: 5, not_before_ms: 3_050, store: Default::default() };
    assert_eq!(thrown, [(LedgerId(1), garbage)]);
}

#[test]
fn checking_one_ledger_does_not_release_another() {
    let chain = committed(2);
    let seen = ObjectPresent::of(chain[&LedgerId(1)].object().unwrap());
    let release = Change::Release { seen, now_ms: 2_000, lag_ms: 0 };
    assert_eq!(chain[&LedgerId(2)].apply(&release), Err(Refused::StillNeeded));
    let mut chain = chain;
    assert_eq!(change(&mut chain, &[(1, release)]), Ok(vec![]));
    assert!(!chain[&LedgerId(1)].on_bookies() && chain[&LedgerId(2)].on_bookies());
}

#[derive(Clone, Debug)]
enum Operation {
    Prepare(u64, u64),
    Commit(u64, u64, u64),
    Abandon(u64, u64, u64),
    Release(u64),
    Return(u64),
    Leave(u64),
}

fn operation() -> impl Strategy<Value = Operation> {
    let id = 0_u64..3;
    let run = 1_u64..6;
    prop_oneof![
        3 => (run.clone(), run.clone()).prop_map(|(from, to)| Operation::Prepare(from, to)),
        3 => (id.clone(), run.clone(), run.clone()).prop_map(|(id, from, to)| Operation::Commit(id, from, to)),
        2 => (id, run.clone(), run.clone()).prop_map(|(id, from, to)| Operation::Abandon(id, from, to)),
        2 => run.clone().prop_map(Operation::Release),
        2 => run.clone().prop_map(Operation::Return),
        2 => run.prop_map(Operation::Leave),
    ]
}

proptest! {
    #[test]
    fn garbage_is_exactly_the_unreferenced_attempts(
        operations in proptest::collection::vec(operation(), 0..60),
    ) {
        let mut chain = fresh(5);
        let mut thrown = BTreeSet::new();
        let mut ever: Vec<(AttemptId, LedgerId)> = Vec::new();
        for operation in operations {
            // Commits and abandons target one of the most recent attempts.
            let recent = |nth: u64| ever.iter().rev().nth(nth as usize).copied();
            let changes: Vec<_> = match operation {
                Operation::Prepare(from, to) => {
                    let id = ever.len() as u64 + 1;
                    ever.push((AttemptId(id), LedgerId(from)));
                    let first = (to > from).then_some(from);
                    (from..=to.max(from)).map(|ledger| (ledger, Change::Prepare(attempt(id, first)))).collect()
                }
                Operation::Commit(nth, from, to) => {
                    let Some((id, first)) = recent(nth) else { continue };
                    (from..=to.max(from)).map(|ledger| (ledger, commit(id.0, first.0, ledger))).collect()
                }
                Operation::Abandon(nth, from, to) => {
                    let Some((id, _)) = recent(nth) else { continue };
                    (from..=to.max(from)).map(|ledger| (ledger, Change::Abandon(id))).collect()
                }
                Operation::Release(ledger) => {
                    let state = chain.get(&LedgerId(ledger));
                    let Some(object) = state.and_then(OffloadState::object) else { continue };
                    let seen = ObjectPresent::of(object);
                    vec![(ledger, Change::Release { seen, now_ms: 9_000, lag_ms: 0 })]
                }
                Operation::Return(ledger) => {
                    let state = chain.get(&LedgerId(ledger));
                    let Some(object) = state.and_then(OffloadState::object) else { continue };
                    vec![(ledger, Change::Return { gone: ObjectMissing::of(object), now_ms: 9_000, grace_ms: 0 })]
                }
                Operation::Leave(ledger) => {
                    if chain.contains_key(&LedgerId(ledger)) {
                        for (_, garbage) in leaves(&mut chain, ledger, 0) {
                            prop_assert!(thrown.insert(garbage.attempt), "thrown away once");
                        }
                    }
                    vec![]
                }
            };
            let before = chain.clone();
            match change(&mut chain, &changes) {
                Ok(garbage) => for attempt in garbage {
                    prop_assert!(thrown.insert(attempt), "thrown away once");
                },
                Err(_) => prop_assert_eq!(&chain, &before),
            }
            // Every upload attempt ever recorded is either referenced or scheduled for deletion, never both.
            let named: BTreeSet<_> = chain.values().filter_map(OffloadState::attempt).collect();
            prop_assert!(named.is_disjoint(&thrown));
            let before: BTreeSet<_> = before.values().filter_map(OffloadState::attempt).collect();
            prop_assert!(before.iter().all(|attempt| named.contains(attempt) || thrown.contains(attempt)));
            for attempt in named {
                let of_it = |state: &&OffloadState| state.attempt() == Some(attempt);
                let mut stages: Vec<_> =
                    chain.values().filter(of_it).map(|state| matches!(state, OffloadState::Prepared(_))).collect();
                stages.dedup();
                prop_assert_eq!(stages.len(), 1, "ledgers of one attempt are in the same stage");
            }
        }
    }
}
