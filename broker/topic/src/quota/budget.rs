//! The publish budget: the bytes of messages that wait to be stored, shared fairly between tenants.
//!
//! Everything behind the budget is first in, first out: the topic's mailbox, the streams to the bookies and
//! their journals. So a message waits for all bytes that were admitted before it, and the budget keeps that
//! amount small:
//!
//! - A tenant that publishes alone may use the whole budget.
//! - While others publish too, a tenant may have one *window* of recent bytes in flight. The rest of its
//!   flood waits in its own sockets.
//! - Bytes that have been in flight for long no longer count against the window, so that one stalled topic
//!   does not stop the tenant's other topics. A tenant can then hold up to half of the budget.
//! - When the budget is used up, the waiting tenant that holds the least goes first.
//!
//! A request is always granted if its tenant, or the broker, holds nothing that counts against the limit in
//! question. A request that is larger than the limit could not be served otherwise.

use geminga_common::clock::{Clock, Mono};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Bytes count against a window in the period in which they were granted, and in the next one.
const PERIOD: Duration = Duration::from_millis(100);
/// A tenant limits the others for this long after its last send.
const ACTIVE: Duration = Duration::from_secs(10);

struct Waiter {
    /// Orders the waiters of tenants that hold the same amount.
    ticket: u64,
    bytes: u64,
    share: BudgetShare,
    grant: oneshot::Sender<PublishPermit>,
}

/// The bytes that one tenant holds, and its waiting requests in order.
#[derive(Default)]
struct Account {
    held: u64,
    /// For the latest even and odd period: its number, and the bytes from it that are still held.
    recent: [(u64, u64); 2],
    waiters: VecDeque<Waiter>,
}

impl Account {
    fn recent_bytes(&self, now: Mono) -> u64 {
        self.recent.iter().filter(|(period, _)| period + 1 >= period_of(now)).map(|(_, bytes)| bytes).sum()
    }
}

fn period_of(now: Mono) -> u64 {
    now.as_millis() as u64 / PERIOD.as_millis() as u64
}

/// Whether `bytes` may be added to `used`.
fn fits(used: u64, bytes: u64, limit: u64) -> bool {
    used == 0 || used.saturating_add(bytes) <= limit
}

#[derive(Default)]
struct State {
    limit: u64,
    window: u64,
    used: u64,
    accounts: BTreeMap<u64, Account>,
    /// The accounts that have waiters.
    waiting: BTreeSet<u64>,
    /// The two accounts that sent most recently and the time of their last send, latest first.
    senders: [Option<(u64, Mono)>; 2],
    next_id: u64,
}

impl State {
    fn record_send(&mut self, id: u64, now: Mono) {
        if self.senders[0].is_some_and(|(latest, _)| latest != id) {
            self.senders[1] = self.senders[0];
        }
        self.senders[0] = Some((id, now));
    }

    /// Whether a tenant's own limits allow `bytes` more.
    fn is_within_share(&self, id: u64, account: &Account, bytes: u64, now: Mono) -> bool {
        let is_alone = !self.senders.iter().flatten().any(|(other, at)| *other != id && now < *at + ACTIVE);
        is_alone
            || (fits(account.recent_bytes(now), bytes, self.window)
                && fits(account.held, bytes, self.limit / 2))
    }

    fn grant(&mut self, share: BudgetShare, bytes: u64, now: Mono) -> PublishPermit {
        let account = self.accounts.entry(share.0.id).or_default();
        let period = period_of(now);
        let recent = &mut account.recent[(period % 2) as usize];
        *recent = (period, bytes + if recent.0 == period { recent.1 } else { 0 });
        account.held += bytes;
        self.used += bytes;
        PublishPermit { share, bytes, period }
    }

    fn release(&mut self, permit: &PublishPermit) {
        let account = self.accounts.entry(permit.share.0.id).or_default();
        let recent = &mut account.recent[(permit.period % 2) as usize];
        if recent.0 == permit.period {
            recent.1 -= permit.bytes;
        }
        account.held -= permit.bytes;
        self.used -= permit.bytes;
    }

