//! Chooses the ledgers that move off full bookies, and their destinations. No I/O.
//!
//! Only a bookie that reports itself nearly full gives, and no move leaves the destination fuller than the source.
//! Ledgers therefore cannot move back and forth.

use crate::repair::survey::share;
use geminga_bookie_client::placement::Scope;
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::registry::View;
use geminga_bookie_client::registry::record::{DiskSpace, NodeState};
use geminga_bookie_client::registry::settings::Preference;
use geminga_bookie_client::repair::{former_holders, plan};
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::ids::{EntryId, LedgerId};
use std::collections::BTreeMap;

/// The share of its disk up to which a destination is filled.
const USAGE_MAX: f64 = 0.75;
/// The least difference in usage between a destination and the fullest source. It exceeds the error of the reports.
const GAP_MIN: f64 = 0.1;
/// The most ledgers in one plan.
const MOVES_MAX: usize = 100_000;

/// Whether two views differ in free space at most.
pub(in crate::repair) fn same_topology(a: &View, b: &View) -> bool {
    a.bookies == b.bookies
        && a.settings.racks == b.settings.racks
        && a.settings.affinities == b.settings.affinities
}

#[derive(Clone, Copy)]
struct Disk {
    used: f64,
    total: f64,
    is_full: bool,
}

impl Disk {
    fn of(view: &View, bookie: &BookieRef) -> Option<Self> {
        let space = view.settings.free_space.get(&bookie.id).filter(|space| space.total > 0)?;
        let is_full = view.record(&bookie.id)?.room > DiskSpace::Open;
        let used = space.total.saturating_sub(space.bytes) as f64;
        is_in_service(view, bookie).then_some(Self { used, total: space.total as f64, is_full })
    }

    fn usage_with(self, bytes: f64) -> f64 {
        (self.used + bytes) / self.total
    }

    fn has_space(self) -> bool {
        !self.is_full && self.usage_with(0.0) < USAGE_MAX
    }
}

fn is_in_service(view: &View, bookie: &BookieRef) -> bool {
    let live = view.bookies.get(&bookie.id).and_then(|known| known.live.as_ref());
    live.zip(view.record(&bookie.id)).is_some_and(|(live, record)| {
        record.state == NodeState::ReadWrite
            && [live.incarnation, record.incarnation] == [bookie.incarnation; 2]
    })
}

/// Whether `to` may replace `from`: the ledger is healthy, and its placement gets no worse.
fn may_replace(view: &View, owner: &str, ledger: &ClosedLedger, from: &BookieRef, to: &BookieRef) -> bool {
    let scope = Scope { owner, quorum: ledger.quorum };
    let members = former_holders::members(&ledger.fragments);
    let preference = |bookie: &BookieRef| view.settings.preference(scope.namespace(), &bookie.id);
    let keeps_spread = |job: &plan::Job| {
        let write_sets = (0..ledger.quorum.ensemble()).map(|id| ledger.quorum.write_set(EntryId(id.into())));
        write_sets.filter(|set| set.contains(job.slot)).all(|set| {
            let slots = (0..).zip(&ledger.fragments[job.fragment].ensemble);
            let others = slots.filter(|(slot, _)| *slot != job.slot && set.contains(*slot));
            let others: Vec<_> =
                others.filter_map(|(_, member)| Some(view.labels(&member.as_ref()?.id))).collect();
            let neighbours = |bookie: &BookieRef| {
                let own = view.labels(&bookie.id);
                (
                    others.iter().filter(|it| it.zone == own.zone).count(),
                    others.iter().filter(|it| **it == own).count(),
                )
            };
            neighbours(to) <= neighbours(from)
        })
    };
    // The ledgers of a cursor log are small and soon replaced.
    scope.is_confined()
        && ledger.repair.is_empty()
        && members.iter().all(|member| member != to && is_in_service(view, member))
        && preference(to) <= preference(from).min(Preference::Secondary)
        && plan::jobs_to_leave(ledger, from).iter().all(keeps_spread)
}

/// The moves of one pass.
pub(in crate::repair) struct Plan {
    /// The sources and destinations, with their usage after the moves.
    disks: BTreeMap<BookieRef, Disk>,
    moves: BTreeMap<LedgerId, (BookieRef, BookieRef)>,
}

impl Plan {
    /// An empty plan, or `None` if no bookie is full or none has space.
    pub(in crate::repair) fn new(view: &View) -> Option<Self> {
        let disks = view.bookies.keys().filter_map(|id| {
            let bookie = BookieRef { id: id.clone(), incarnation: view.record(id)?.incarnation };
            Disk::of(view, &bookie).map(|disk| (bookie, disk))
        });
        let mut disks: BTreeMap<_, _> = disks.collect();
        let fullest = disks.values().filter(|it| it.is_full).map(|it| it.usage_with(0.0)).reduce(f64::max)?;
        disks.retain(|_, it| it.is_full || (it.has_space() && it.usage_with(0.0) + GAP_MIN <= fullest));
        disks.values().any(|it| !it.is_full).then_some(Self { disks, moves: BTreeMap::new() })
    }

    pub(in crate::repair) fn sources(&self) -> Vec<BookieRef> {
        self.disks.iter().filter(|(_, disk)| disk.is_full).map(|(bookie, _)| bookie.clone()).collect()
    }

    /// Plans to move one copy of a ledger, from the fullest possible source to the emptiest possible destination.
    /// Returns the source.
    pub(in crate::repair) fn consider(
        &mut self,
        view: &View,
        owner: &str,
        ledger: &ClosedLedger,
    ) -> Option<BookieRef> {
        if self.moves.len() >= MOVES_MAX {
            return None;
        }
        let mut disks: Vec<_> = self.disks.iter().collect();
        disks.sort_by(|a, b| a.1.usage_with(0.0).total_cmp(&b.1.usage_with(0.0)));
        let (from, to, bytes) =
            disks.iter().rev().filter(|(_, disk)| disk.is_full).find_map(|&(from, source)| {
                let bytes = share(ledger, from)? as f64;
                let limit = source.usage_with(-bytes).min(USAGE_MAX);
                let &(to, _) = disks.iter().find(|(to, disk)| {
                    !disk.is_full
                        && disk.usage_with(bytes) <= limit
                        && may_replace(view, owner, ledger, from, to)
                })?;
                Some((from.clone(), to.clone(), bytes))
            })?;
        self.disks.get_mut(&from)?.used -= bytes;
        self.disks.get_mut(&to)?.used += bytes;
        self.moves.insert(ledger.id, (from.clone(), to));
        Some(from)
    }

    /// The source and destination of a ledger, if its move is planned and still right in the current `view`.
    pub(in crate::repair) fn move_of(
        &self,
        view: &View,
        owner: &str,
        ledger: &ClosedLedger,
    ) -> Option<&(BookieRef, BookieRef)> {
        let planned @ (from, to) = self.moves.get(&ledger.id)?;
        let source = Disk::of(view, from)?;
        let destination = Disk::of(view, to)?;
        let helps = destination.has_space() && destination.usage_with(0.0) < source.usage_with(0.0);
        (helps && may_replace(view, owner, ledger, from, to)).then_some(planned)
    }
}
