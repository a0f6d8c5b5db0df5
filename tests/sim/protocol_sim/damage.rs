//! The damage budget, which limits permanent data loss to what the quorum tolerates.
//!
//! Fewer stores than the ack quorum (Qa) may be corrupt or lost. The count resets once all entries are fully
//! replicated and no process can still place a ledger on a lost store.
//!
//! A corrupt store counts while it runs, because it may receive new entries. A lost store counts while it is
//! registered, listed by a process, or part of an uncommitted placement. A ledger created on Qa lost stores
//! cannot be recovered, even though none of its entries was acknowledged (seed 2183).

use crate::fake_metadata::{keys, registration};
use crate::ledger::Bookies;
use crate::plan::{SECOND, Us};
use crate::world::World;
use geminga_bookie::Health;
use geminga_bookie_client::rpc::{BookieRef, Read, ReadAnswer, ReadClass, Skipped};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

/// How long a dead process's request may remain in flight.
const LINGERS: Us = 10 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Open,
    Known,
    /// The process died before it learned whether its ensemble was committed to metadata.
    Never,
}

/// A choice of bookies for a ledger, whose metadata commit has no known outcome yet.
pub(crate) struct Planned(Rc<Cell<Outcome>>);

impl Planned {
    /// Marks the metadata commit as resolved: the ledger's record now shows whether these bookies are used.
    pub(crate) fn settled(self) {
        self.0.set(Outcome::Known);
    }
}

impl Drop for Planned {
    fn drop(&mut self) {
        if self.0.get() == Outcome::Open {
            self.0.set(Outcome::Never);
        }
    }
}

struct Placement {
    stores: Vec<BookieRef>,
    outcome: Rc<Cell<Outcome>>,
    orphaned: Option<Us>,
}

/// A bookie (`victim`) whose disk the simulation may wipe although another store is already damaged.
#[derive(Clone, Copy)]
pub(crate) struct Loss {
    pub(crate) victim: usize,
    /// The index of the bookie whose store is already damaged.
    pub(crate) hurt: usize,
    /// Wiping the victim leaves the damaged store with the only copy of an entry that must not be lost.
    pub(crate) leaves_alone: bool,
}

/// How many stores are damaged, and the bookie lists and uncommitted ensembles that may name a lost store.
pub(crate) struct Damage {
    ack: u32,
    outstanding: u32,
    lists: Vec<Weak<RefCell<Vec<BookieRef>>>>,
    /// Pending reads of the bookie registry. Their stale results may make a process see a lost store as live
    /// again (seed 104580).
    listings: Vec<Weak<()>>,
    placements: Vec<Placement>,
}

impl Damage {
    pub(crate) fn new(ack: u32) -> Self {
        Self { ack, outstanding: 0, lists: Vec::new(), listings: Vec::new(), placements: Vec::new() }
    }

    pub(crate) fn knows(&mut self, bookies: &Bookies) {
        self.lists.push(Rc::downgrade(bookies));
    }

    /// Registers a read of the bookie registry as pending until the returned value is dropped.
    pub(crate) fn listing(&mut self) -> Rc<()> {
        let listing = Rc::new(());
        self.listings.push(Rc::downgrade(&listing));
        listing
    }

    pub(crate) fn plan(&mut self, stores: Vec<BookieRef>) -> Planned {
        self.placements.retain(|p| p.outcome.get() != Outcome::Known);
        let outcome = Rc::new(Cell::new(Outcome::Open));
        self.placements.push(Placement { stores, outcome: outcome.clone(), orphaned: None });
        Planned(outcome)
    }

    /// Whether an uncommitted ensemble names the store. Call [`Damage::placeable`] first to drop those whose
    /// outcome is known.
    fn planned(&self, store: &BookieRef) -> bool {
        self.placements.iter().any(|p| p.stores.contains(store))
    }

