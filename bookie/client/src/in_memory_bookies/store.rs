//! A pure model of one bookie, in which every accepted write is immediately durable. The tests in
//! `exploration` use it directly, and [`super::MemoryBookies`] wraps it as a [`crate::rpc::BookieRpc`].

use crate::entry::Entry;
use crate::injected_bugs::{InjectedBug, active};
use crate::record::LedgerAttributes;
use crate::rpc::{
    AbsenceProof, Add, AddError, BookieRef, ControlError, IdRange, LastEntry, LedgerEnd, LedgerStat,
    Presence, Read, ReadAnswer, Tail, UnknownReason,
};
use geminga_common::ids::{EntryId, Incarnation, LedgerId, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum bytes of entries included in a fence response.
const TAIL_BYTES: usize = 1 << 20;

/// A bookie's state for one ledger.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Ledger {
    term: Term,
    sealed: Option<Option<EntryId>>,
    lac: Option<EntryId>,
    lafr: Option<EntryId>,
    attributes: Option<Arc<LedgerAttributes>>,
    entries: BTreeMap<EntryId, Entry>,
}

/// The data of one in-memory bookie.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Store {
    me: BookieRef,
    ledgers: BTreeMap<LedgerId, Ledger>,
    tombstones: BTreeSet<LedgerId>,
    damaged: BTreeSet<(LedgerId, EntryId)>,
    entry_bytes_max: usize,
}

fn runs(ids: impl Iterator<Item = EntryId>) -> Vec<IdRange> {
    let mut runs: Vec<IdRange> = Vec::new();
    for id in ids {
        match runs.last_mut() {
            Some(run) if run.last.next() == id => run.last = id,
            _ => runs.push(IdRange { first: id, last: id }),
        }
    }
    runs
}

impl Store {
    /// Creates an in-memory bookie that holds no ledgers.
    #[must_use]
    pub fn new(me: BookieRef) -> Self {
        Self {
            me,
            ledgers: BTreeMap::new(),
            tombstones: BTreeSet::new(),
            damaged: BTreeSet::new(),
            entry_bytes_max: 64 << 20,
        }
    }

    /// Returns this bookie's id and incarnation.
    #[must_use]
    pub fn me(&self) -> &BookieRef {
        &self.me
    }

    /// Erases all data. With `new_incarnation` the store gets a new incarnation, as a real bookie must.
    /// Without it, the store hides the loss.
    pub fn wipe(&mut self, new_incarnation: bool) {
        let incarnation = Incarnation(self.me.incarnation.0 + u64::from(new_incarnation));
        *self = Self::new(BookieRef { incarnation, ..self.me.clone() });
    }

    /// Marks an entry as corrupt.
    pub fn damage(&mut self, ledger: LedgerId, entry: EntryId) {
        self.damaged.insert((ledger, entry));
    }

    /// Sets the maximum entry size in bytes.
    pub fn limit_entries(&mut self, entry_bytes_max: usize) {
        self.entry_bytes_max = entry_bytes_max;
    }

    /// Returns an entry as stored, for the checks in tests.
    #[must_use]
    pub fn entry(&self, ledger: LedgerId, id: EntryId) -> Option<&Entry> {
        self.ledgers.get(&ledger)?.entries.get(&id)
    }

    /// Returns the highest term of a ledger, for the checks in tests.
    #[must_use]
    pub fn term(&self, ledger: LedgerId) -> Term {
        self.ledgers.get(&ledger).map_or(Term(0), |l| l.term)
    }

    fn is_me(&self, to: &BookieRef) -> bool {
        to.id == self.me.id && (to.incarnation == self.me.incarnation || active(InjectedBug::TrustAmnesiac))
    }

