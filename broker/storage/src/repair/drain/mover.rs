//! Moves the closed ledgers of one topic or cursor log off bookies, with the steps of a repair.

use super::plan::Plan;
use super::progress::Progress;
use crate::repair::batch::{Batch, Stored, note_destination};
use crate::repair::deps::Deps;
use crate::repair::owner_list::closed_ledgers;
use crate::repair::owner_record::{self, Change};
use crate::repair::survey::share;
use futures::FutureExt as _;
use geminga_bookie_client::placement::{Placement, StaticPlacement};
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::repair::driver::{self, Outcome, RepairDeps};
use geminga_bookie_client::repair::plan::MemberStatus;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::MetaError;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The copying of one bookie's share of a ledger.
struct Copied {
    from: BookieRef,
    bytes: u64,
    /// The bytes that the progress does not include yet.
    uncounted: u64,
    problem: Option<String>,
}

pub(super) struct Mover<'m> {
    deps: &'m Deps,
    bookies: &'m BTreeMap<BookieRef, Mutex<Progress>>,
    /// With a plan, only its ledgers move, at a limited rate, and their old copies are deleted.
    plan: Option<&'m Plan>,
    rng: Mutex<Rng>,
}

impl<'m> Mover<'m> {
    pub(super) fn new(
        deps: &'m Deps,
        bookies: &'m BTreeMap<BookieRef, Mutex<Progress>>,
        plan: Option<&'m Plan>,
    ) -> Self {
        Self { deps, bookies, plan, rng: Mutex::new(Rng::from_system()) }
    }

    /// Moves the closed ledgers that the topic or cursor log record at `key` lists.
    pub(super) async fn move_ledgers_of(&self, key: String) -> Result<(), MetaError> {
        let d = self.deps;
        let Some(stored) = d.metadata.get(&key).await? else { return Ok(()) };
        let owner = owner_record::name_of(&d.keys, &key);
        let mut batch = Batch::default();
        // The next scan reports an unreadable record.
        for old in closed_ledgers(&*d.metadata, &d.keys, &stored).await?.unwrap_or_default() {
            let mut new = old.clone();
            let mut copies = Vec::new();
            let mut surplus = None;
            let begun = d.clock.mono();
            if let Some(plan) = self.plan {
                let Some((from, to)) = plan.move_of(&d.bookies.registry.view(), &owner, &old) else {
                    continue;
                };
                copies
                    .extend(self.copy(&owner, &mut new, from, &StaticPlacement::new(vec![to.clone()])).await);
                surplus = share(&new, from).is_none().then(|| from.clone());
            } else {
                for from in self.bookies.keys() {
                    copies.extend(self.copy(&owner, &mut new, from, &*d.bookies.placement).await);
                }
            }
            if new == old {
                self.count(&owner, old.id, copies, None);
            } else {
                batch.add(&key, Change { old, new, surplus }, copies, begun);
            }
            if batch.is_due(d.clock.mono()) {
                self.publish(&owner, std::mem::take(&mut batch)).await?;
            }
        }
        self.publish(&owner, batch).await
    }

    /// Copies a bookie's share of a ledger, if it has one, and updates `ledger`.
    async fn copy(
        &self,
        owner: &str,
        ledger: &mut ClosedLedger,
        from: &BookieRef,
        placement: &dyn Placement,
    ) -> Option<Copied> {
        let d = self.deps;
        let id = ledger.id;
        let bytes = share(ledger, from)?;
        // A large ledger takes long, so its bytes are counted as they are copied.
        let uncounted = Mutex::new(bytes);
        let copied = |_, more: u64| {
            let mut uncounted = uncounted.lock();
            let more = more.min(*uncounted);
            *uncounted -= more;
            self.bookies[from].lock().moved(0, more, d.clock.mono());
        };
        let note = |to: &BookieRef| {
            let to = to.clone();
            async move { note_destination(d, id, &to).await == Ok(true) }.boxed()
        };
        let throttle = |bytes: u64| {
            tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / d.bookies.rebalance_rate as f64))
                .boxed()
        };
        let deps = RepairDeps {
            rpc: &*d.bookies.rpc,
            placement,
            owner,
            status: &|_| MemberStatus::Healthy,
            copied: &copied,
            note: &note,
            throttle: if self.plan.is_some() { Some(&throttle) } else { None },
        };
        let Outcome { ledger: new, stuck } = driver::move_off(&deps, ledger.clone(), from).await;
        *ledger = new;
        let uncounted = *uncounted.lock();
        let problem = stuck.map(|stuck| stuck.to_string());
        Some(Copied { from: from.clone(), bytes, uncounted, problem })
    }

    async fn publish(&self, owner: &str, batch: Batch<Vec<Copied>>) -> Result<(), MetaError> {
        for Stored { ledger, context, is_listed, .. } in batch.store(self.deps, &self.rng).await? {
            self.count(owner, ledger, context, is_listed.err().as_deref());
        }
        Ok(())
    }

    fn count(&self, owner: &str, ledger: LedgerId, copies: Vec<Copied>, unstored: Option<&str>) {
        for Copied { from, bytes, uncounted, problem } in copies {
            let mut progress = self.bookies[&from].lock();
            match unstored.or(problem.as_deref()) {
                None => progress.moved(1, uncounted, self.deps.clock.mono()),
                Some(why) => {
                    progress.not_moved(bytes - uncounted);
                    progress.failed(format!("ledger {ledger} of {owner} cannot be moved: {why}"));
                }
            }
        }
    }
}