    /// Whether any process might still place a ledger on a store that matches `gone`.
    fn placeable(&mut self, now: Us, gone: impl Fn(&BookieRef) -> bool) -> bool {
        self.lists.retain(|list| list.strong_count() > 0);
        self.listings.retain(|listing| listing.strong_count() > 0);
        self.placements.retain_mut(|p| match p.outcome.get() {
            Outcome::Open => true,
            Outcome::Known => false,
            Outcome::Never => now < *p.orphaned.get_or_insert(now) + LINGERS,
        });
        let listed = |list: Rc<RefCell<Vec<BookieRef>>>| list.borrow().iter().any(&gone);
        !self.listings.is_empty()
            || self.lists.iter().filter_map(Weak::upgrade).any(listed)
            || self.placements.iter().any(|p| p.stores.iter().any(&gone))
    }
}

impl World {
    /// The stores that are registered in metadata.
    pub(crate) fn registered(&self) -> Vec<BookieRef> {
        let keys = keys();
        let all = self.meta.peek_all(&keys.bookies_prefix());
        all.iter().filter_map(|r| registration(r, &keys)).map(|(store, _)| store).collect()
    }

    /// Whether any process might still place a ledger on a lost store. Corrupt stores that still run are
    /// excluded, because the limit on simulated data loss counts them separately.
    pub(crate) fn lost_is_placeable(&mut self) -> bool {
        let in_place: Vec<BookieRef> =
            self.nodes.iter().filter(|n| n.damaged).map(|n| n.me.clone()).collect();
        let gone = |b: &BookieRef| self.check.is_lost(b) && !in_place.contains(b);
        self.registered().iter().any(gone) || self.damage.placeable(self.now, gone)
    }

    /// Whether `victim` may lose its disk while another store is in `DataLoss`.
    ///
    /// This exceeds the damage budget, to test that repair does not give up the damaged store before its
    /// entries are copied. Each required entry of the victim must be on a healthy store or readable on the
    /// damaged one. Open ledgers must stay recoverable, and no pending commit may depend on the victim.
    pub(crate) fn may_lose_beside(&mut self, victim: usize) -> Option<Loss> {
        let mut in_place = self.nodes.iter().enumerate().filter(|(_, n)| n.damaged);
        let (Some((at, _)), None) = (in_place.next(), in_place.next()) else { return None };
        let hurt = self.nodes[at].me.clone();
        let victim_ref = self.nodes[victim].me.clone();
        // The damaged store must have detected its loss, and repair must not yet have declared it unneeded.
        let in_data_loss = !self.meta.is_let_go(&hurt)
            && self.nodes[at].steps.as_ref().is_some_and(|steps| steps.health() == Health::DataLoss);
        let sound = at != victim && self.registered().contains(&victim_ref);
        // An ensemble that names `victim` may still be on its way to metadata (seed 2443). A ledger created
        // on `victim` and an earlier lost store could not be recovered (seed 9016).
        let placeable = self.damage.placeable(self.now, |b| *b == hurt)
            || self.damage.planned(&victim_ref)
            || self.lost_is_placeable();
        if !self.plan.let_go || !in_data_loss || !sound || placeable || self.now <= self.looking {
            return None;
        }
        let steps = self.nodes[at].steps.as_ref()?;
        let readable = |ledger, first| {
            let read = Read {
                ledger,
                first,
                last: first,
                bytes_max: 4000,
                class: ReadClass::Repair,
                skipped: Skipped::NONE,
            };
            matches!(steps.read(read), ReadAnswer::Found(_))
        };
        let bears = self.check.bears_the_loss_of(&victim_ref, &hurt, readable);
        let leaves_alone = bears && self.check.is_alone_on(&victim_ref);
        bears.then_some(Loss { victim, hurt: at, leaves_alone })
    }

    /// Forbids further data loss faults until all entries are fully replicated again.
    pub(crate) fn begin_second_loss(&mut self) {
        self.damage.outstanding = self.damage.ack;
    }

    /// Whether the quorum tolerates a bookie losing data permanently now. If so, counts that loss.
    pub(crate) fn may_damage(&mut self) -> bool {
        let in_place = self.nodes.iter().filter(|n| n.damaged).count() as u32;
        let ack = self.damage.ack;
        if in_place + 1 >= ack {
            return false;
        }
        if self.damage.outstanding + 1 >= ack {
            if self.lost_is_placeable() || !self.check.fully_replicated() {
                return false;
            }
            self.damage.outstanding = in_place;
        }
        self.damage.outstanding += 1;
        true
    }
}