    /// Removes the next waiter that can be served or was cancelled.
    fn next_waiter(&mut self, now: Mono) -> Option<Waiter> {
        let fronts = self.waiting.iter().filter_map(|id| {
            let account = self.accounts.get(id)?;
            let front = account.waiters.front()?;
            let is_live = !front.grant.is_closed();
            let is_ready = !is_live || self.is_within_share(*id, account, front.bytes, now);
            is_ready.then_some((is_live, account.held, front.ticket, *id, front.bytes))
        });
        let (is_live, _, _, id, bytes) = fronts.min()?;
        // No smaller request overtakes this one, or a large message could wait forever.
        if is_live && !fits(self.used, bytes, self.limit) {
            return None;
        }
        let waiters = &mut self.accounts.get_mut(&id)?.waiters;
        if waiters.len() == 1 {
            self.waiting.remove(&id);
        }
        waiters.pop_front()
    }
}

struct Shared {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

impl Shared {
    /// Applies `change`, and then serves the waiters that fit.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut served = Vec::new();
        {
            let mut state = self.state.lock();
            change(&mut state);
            if state.waiting.is_empty() {
                return;
            }
            let now = self.clock.mono();
            while let Some(Waiter { bytes, share, grant, .. }) = state.next_waiter(now) {
                let bytes = if grant.is_closed() { 0 } else { bytes };
                served.push((grant, state.grant(share, bytes, now)));
            }
        }
        // Send without the lock: the permit of a cancelled waiter is dropped here, which takes it.
        for (grant, permit) in served {
            let _cancelled = grant.send(permit);
        }
    }
}

/// The publish budget of a broker.
pub(super) struct PublishBudget(Arc<Shared>);

impl PublishBudget {
    pub(super) fn new(limit: u64, window: u64, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Shared { clock, state: Mutex::new(State { limit, window, ..State::default() }) }))
    }

    /// Opens the account of one more tenant.
    pub(super) fn share(&self) -> BudgetShare {
        let mut state = self.0.state.lock();
        state.next_id += 1;
        BudgetShare(Arc::new(AccountHandle { budget: self.0.clone(), id: state.next_id }))
    }
}

struct AccountHandle {
    budget: Arc<Shared>,
    id: u64,
}

impl Drop for AccountHandle {
    fn drop(&mut self) {
        // Permits and waiters hold this handle, so the account is empty.
        self.budget.state.lock().accounts.remove(&self.id);
    }
}

/// A tenant's access to the budget of each storage class. They are separate, so that a slow object store delays no topic
/// on bookies.
pub type BudgetShares = Arc<[BudgetShare; 2]>;

/// One tenant's access to the publish budget. Cheap to clone.
#[derive(Clone)]
pub struct BudgetShare(Arc<AccountHandle>);

impl BudgetShare {
    /// Acquires `bytes`. A tenant's requests are served in order. Cancel-safe.
    pub async fn take(&self, bytes: u64) -> PublishPermit {
        let mut granted = match self.take_or_queue(bytes) {
            Ok(permit) => return permit,
            Err(granted) => granted,
        };
        loop {
            self.0.budget.update(|_| {});
            // A window also opens when its bytes grow old, and no release announces that.
            if let Ok(permit) = tokio::time::timeout(PERIOD, &mut granted).await {
                return permit.expect("a waiter leaves the queue only with a permit");
            }
        }
    }

    fn take_or_queue(&self, bytes: u64) -> Result<PublishPermit, oneshot::Receiver<PublishPermit>> {
        let AccountHandle { budget, id } = &*self.0;
        let mut state = budget.state.lock();
        // Read the clock under the lock, so that periods never go back.
        let now = budget.clock.mono();
        state.record_send(*id, now);
        let is_free = state.waiting.is_empty()
            && fits(state.used, bytes, state.limit)
            && state.accounts.get(id).is_none_or(|account| state.is_within_share(*id, account, bytes, now));
        if is_free {
            return Ok(state.grant(self.clone(), bytes, now));
        }
        let (grant, granted) = oneshot::channel();
        state.next_id += 1;
        let waiter = Waiter { ticket: state.next_id, bytes, share: self.clone(), grant };
        state.accounts.entry(*id).or_default().waiters.push_back(waiter);
        state.waiting.insert(*id);
        Err(granted)
    }
}

