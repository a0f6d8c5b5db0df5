//! Checks of a store after a crash: every acknowledged entry is recovered, and every recovered entry was
//! sent, byte for byte. Fences, seals (recorded ledger ends) and deletions must survive, and "not found" must
//! be true.

use crate::call_sites::on;
use crate::workload::{Asked, What, clock, entry};
use geminga_bookie::single_threaded::Steps;
use geminga_bookie::{Config, Health, OpenError};
use geminga_bookie_client::rpc::{Add, AddError, ControlError, Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::disk::sim::SimDisk;
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The expected state of the store after a crash at one point of a recorded workload.
#[derive(Clone, Default, Debug)]
pub(crate) struct Expected {
    /// Maps (ledger, entry) to whether the add was acknowledged.
    adds: BTreeMap<(u64, u64), bool>,
    fences: BTreeMap<u64, u64>,
    seals: BTreeMap<u64, (Option<u64>, bool)>,
    deletes: BTreeMap<u64, bool>,
    /// The highest requested and the highest acknowledged watermark: the ledger id up to which adds are
    /// rejected.
    watermark: (u64, u64),
    /// The store lost data and restarted under a new incarnation. If it lost the manifest, which records
    /// deletions, deleted ledgers may reappear, with blocks whose disk space was already freed.
    promoted: bool,
}

impl Expected {
    /// Deletes ledgers 1 to 4 except `spared`, without checking the results.
    pub(crate) fn delete_all_but(&mut self, steps: &mut Steps, spared: u64) {
        for ledger in (1..=4).filter(|ledger| *ledger != spared) {
            steps.delete(LedgerId(ledger), Box::new(drop));
            self.deletes.entry(ledger).or_default();
        }
    }

    pub(crate) fn at(story: &[Asked], position: usize) -> Self {
        let mut out = Self::default();
        for asked in story.iter().filter(|a| a.issued <= position) {
            let acked = asked.acked.is_some_and(|at| at <= position);
            match asked.what {
                What::Add(ledger, id) => *out.adds.entry((ledger, id)).or_default() |= acked,
                What::Fence(ledger, term) if acked => {
                    let known = out.fences.entry(ledger).or_default();
                    *known = term.max(*known);
                }
                What::Fence(..) => {}
                What::Seal(ledger, last) => match out.seals.get_mut(&ledger) {
                    Some(seal) if seal.0 == last => seal.1 |= acked,
                    // The store rejects a second seal with a different last entry, unless it lost the first.
                    Some(_) => {}
                    None => drop(out.seals.insert(ledger, (last, acked))),
                },
                What::Watermark(to) => {
                    out.watermark.0 = out.watermark.0.max(to);
                    if acked {
                        out.watermark.1 = out.watermark.1.max(to);
                    }
                }
                What::Readmit(ledger) => {
                    // Writers stay locked out, and only the copies that follow must be kept.
                    out.fences.insert(ledger, 1 << 40);
                    out.adds.range_mut((ledger, 0)..(ledger + 1, 0)).for_each(|(_, acked)| *acked = false);
                    out.deletes.remove(&ledger);
                    out.deletes.extend((!acked).then_some((ledger, false)));
                }
                What::Delete(ledger) => *out.deletes.entry(ledger).or_default() |= acked,
            }
        }
        out
    }

    /// Expectations for a store that restarted under a new incarnation after data loss: any entry may be
    /// missing, but each present one must have been sent by the workload.
    pub(crate) fn issued(story: &[Asked]) -> Self {
        let unanswered: Vec<Asked> =
            story.iter().map(|asked| Asked { acked: None, ..asked.clone() }).collect();
        Self { promoted: true, ..Self::at(&unanswered, usize::MAX) }
    }

    /// Returns, for each entry that the workload sent, whether the store has it.
    pub(crate) fn found(&self, steps: &Steps) -> Vec<((u64, u64), bool)> {
        let found = |(ledger, id)| matches!(read(steps, ledger, id), ReadAnswer::Found(_));
        self.adds.keys().map(|id| (*id, found(*id))).collect()
    }

    /// Returns the acknowledged entries that are missing, except those of deleted ledgers and those past a
    /// closed ledger's end.
    pub(crate) fn lost(&self, steps: &Steps) -> Vec<(u64, u64)> {
        let acked = self.adds.iter().filter(|(_, acked)| **acked).map(|(id, _)| *id);
        let kept = acked.filter(|(ledger, id)| !self.may_be_gone(*ledger, *id));
        kept.filter(|(ledger, id)| !matches!(read(steps, *ledger, *id), ReadAnswer::Found(_))).collect()
    }

    /// Whether a deleted ledger may reappear with unreadable blocks.
    fn may_have_holes(&self, ledger: u64) -> bool {
        self.promoted && self.deletes.contains_key(&ledger)
    }

    /// Whether the entry may be missing because its ledger was deleted, or was sealed (closed) before it.
    fn may_be_gone(&self, ledger: u64, id: u64) -> bool {
        let sealed = self.seals.get(&ledger).is_some_and(|(last, _)| last.is_none_or(|last| id > last));
        sealed || self.deletes.contains_key(&ledger)
    }
}

/// The kind of fault injected. A read may answer `Unknown` (the store cannot tell whether it had the entry)
/// after corruption, but not after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Excuse {
    Crash,
    Damage,
}

