//! The [`Placement`] interface, which chooses the bookies for an ensemble. The protocol asks for a number of
//! bookies outside an excluded set and accepts fewer. Zones, load and labels are left to the implementation.

pub mod zones;

use crate::quorum::QuorumSpec;
use crate::record::{LedgerKind, LedgerRecord};
use crate::rpc::BookieRef;
use std::fmt;

/// The ledger for which bookies are chosen.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The name of the ledger's topic, or of the bundle of its cursor log.
    pub owner: &'a str,
    /// The ledger's quorum.
    pub quorum: QuorumSpec,
}

impl<'a> Scope<'a> {
    /// The scope of an existing ledger.
    #[must_use]
    pub fn of(record: &'a LedgerRecord) -> Self {
        Self { owner: &record.attributes.owner, quorum: record.quorum }
    }

    /// The owner's `tenant/namespace`.
    #[must_use]
    pub fn namespace(&self) -> &'a str {
        let path = self.owner.split_once("://").map_or(self.owner, |(_, path)| path);
        path.match_indices('/').nth(1).map_or(path, |(end, _)| &path[..end])
    }

    /// Whether the ledger must stay within its namespace's bookie groups. A cursor log only prefers them: it
    /// has the brokers' default quorum, for which the groups may be too small.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        // Topic names have a domain, and bundle names do not.
        self.owner.contains("://")
    }
}

/// Chooses the bookies for new ensembles, and replacements for failed or slow bookies.
pub trait Placement: Send + Sync + 'static {
    /// Returns up to `count` distinct writable bookies that are not in `exclude`, best first. Never blocks.
    ///
    /// A new incarnation of an excluded bookie is a different store and may be chosen. Otherwise a ledger on
    /// a bookie that lost its disk could be impossible to close for lack of a spare.
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef>;
    /// Chooses bookies to join `keep`, the members that stay in an ensemble. `exclude` contains all members,
    /// including those being replaced.
    fn replace(&self, count: usize, keep: &[BookieRef], exclude: &[BookieRef]) -> Vec<BookieRef> {
        // Only topology-aware placements need `keep`.
        let _ = keep;
        self.choose(count, exclude)
    }
    /// As [`Placement::replace`], under the rules for one ledger: its write quorum and its namespace's bookie
    /// affinity.
    fn place(
        &self,
        ledger: Scope<'_>,
        count: usize,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Vec<BookieRef> {
        let _ = ledger;
        self.replace(count, keep, exclude)
    }
    /// Returns whether an operator is emptying this bookie, so that open ledgers should leave it.
    fn is_draining(&self, bookie: &BookieRef) -> bool {
        let _ = bookie;
        false
    }
    /// Returns how the most recently chosen ensemble violates the placement policy, or `None` if it complies.
    fn degraded(&self) -> Option<Degraded> {
        // A fixed placement has no policy to violate.
        None
    }
    /// A counter that changes when writers should call [`Placement::replacement_for_slow`] for the bookies in
    /// their ensembles.
    fn slow_generation(&self) -> u64 {
        // A placement without latency measurements reports no slow bookies.
        0
    }
    /// Returns a replacement for the ensemble's bookie `member` if it is slow. `keep` contains the bookies
    /// that stay, and `exclude` the whole ensemble. Returns `None` if `member` is not slow or no better
    /// bookie exists, because a slow bookie is better than none.
    fn replacement_for_slow(
        &self,
        ledger: Scope<'_>,
        member: &BookieRef,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Option<BookieRef> {
        let _ = (ledger, member, keep, exclude);
        None
    }
    /// Returns how many times since startup a bookie was found slow and avoided for a while.
    fn slow_verdicts(&self) -> u64 {
        0
    }
    /// Returns whether a bookie's disk is too full for messages. It still accepts cursor log entries.
    fn full(&self, bookie: &BookieRef) -> bool {
        // The default is false: only a placement that watches the bookie registry can know.
        let _ = bookie;
        false
    }
    /// Returns whether a bookie has been permanently removed, so that deletions need not wait for it. Being
    /// unreachable is not enough.
    fn is_removed(&self, bookie: &BookieRef) -> bool {
        // The default is false: only a placement that watches the bookie registry can know.
        let _ = bookie;
        false
    }
}

/// For a topic data ledger, removes bookies with full disks from the end of `found` as long as `enough`
/// remain. An empty ensemble position is cheaper than a bookie that rejects every add: each attempt with such
/// a bookie costs two ensemble changes, and acknowledgements wait for both.
pub(crate) fn without_full_bookies(
    placement: &dyn Placement,
    kind: LedgerKind,
    enough: usize,
    mut found: Vec<BookieRef>,
) -> Vec<BookieRef> {
    let spare = |found: &[BookieRef]| found.len() > enough && found.last().is_some_and(|b| placement.full(b));
    while kind == LedgerKind::TopicData && spare(&found) {
        found.pop();
    }
    found
}

/// Placement statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PlacementStats {
    /// How the most recent ensemble violates the placement policy, if it does.
    pub degraded: Option<Degraded>,
    /// How many times since startup a bookie was found slow and avoided for a while.
    pub slow_verdicts: u64,
}

/// Describes an ensemble with too few bookies or zones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Degraded {
    /// Number of bookies required, and number found.
    pub bookies: (usize, usize),
    /// Number of zones required, and number that the ensemble spans.
    pub zones: (usize, usize),
}

impl fmt::Display for Degraded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (wanted, found) = self.bookies;
        let (zones, stands) = self.zones;
        write!(f, "{found} of {wanted} bookies, in {stands} of {zones} zones")
    }
}

/// Chooses from a fixed list of bookies in order. Used by standalone servers and tests.
#[derive(Clone, Debug)]
pub struct StaticPlacement(Vec<BookieRef>);

impl StaticPlacement {
    /// Creates a placement that chooses from these bookies, in order.
    #[must_use]
    pub fn new(bookies: Vec<BookieRef>) -> Self {
        Self(bookies)
    }
}

impl Placement for StaticPlacement {
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef> {
        self.0.iter().filter(|b| !exclude.contains(b)).take(count).cloned().collect()
    }
}

impl<F: Fn(usize, &[BookieRef]) -> Vec<BookieRef> + Send + Sync + 'static> Placement for F {
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef> {
        self(count, exclude)
    }
}