/// Bytes of the publish budget. Dropping the permit releases them.
pub struct PublishPermit {
    share: BudgetShare,
    bytes: u64,
    /// The period in which the bytes were granted.
    period: u64,
}

impl PublishPermit {
    /// A permit of the same tenant that holds no bytes.
    pub fn empty(&self) -> Self {
        Self { share: self.share.clone(), bytes: 0, period: self.period }
    }
}

impl Drop for PublishPermit {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.share.0.budget.update(|state| state.release(self));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt as _, poll};
    use geminga_common::clock::ManualClock;
    use std::pin::pin;

    /// A budget of 100 bytes with a window of 10, and two tenants.
    fn budget() -> (Arc<ManualClock>, BudgetShare, BudgetShare) {
        let clock = Arc::new(ManualClock::default());
        let budget = PublishBudget::new(100, 10, clock.clone());
        (clock, budget.share(), budget.share())
    }

    fn try_take(share: &BudgetShare, bytes: u64) -> Option<PublishPermit> {
        share.take(bytes).now_or_never()
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_that_is_alone_gets_the_whole_budget_or_one_larger_request() {
        let (clock, flood, quiet) = budget();
        drop(try_take(&quiet, 1));
        clock.advance(ACTIVE);
        let held: Vec<_> = std::iter::from_fn(|| try_take(&flood, 10)).collect();
        assert_eq!(held.len(), 10);
        let mut large = pin!(flood.take(500));
        assert!(poll!(&mut large).is_pending());
        drop(held);
        assert!(poll!(&mut large).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_held_to_its_window_while_a_quiet_tenant_passes() {
        let (_, flood, quiet) = budget();
        drop(try_take(&quiet, 1));
        let first = try_take(&flood, 5).unwrap();
        let _second = try_take(&flood, 5).unwrap();
        let mut third = pin!(flood.take(5));
        let mut fourth = pin!(flood.take(1));
        assert!(poll!(&mut third).is_pending() && poll!(&mut fourth).is_pending());
        assert!(try_take(&quiet, 30).is_some(), "one request may exceed the window");
        drop(first);
        let granted = poll!(&mut third);
        assert!(granted.is_ready() && poll!(&mut fourth).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_goes_before_the_tenant_that_has_filled_the_budget() {
        let (_, flood, quiet) = budget();
        let mut held: Vec<_> = std::iter::from_fn(|| try_take(&flood, 10)).collect();
        let mut more = pin!(flood.take(10));
        let mut newcomer = pin!(quiet.take(10));
        assert!(poll!(&mut more).is_pending() && poll!(&mut newcomer).is_pending());
        held.pop();
        assert!(poll!(&mut newcomer).is_ready() && poll!(&mut more).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_bytes_leave_the_window_and_fill_at_most_half_of_the_budget() {
        let (clock, stalled, quiet) = budget();
        drop(try_take(&quiet, 1));
        let mut held = vec![try_take(&stalled, 10).unwrap()];
        for _ in 0..4 {
            let mut next = pin!(stalled.take(10));
            clock.advance(PERIOD);
            assert!(poll!(&mut next).is_pending());
            clock.advance(PERIOD);
            held.push(next.await);
        }
        clock.advance(2 * PERIOD);
        assert!(try_take(&stalled, 10).is_none() && try_take(&quiet, 50).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_requests_leave_nothing_behind() {
        let (_, tenant, _) = budget();
        let budget = tenant.0.budget.clone();
        let held = try_take(&tenant, 100);
        assert!(try_take(&tenant, 100).is_none());
        let mut granted_but_not_collected = Box::pin(tenant.take(100));
        assert!(poll!(&mut granted_but_not_collected).is_pending());
        drop(held);
        drop(granted_but_not_collected);
        drop(tenant);
        let state = budget.state.lock();
        assert_eq!((state.used, state.accounts.len(), state.waiting.len()), (0, 0, 0));
    }
}
