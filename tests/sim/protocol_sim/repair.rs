//! The simulated scans for under-replicated ledgers, built on the production code that plans and runs
//! repairs.
//!
//! Only a complete scan may release a damaged store, that is, declare that no ledger depends on it. Unlike
//! the real broker, this also repairs earlier fragments of an open ledger, to test that a writer tolerates
//! concurrent changes of its record.

use crate::broker::{record_of, view as view_of};
use crate::calls::{Outcome, Req};
use crate::fake_metadata::{MetaOp, MetaReply, TOPIC, Topic, keys};
use crate::ledger::{Bookies, get, replace};
use crate::plan::SECOND;
use crate::rpc::Calls;
use crate::world::Cx;
use futures::FutureExt as _;
use geminga_bookie_client::placement::{Placement, StaticPlacement};
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord, LedgerState, OpId, RepairRange};
use geminga_bookie_client::registry::record::{BookieRecord, LiveRecord};
use geminga_bookie_client::registry::{BookieEntry, View};
use geminga_bookie_client::repair::decommission::{Releases, release_txn};
use geminga_bookie_client::repair::driver::{self, RepairDeps};
use geminga_bookie_client::repair::plan::{self, Job};
use geminga_bookie_client::repair::status::{Absences, BookieStatuses};
use geminga_bookie_client::rpc::{BookieRef, Replicate};
use geminga_common::clock::Clock as _;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{Compare, Op, Revision, Txn, TxnOutcome};
use std::sync::Arc;
use std::time::Duration;

/// How long a bookie may be unreachable before repair replaces it. No simulation run lasts this long.
const GRACE: Duration = Duration::from_secs(3600);
/// How long an unanswered transaction may remain in flight.
const LINGERS: u64 = 10 * SECOND;

/// The state of one repair scan.
struct Look<'l> {
    cx: &'l Cx,
    standings: BookieStatuses,
    placement: StaticPlacement,
    releases: Releases,
    /// Whether the outcome of every commit in this scan is known.
    settled: bool,
}

/// Scans all ledgers, repairs the under-replicated ones, and lets damaged stores restart once no ledger
/// depends on them.
pub(crate) async fn look(cx: &Cx, bookies: &Bookies, absences: &mut Absences) {
    let Some(view) = view(cx).await else { return };
    let now = cx.sim.w.borrow().clock.mono();
    let (standings, _) = absences.look(Arc::new(view), now, GRACE);
    let Ok(Some(stored)) = get(cx, TOPIC).await else { return };
    let topic = Topic::decode(&stored.value);
    let mut free = bookies.borrow().clone();
    for at in (1..free.len()).rev() {
        free.swap(at, cx.below(at as u64 + 1) as usize);
    }
    cx.sim.w.borrow_mut().looking = u64::MAX;
    let releases = Releases::of(&standings);
    let placement = StaticPlacement::new(free);
    let mut look = Look { cx, standings, placement, releases, settled: true };
    if let Some(open) = topic.open {
        look.open(open).await;
    }
    for segment in &topic.segments {
        look.closed(segment, true).await;
    }
    look.let_go().await;
    let mut w = cx.sim.w.borrow_mut();
    w.looking = if look.settled { w.now } else { w.now + LINGERS };
}

async fn view(cx: &Cx) -> Option<View> {
    let keys = keys();
    let live = cx.meta(MetaOp::List(keys.live_bookies_prefix())).await;
    let all = cx.meta(MetaOp::List(keys.bookies_prefix())).await;
    let (Ok(MetaReply::List(all)), Ok(MetaReply::List(live))) = (all, live) else { return None };
    let mut view = View::default();
    for stored in all {
        let id = keys.bookie_of_key(&stored.key)?;
        view.bookies.entry(id).or_default().record = Some(BookieRecord::decode(&stored.value).ok()?);
    }
    for stored in live {
        let id = keys.live_bookie_of_key(&stored.key)?;
        view.bookies.entry(id).or_insert_with(BookieEntry::default).live =
            Some(LiveRecord::decode(&stored.value).ok()?);
    }
    Some(view)
}