    /// Stores entries.
    ///
    /// # Errors
    /// The incarnation or term is wrong, the ledger is deleted or sealed, or an entry is corrupt, too large
    /// or in conflict. Nothing was stored.
    pub fn add(&mut self, to: &BookieRef, add: Add) -> Result<(), AddError> {
        if !self.is_me(to) {
            return Err(AddError::WrongIncarnation);
        }
        if self.tombstones.contains(&add.ledger) {
            return Err(AddError::Tombstoned);
        }
        if let Some(l) = self.ledgers.get(&add.ledger) {
            if add.term < l.term {
                return Err(AddError::StaleTerm(l.term));
            }
            let last = add.entries.last().map(|e| e.id);
            if let Some(sealed) = l.sealed
                && last > sealed
            {
                return Err(AddError::Sealed(sealed));
            }
        }
        for entry in &add.entries {
            if !entry.verify(add.ledger) {
                return Err(AddError::Corrupt(entry.id));
            }
            if entry.size() > self.entry_bytes_max {
                let id = entry.id;
                let size = entry.size();
                let limit = self.entry_bytes_max;
                return Err(AddError::TooLarge { id, size, limit });
            }
            if self.entry(add.ledger, entry.id).is_some_and(|stored| stored.crc != entry.crc) {
                return Err(AddError::Conflict(entry.id));
            }
        }
        let l = self.ledgers.entry(add.ledger).or_default();
        l.term = l.term.max(add.term);
        l.lac = l.lac.max(add.lac);
        l.lafr = l.lafr.max(add.lafr);
        l.attributes = l.attributes.take().or(add.attributes);
        for entry in add.entries {
            self.damaged.remove(&(add.ledger, entry.id));
            l.entries.insert(entry.id, entry);
        }
        Ok(())
    }

    /// Reads consecutive entries.
    #[must_use]
    pub fn read(&self, to: &BookieRef, read: Read) -> ReadAnswer {
        if !self.is_me(to) {
            return ReadAnswer::Unknown(UnknownReason::WrongIncarnation);
        }
        // A deleted ledger's entries may have existed, so the answer must not be `NotFound`.
        if self.tombstones.contains(&read.ledger) {
            return ReadAnswer::Unknown(UnknownReason::DataLoss);
        }
        let mut found: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for id in (read.first.0..=read.last.0).map(EntryId) {
            if self.damaged.contains(&(read.ledger, id)) {
                if found.is_empty() {
                    return ReadAnswer::Unknown(UnknownReason::Damaged);
                }
                break;
            }
            let Some(entry) = self.entry(read.ledger, id) else { break };
            bytes += entry.payload.len();
            if !found.is_empty() && bytes > read.bytes_max {
                break;
            }
            found.push(entry.clone());
        }
        if found.is_empty() {
            ReadAnswer::NotFound(AbsenceProof::from_intact_index())
        } else {
            ReadAnswer::Found(found)
        }
    }

    /// Fences the ledger and reports its last entries.
    ///
    /// # Errors
    /// Wrong incarnation, a tombstone, or a higher term.
    pub fn fence_tail(
        &mut self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> Result<Tail, ControlError> {
        self.control(to, ledger)?;
        let l = self.ledgers.entry(ledger).or_default();
        if term < l.term {
            return Err(ControlError::StaleTerm(l.term));
        }
        if !active(InjectedBug::FenceWithoutTerm) {
            l.term = term;
        }
        let damaged = &self.damaged;
        let intact = |id: &EntryId| !damaged.contains(&(ledger, *id));
        let inline_from = l.lac.map_or(from, |lac| lac.max(from));
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.size();
            bytes <= TAIL_BYTES
        };
        let inline =
            l.entries.range(inline_from..).map(|(_, e)| e).filter(|e| intact(&e.id)).take_while(fits);
        Ok(Tail {
            loss_accepted: false,
            lac: l.lac,
            lafr: l.lafr,
            entries: inline.cloned().collect(),
            present: runs(l.entries.range(from..).map(|(id, _)| *id).filter(intact)),
            doubtful: runs(damaged.iter().filter(|(l, id)| *l == ledger && *id >= from).map(|(_, id)| *id)),
            attributes: l.attributes.clone(),
        })
    }