pub(crate) fn open(disk: &SimDisk, config: &Config) -> Result<Steps, OpenError> {
    Steps::open(config.clone(), on(disk), clock())
}

fn read(steps: &Steps, ledger: u64, id: u64) -> ReadAnswer {
    let first = EntryId(id);
    let bytes_max = 1;
    steps.read(Read {
        ledger: LedgerId(ledger),
        first,
        last: first,
        bytes_max,
        class: ReadClass::Tail,
        skipped: Skipped::NONE,
    })
}

/// Checks that each entry found has the bytes that were sent. After data loss, a store guarantees no more.
pub(crate) fn contents(steps: &mut Steps, story: &[Asked]) -> Vec<String> {
    let mut bad = Vec::new();
    for asked in story {
        let What::Add(ledger, id) = asked.what else { continue };
        if let ReadAnswer::Found(found) = read(steps, ledger, id)
            && found[..] != [entry(ledger, id)]
        {
            bad.push(format!("entry {ledger}:{id} has other bytes"));
        }
    }
    bad
}

/// Compares a reopened store with its `expected` state, and returns a description of each violation.
pub(crate) fn check(steps: &mut Steps, expected: &Expected, excuse: Excuse) -> Vec<String> {
    let mut bad = Vec::new();
    if steps.health() != Health::Serving && excuse == Excuse::Crash {
        bad.push(format!("a crash alone made it {:?}", steps.health()));
    }
    for ((ledger, id), acked) in &expected.adds {
        let answer = read(steps, *ledger, *id);
        let good = match &answer {
            ReadAnswer::Found(found) => found[..] == [entry(*ledger, *id)],
            ReadAnswer::NotFound(_) => !acked || expected.may_be_gone(*ledger, *id),
            ReadAnswer::Unknown(_) => excuse == Excuse::Damage || expected.may_have_holes(*ledger),
            // The store itself never returns `Lost`. Only the in-process transport does.
            ReadAnswer::Lost { .. } => false,
        };
        if !good {
            bad.push(format!("entry {ledger}:{id} acked={acked}: {answer:?}"));
        }
    }
    for ledger in 1..=6 {
        let next =
            expected.adds.keys().filter(|(l, _)| *l == ledger).map(|(_, id)| id + 1).max().unwrap_or(0);
        for id in next..next + 3 {
            if let ReadAnswer::Found(_) = read(steps, ledger, id) {
                bad.push(format!("entry {ledger}:{id} was never issued"));
            }
        }
    }
    present(steps, expected, excuse, &mut bad);
    states(steps, expected, excuse, &mut bad);
    bad
}