impl Look<'_> {
    /// Examines the ledger that the topic record names as open.
    async fn open(&mut self, id: LedgerId) {
        let Some((record, revision)) = record_of(self.cx, id).await else {
            // The ledger was closed after the topic record was read. The scan missed it, so it cannot prove
            // that any damaged store is unneeded.
            return self.releases.clear();
        };
        if let Some(closed) = record.closed() {
            // The owner has not yet moved the closed ledger into the topic record.
            return self.closed(&closed, false).await;
        }
        self.releases.check_open_ledger(&record, |member| self.standings.of(member));
        if record.state == LedgerState::Open && record.fragments.len() > 1 {
            self.repair_open(record, revision).await;
        }
    }

    /// Examines a closed ledger, and repairs it if it is in the topic record (`in_chain`).
    async fn closed(&mut self, ledger: &ClosedLedger, in_chain: bool) {
        let calls = Calls::default();
        let standing = |member: &BookieRef| self.standings.of(member);
        let means = RepairDeps {
            rpc: &calls,
            placement: &self.placement,
            owner: "",
            status: &standing,
            copied: &|_, _| (),
            throttle: None,
            note: &|_| async { true }.boxed(),
        };
        let mut next = ledger.clone();
        if in_chain && !plan::needs(ledger, standing).none() {
            let outcome = calls.carry(self.cx, driver::repair(&means, next)).await;
            if let Some(stuck) = outcome.stuck {
                self.cx.note("stuck", ledger.id.0, 0, || format!("{}: {stuck}", ledger.id));
            }
            next = outcome.ledger;
        }
        // Check the old ensembles too, because they stay in effect if the repair's commit fails.
        let mut counted = Vec::new();
        for store in self.releases.open() {
            let on = |l: &ClosedLedger| members(l).any(|member| *member == store);
            if (on(&next) || on(ledger))
                && !calls.carry(self.cx, driver::held_elsewhere(&means, ledger, &store)).await
            {
                counted.push(store);
            }
        }
        counted.iter().for_each(|store| self.releases.mark_needed(store, ledger.id));
        if next != *ledger {
            self.settled &= publish(self.cx, ledger, next).await;
        }
    }

    async fn let_go(&mut self) {
        for store in self.releases.open() {
            let Ok(Some(stored)) = get(self.cx, &keys().bookie(&store.id)).await else { continue };
            let Some(txn) = release_txn(&store, &stored) else { continue };
            let answer = self.cx.meta(MetaOp::Txn(txn)).await;
            self.settled &= answer.is_ok();
            self.cx.note("let go", store.incarnation.0, 0, || format!("{store} is let go of: {answer:?}"));
        }
    }

    /// Repairs an open ledger's earlier fragments (entry ranges with one ensemble). Only the writer changes
    /// the last fragment.
    async fn repair_open(&mut self, record: LedgerRecord, revision: Revision) {
        let last = record.last_fragment().clone();
        let is_earlier = |r: &RepairRange| r.last.is_some_and(|l| l < last.first);
        let (repair, mut left): (Vec<RepairRange>, Vec<RepairRange>) =
            record.repair.iter().copied().partition(is_earlier);
        let fragments = record.fragments[..record.fragments.len() - 1].to_vec();
        let earlier = ClosedLedger {
            id: record.id,
            last: last.first.previous(),
            length: 0,
            term: record.term,
            quorum: record.quorum,
            fragments,
            repair,
            wal: None,
        };
        let mut now = earlier.clone();
        for job in plan::needs(&earlier, |member| self.standings.of(member)).jobs {
            let members: Vec<BookieRef> = members(&now).cloned().collect();
            let to = job.keep.clone().or_else(|| self.placement.choose(1, &members).pop());
            let Some(to) = to else { continue };
            if self.copy(&now, &job, &to).await {
                now = plan::apply(&now, &job, &to);
            }
        }
        if now == earlier {
            return;
        }
        let mut fragments = now.fragments;
        fragments.push(last);
        left.extend(now.repair);
        let next = LedgerRecord { fragments, repair: left, op_id: OpId(self.cx.random()), ..record };
        let _lost_to_the_writer = replace(self.cx, &next, revision).await;
    }

    /// Asks the bookie `to` to copy the entries of `job` from other bookies, then verifies that it has them
    /// all.
    async fn copy(&self, ledger: &ClosedLedger, job: &Job, to: &BookieRef) -> bool {
        let request = Replicate {
            ledger: ledger.id,
            quorum: ledger.quorum,
            slot: job.slot,
            ensemble: ledger.fragments[job.fragment].ensemble.clone(),
            ids: job.ids,
            bytes_max: u64::MAX,
        };
        let Outcome::Replicated(Ok(_)) = self.cx.ask(to, Req::Replicate(request)).await else { return false };
        let asked = self.cx.ask(to, Req::Presence { ledger: ledger.id, ids: job.ids }).await;
        let Outcome::Presence(Ok(there)) = asked else { return false };
        plan::first_missing(ledger.quorum, job, &there.present).is_none()
    }
}

fn members(ledger: &ClosedLedger) -> impl Iterator<Item = &BookieRef> {
    ledger.fragments.iter().flat_map(|fragment| fragment.ensemble.iter().flatten())
}

/// Commits a repaired ledger. Returns false if the outcome is unknown.
async fn publish(cx: &Cx, before: &ClosedLedger, done: ClosedLedger) -> bool {
    let Ok(Some(stored)) = get(cx, TOPIC).await else { return true };
    let mut topic = Topic::decode(&stored.value);
    let Some(segment) = topic.segments.iter_mut().find(|s| *s == before) else { return true };
    *segment = done.clone();
    topic.op_id = cx.random();
    let mut compares = vec![Compare::ModRevision(TOPIC.into(), stored.mod_revision)];
    let mut ops = vec![Op::put(TOPIC, topic.encode())];
    let key = keys().ledger(done.id);
    if let Some((record, revision)) = record_of(cx, done.id).await {
        compares.push(Compare::ModRevision(key.clone(), revision));
        ops.push(if done.repair.is_empty() {
            Op::delete(key)
        } else {
            let fragments = done.fragments.clone();
            let repair = done.repair.clone();
            Op::put(key, LedgerRecord { fragments, repair, op_id: OpId(cx.random()), ..record }.encode())
        });
    } else {
        compares.push(Compare::Absent(key.clone()));
        if !done.repair.is_empty() {
            ops.push(Op::put(key, view_of(&done).encode()));
        }
    }
    let answer = cx.meta(MetaOp::Txn(Txn { compares, ops })).await;
    if matches!(answer, Ok(MetaReply::Txn(TxnOutcome::Committed(_)))) {
        cx.check(|c| c.seen.repaired += 1);
        cx.note("repaired", done.id.0, 0, || format!("the controller repaired {}: {done:?}", done.id));
    }
    answer.is_ok()
}
