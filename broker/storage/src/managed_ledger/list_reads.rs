//! The reads of pages and archive nodes that are in flight, and the requests that wait for them.

use super::committed_record::CommittedRecord;
use super::context::Context;
use super::entry::ReadLimit;
use super::error::ReadError;
use super::event::{Event, EventKind, Listed, Token};
use super::find::Goal;
use super::history::{ListError, Lookup, Wanted};
use super::state::State;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::error::Coded as _;
use geminga_common::ids::Position;
use std::cell::Cell;
use std::time::Duration;

/// A repeated failure of a background read is reported after this time, because its caller retries at once.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Ledgers are evicted after this many reads.
const READS_PER_EVICTION: u32 = 32;
/// The most reads in flight that no request waits for.
const BACKGROUND_MAX: usize = 4;

/// A request that is repeated after a read.
pub(super) enum Waiter {
    Read(Position, ReadLimit, ReadClass),
    Points(Vec<Position>, usize),
    Find(Goal),
    List(Wanted),
}

impl Waiter {
    /// The read that the request needs next.
    pub(super) fn lookup(&self, state: &State) -> Option<Lookup> {
        let of = |at: &Position| state.list.lookup(Wanted::Ledger(at.ledger));
        match self {
            _ if !state.list.has_gaps() => None,
            Waiter::Read(from, ..) => of(&state.clamp(*from)),
            Waiter::Points(positions, _) => positions.iter().find_map(of),
            Waiter::Find(goal) => state.list.lookup(goal.wanted()),
            Waiter::List(wanted) => state.list.lookup(*wanted),
        }
    }
}

struct InFlight {
    lookup: Lookup,
    /// Empty for a background read.
    waiters: Vec<(Token, Waiter)>,
    version: (u64, u64, u64),
}

#[derive(Default)]
pub(super) struct ListReads {
    in_flight: Vec<InFlight>,
    /// The ledger that a query has last found missing from memory.
    pub(super) missed: Cell<Option<Wanted>>,
    /// Offloading needs the pages up to the ledger with this number.
    pub(super) offload_through: Cell<u64>,
    since_eviction: u32,
    /// The sum of the layout's bounds at the last eviction.
    evicted_at: u64,
    is_failing: bool,
}

/// A read that began with another value may be outdated, or may fail although nothing is lost.
fn version(record: &CommittedRecord) -> (u64, u64, u64) {
    (record.repairs, record.state.list.start().ledgers, record.state.list.unarchived())
}

impl ListReads {
    pub(super) fn start(
        &mut self,
        cx: &Context,
        record: &CommittedRecord,
        lookup: Lookup,
        waiter: Option<(Token, Waiter)>,
    ) {
        let is_background = waiter.is_none();
        if let Some(at) = self.position(&lookup, is_background) {
            return self.in_flight[at].waiters.extend(waiter);
        }
        // The end of another background read makes the caller ask again.
        if is_background && self.in_flight.iter().filter(|it| it.waiters.is_empty()).count() >= BACKGROUND_MAX
        {
            return;
        }
        let deps = cx.deps.clone();
        let topic = record.state.list_id();
        let waiters = Vec::from_iter(waiter);
        self.in_flight.push(InFlight { lookup: lookup.clone(), waiters, version: version(record) });
        let pause = if is_background && self.is_failing { RETRY_PAUSE } else { Duration::ZERO };
        cx.spawn("ledger list read", async move {
            let result = deps.list_source(topic).find(&lookup).await;
            if result.is_err() {
                tokio::time::sleep(pause).await;
            }
            Event(EventKind::Listed(Box::new(Listed { lookup, is_background, result })))
        });
    }

    fn position(&self, lookup: &Lookup, is_background: bool) -> Option<usize> {
        self.in_flight.iter().position(|it| it.lookup == *lookup && it.waiters.is_empty() == is_background)
    }

    /// Adds the result of a read to the list. Returns the requests that must be repeated, or must fail.
    pub(super) fn finish(
        &mut self,
        cx: &Context,
        record: &mut CommittedRecord,
        is_committing: bool,
        listed: Listed,
    ) -> (Vec<(Token, Waiter)>, Result<(), ReadError>) {
        let Some(at) = self.position(&listed.lookup, listed.is_background) else {
            return (Vec::new(), Ok(()));
        };
        let read = self.in_flight.swap_remove(at);
        record.chain_version += 1;
        match listed.result {
            Ok(_) if read.version.0 != record.repairs && !read.lookup.is_archived() => {}
            Ok(ledgers) => {
                record.state.list.insert(ledgers);
                self.since_eviction += 1;
                self.is_failing = false;
            }
            Err(ListError::NoPage(_)) if is_committing => {}
            Err(_) if read.version != version(record) => {}
            Err(error) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    tracing::warn!(code = %error.code(), topic = %cx.topic, %error, "cannot read the list of the topic's older ledgers");
                }
                return (read.waiters, Err(ReadError::Unlisted(error.code(), error.to_string())));
            }
        }
        (read.waiters, Ok(()))
    }

    /// Whether to evict now. A page must not be evicted during a read, whose result may be older.
    pub(super) fn take_eviction(&mut self, record: &CommittedRecord) -> bool {
        let layout = record.state.list.layout();
        let bounds = layout.archived + layout.paged;
        let is_due = (self.since_eviction >= READS_PER_EVICTION || self.evicted_at != bounds)
            && self.in_flight.iter().all(|it| it.waiters.is_empty() && it.lookup.is_archived());
        if is_due {
            self.since_eviction = 0;
            self.evicted_at = bounds;
        }
        is_due
    }
}