    /// Fences the ledger if that raises its term, and reports where it ends.
    ///
    /// # Errors
    /// Wrong incarnation, a tombstone, or a term that is not higher.
    pub fn fence_end(
        &mut self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
    ) -> Result<LedgerEnd, ControlError> {
        self.control(to, ledger)?;
        if term == self.term(ledger) && !active(InjectedBug::EqualTermCounts) {
            return Err(ControlError::StaleTerm(term));
        }
        let Tail { lac, lafr, present, doubtful, .. } = self.fence_tail(to, ledger, term, EntryId(0))?;
        let last = present.last().and_then(|run| self.entry(ledger, run.last)).map(LastEntry::from);
        let is_intact = doubtful.is_empty() && self.ledgers[&ledger].sealed.is_none();
        Ok(LedgerEnd { lac, lafr, present, last, is_intact })
    }

    /// Records that the ledger is closed at entry `last`, and drops later entries.
    ///
    /// # Errors
    /// Wrong incarnation or a tombstone.
    pub fn seal(
        &mut self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> Result<(), ControlError> {
        self.control(to, ledger)?;
        let l = self.ledgers.entry(ledger).or_default();
        l.sealed = Some(l.sealed.unwrap_or(last));
        let end = last.map_or(EntryId(0), EntryId::next);
        l.entries.retain(|id, _| *id < end);
        Ok(())
    }

    /// Deletes a ledger.
    ///
    /// # Errors
    /// Wrong incarnation.
    pub fn delete(&mut self, to: &BookieRef, ledger: LedgerId) -> Result<(), ControlError> {
        match self.control(to, ledger) {
            Ok(()) | Err(ControlError::Tombstoned) => {}
            Err(error) => return Err(error),
        }
        self.ledgers.remove(&ledger);
        self.tombstones.insert(ledger);
        Ok(())
    }

    /// Returns the state of a ledger.
    ///
    /// # Errors
    /// Wrong incarnation or a tombstone.
    pub fn stat(&self, to: &BookieRef, ledger: LedgerId) -> Result<LedgerStat, ControlError> {
        self.control(to, ledger)?;
        let l = self.ledgers.get(&ledger).cloned().unwrap_or_default();
        let present = runs(l.entries.keys().copied());
        Ok(LedgerStat { term: l.term, sealed: l.sealed, lac: l.lac, present, attributes: l.attributes })
    }

    /// Stores copies of entries of a closed ledger, whatever its term.
    ///
    /// # Errors
    /// The same as [`Self::add`], except that the term is never stale.
    pub fn store_copies(
        &mut self,
        to: &BookieRef,
        ledger: LedgerId,
        entries: Vec<Entry>,
    ) -> Result<(), AddError> {
        let term = self.term(ledger);
        let lac = None;
        let lafr = None;
        let attributes = None;
        self.add(to, Add { ledger, term, lac, lafr, attributes, entries })
    }

    /// Returns which of the entries `ids` of a ledger this bookie has.
    ///
    /// # Errors
    /// Wrong incarnation or a tombstone.
    pub fn presence(&self, to: &BookieRef, ledger: LedgerId, ids: IdRange) -> Result<Presence, ControlError> {
        self.control(to, ledger)?;
        let Some(l) = self.ledgers.get(&ledger) else { return Ok(Presence::default()) };
        let stored = l.entries.range(ids.first..=ids.last).map(|(id, _)| *id);
        let intact = stored.filter(|id| !self.damaged.contains(&(ledger, *id)));
        let damaged = self.damaged.range((ledger, ids.first)..=(ledger, ids.last)).map(|(_, id)| *id);
        Ok(Presence { present: runs(intact), doubtful: runs(damaged) })
    }

    fn control(&self, to: &BookieRef, ledger: LedgerId) -> Result<(), ControlError> {
        if !self.is_me(to) {
            Err(ControlError::WrongIncarnation)
        } else if self.tombstones.contains(&ledger) {
            Err(ControlError::Tombstoned)
        } else {
            Ok(())
        }
    }
}