fn present(steps: &Steps, expected: &Expected, excuse: Excuse, bad: &mut Vec<String>) {
    for ledger in 1..=6 {
        let Ok(tail) = steps.tail(LedgerId(ledger), EntryId(0)) else { continue };
        let within = |runs: &[geminga_bookie_client::rpc::IdRange], id: u64| {
            runs.iter().any(|run| run.first.0 <= id && id <= run.last.0)
        };
        for ((_, id), acked) in expected.adds.iter().filter(|((l, _), _)| *l == ledger) {
            let held = within(&tail.present, *id) || within(&tail.doubtful, *id);
            if *acked && !held && !expected.may_be_gone(ledger, *id) {
                bad.push(format!("tail of ledger {ledger} lacks {id}"));
            }
        }
        for found in &tail.entries {
            if !expected.adds.contains_key(&(ledger, found.id.0)) || *found != entry(ledger, found.id.0) {
                bad.push(format!("tail of ledger {ledger} has a wrong {}", found.id));
            }
        }
        if !tail.doubtful.is_empty() && excuse == Excuse::Crash && !expected.may_have_holes(ledger) {
            bad.push(format!("a crash alone left doubt in ledger {ledger}: {:?}", tail.doubtful));
        }
    }
}

fn states(steps: &mut Steps, expected: &Expected, excuse: Excuse, bad: &mut Vec<String>) {
    let excused = excuse == Excuse::Damage && steps.health() != Health::Serving;
    for (ledger, term) in &expected.fences {
        let answer = stale_add(steps, *ledger, term - 1);
        let refused = match answer {
            Some(Err(AddError::StaleTerm(now))) => now.0 >= *term,
            Some(Err(AddError::Tombstoned)) => {
                expected.deletes.contains_key(ledger) || *ledger <= expected.watermark.0
            }
            Some(Err(AddError::Failed)) => excused,
            _ => false,
        };
        if !refused {
            bad.push(format!("ledger {ledger} was fenced at {term}: {answer:?}"));
        }
    }
    for (ledger, (last, acked)) in expected.seals.iter().filter(|(_, (_, acked))| *acked) {
        let stat = steps.stat(LedgerId(*ledger));
        let sealed = stat.as_ref().is_ok_and(|stat| stat.sealed == Some(last.map(EntryId)));
        let deleted = stat == Err(ControlError::Tombstoned) && expected.deletes.contains_key(ledger);
        // The store may forget an empty ledger whose id is at or below the watermark, the id up to which it
        // rejects all adds.
        let forgotten =
            *ledger <= expected.watermark.0 && stat.as_ref().is_ok_and(|stat| stat.present.is_empty());
        if *acked && !sealed && !deleted && !forgotten && !excused {
            bad.push(format!("ledger {ledger} was sealed at {last:?}: {stat:?}"));
        }
    }
    for (ledger, _) in expected.deletes.iter().filter(|(_, acked)| **acked) {
        let stat = steps.stat(LedgerId(*ledger));
        let forgotten =
            *ledger <= expected.watermark.0 && stat.as_ref().is_ok_and(|stat| stat.present.is_empty());
        if stat != Err(ControlError::Tombstoned) && !forgotten && !excused {
            bad.push(format!("ledger {ledger} was deleted: {stat:?}"));
        }
        dead(steps, *ledger, excused, bad);
    }
    for ledger in 1..=expected.watermark.1 {
        dead(steps, ledger, excused, bad);
    }
}

/// Checks that the store rejects adds to a ledger even with a very high term, as it must after a deletion.
fn dead(steps: &mut Steps, ledger: u64, excused: bool, bad: &mut Vec<String>) {
    let answer = stale_add(steps, ledger, 1 << 40);
    let refused = matches!(answer, Some(Err(AddError::Tombstoned)))
        || (excused && answer == Some(Err(AddError::Failed)));
    if !refused {
        bad.push(format!("ledger {ledger} is over: {answer:?}"));
    }
}

/// Sends an empty add with the given term, and returns the result if there is one immediately.
fn stale_add(steps: &mut Steps, ledger: u64, term: u64) -> Option<Result<(), AddError>> {
    let told = Arc::new(Mutex::new(None));
    let tell = told.clone();
    let term = Term(term);
    let entries = Vec::new();
    let add = Add { ledger: LedgerId(ledger), term, lac: None, lafr: None, attributes: None, entries };
    steps.add(add, Box::new(move |result| *tell.lock().unwrap() = Some(result)));
    told.lock().unwrap().take()
}
