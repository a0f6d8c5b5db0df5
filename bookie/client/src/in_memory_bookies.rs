//! In-memory bookies for tests: several [`store::Store`]s behind one [`BookieRpc`]. Faults can be set per
//! bookie. In stepping mode, a call is delivered only when the test says so.
//!
//! Calls run under one lock. Their callbacks run on the caller's thread after the lock is released, so they
//! may re-enter.

pub mod store;
#[cfg(test)]
mod tests;

use crate::entry::Entry;
use crate::grpc::health::Health;
use crate::repair::pull::{Sink, pull};
use crate::rpc::{
    Add, AddDone, AddError, BookieRef, BookieRpc, ControlError, IdRange, LedgerEnds, LedgerStat, Presence,
    Read, ReadAnswer, Replicate, ReplicateError, Replicated, Tail, UnknownReason,
};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, Term};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use store::Store;

/// Faults of one bookie. All off by default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// Calls fail immediately with an unknown outcome and are not executed.
    pub down: bool,
    /// Calls are executed, but their responses are held until [`MemoryBookies::release`].
    pub hold_answers: bool,
    /// Calls are executed, but the caller sees an unknown outcome.
    pub lose_answers: bool,
    /// Adds fail with this error.
    pub refuse_adds: Option<AddError>,
    /// Delay of each response. Requires a Tokio runtime.
    pub delay: Duration,
}

/// The storage of the bookie that a call reached, or `None` if the bookie is down.
type Reached<'a> = Option<&'a mut Store>;
/// Delivers the result of an executed call to its caller.
type Answer = Box<dyn FnOnce() + Send>;
/// Executes a call on a bookie's storage. If the `bool` is true, the response is lost: the caller sees an
/// unknown outcome regardless of the result.
type Call = Box<dyn FnOnce(Reached<'_>, bool) -> Answer + Send>;

struct Bookie {
    store: Store,
    faults: Faults,
    held: VecDeque<Answer>,
}

/// A call that waits until the test delivers it (stepping mode).
struct Underway {
    to: BookieId,
    what: String,
    call: Call,
}

#[derive(Default)]
struct World {
    bookies: BTreeMap<BookieId, Bookie>,
    stepping: bool,
    underway: Vec<Underway>,
    adds: u64,
}

/// A set of in-memory bookies for tests. Clones share the same bookies.
#[derive(Clone, Default)]
pub struct MemoryBookies {
    world: Arc<Mutex<World>>,
    tasks: TaskGroup,
    /// What [`BookieRpc::measured_health`] returns. Only the test feeds it.
    pub health: Option<Arc<Health>>,
}

impl MemoryBookies {
    /// `count` empty bookies named `bookie-0` and so on, incarnation 1.
    #[must_use]
    pub fn new(count: usize) -> Self {
        let bookies = Self::default();
        for i in 0..count {
            let id = BookieId::new(&format!("bookie-{i}")).expect("a plain name");
            let store = Store::new(BookieRef { id: id.clone(), incarnation: Incarnation(1) });
            let bookie = Bookie { store, faults: Faults::default(), held: VecDeque::new() };
            bookies.world.lock().bookies.insert(id, bookie);
        }
        bookies
    }

    /// Returns the id and current incarnation of every bookie.
    #[must_use]
    pub fn refs(&self) -> Vec<BookieRef> {
        self.world.lock().bookies.values().map(|b| b.store.me().clone()).collect()
    }

    /// Changes a bookie's faults.
    pub fn faults(&self, id: &BookieId, change: impl FnOnce(&mut Faults)) {
        if let Some(bookie) = self.world.lock().bookies.get_mut(id) {
            change(&mut bookie.faults);
        }
    }

    /// Runs `look` directly on a bookie's storage, to inspect or modify it.
    pub fn with_store<T>(&self, id: &BookieId, look: impl FnOnce(&mut Store) -> T) -> Option<T> {
        self.world.lock().bookies.get_mut(id).map(|bookie| look(&mut bookie.store))
    }

    /// Erases a bookie's data. With `new_incarnation` it gets a new incarnation, as a real bookie must.
    /// Without it, the bookie hides the loss.
    pub fn wipe(&self, id: &BookieId, new_incarnation: bool) {
        self.with_store(id, |store| store.wipe(new_incarnation));
    }

    /// How many `add` calls were made, to any bookie.
    #[must_use]
    pub fn adds(&self) -> u64 {
        self.world.lock().adds
    }

    /// Delivers a bookie's held responses and stops holding new ones.
    pub fn release(&self, id: &BookieId) {
        let held = match self.world.lock().bookies.get_mut(id) {
            Some(bookie) => {
                bookie.faults.hold_answers = false;
                std::mem::take(&mut bookie.held)
            }
            None => return,
        };
        held.into_iter().for_each(|answer| answer());
    }

    /// Turns stepping mode on or off. While it is on, each bookie call waits until the test passes it to
    /// [`Self::deliver`]. Turning it off does not deliver the waiting calls.
    pub fn stepping(&self, on: bool) {
        self.world.lock().stepping = on;
    }

    /// Returns the destination and description of each call that waits for the test to deliver it, in call
    /// order.
    #[must_use]
    pub fn underway(&self) -> Vec<(BookieId, String)> {
        self.world.lock().underway.iter().map(|u| (u.to.clone(), u.what.clone())).collect()
    }

    /// Delivers the waiting call at `index`.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn deliver(&self, index: usize) {
        let Underway { to, call, .. } = self.world.lock().underway.remove(index);
        self.arrive(&to, call);
    }

    /// Drops the waiting call at `index`. Its caller sees an unknown outcome.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn lose(&self, index: usize) {
        let Underway { call, .. } = self.world.lock().underway.remove(index);
        call(None, false)();
    }

    fn submit(&self, to: &BookieRef, what: String, call: Call) {
        let mut world = self.world.lock();
        if world.stepping {
            world.underway.push(Underway { to: to.id.clone(), what, call });
            return;
        }
        drop(world);
        self.arrive(&to.id, call);
    }

    fn arrive(&self, to: &BookieId, call: Call) {
        let mut world = self.world.lock();
        let (answer, delay) = match world.bookies.get_mut(to) {
            Some(bookie) if !bookie.faults.down => {
                let answer = call(Some(&mut bookie.store), bookie.faults.lose_answers);
                if bookie.faults.hold_answers {
                    bookie.held.push_back(answer);
                    return;
                }
                (answer, bookie.faults.delay)
            }
            _ => (call(None, false), Duration::ZERO),
        };
        drop(world);
        if delay.is_zero() {
            return answer();
        }
        self.tasks.spawn("slow-bookie", OnFailure::Log, async move {
            tokio::time::sleep(delay).await;
            answer();
        });
    }

    /// Submits a call that executes `run` on a bookie's storage. The future yields the result, or `unknown()`
    /// if the bookie is down or the response is lost.
    fn ask<T: Send + 'static>(
        &self,
        to: &BookieRef,
        what: String,
        unknown: fn() -> T,
        run: impl FnOnce(&mut Store, &BookieRef) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (sender, answer) = oneshot::channel();
        let me = to.clone();
        let call: Call = Box::new(move |reached, lost| {
            let result = reached.map(|store| run(store, &me)).filter(|_| !lost).unwrap_or_else(unknown);
            // The caller may have dropped its future.
            Box::new(move || drop(sender.send(result)))
        });
        self.submit(to, what, call);
        answer.map(move |result| result.unwrap_or_else(|_| unknown())).boxed()
    }
}

impl BookieRpc for MemoryBookies {
    fn measured_health(&self) -> Option<&Health> {
        self.health.as_deref()
    }

    fn add(&self, to: &BookieRef, add: Add, done: AddDone) {
        let mut world = self.world.lock();
        world.adds += 1;
        let refuse = world.bookies.get(&to.id).and_then(|b| b.faults.refuse_adds.clone());
        drop(world);
        let what = format!("add {} entries to ledger {}", add.entries.len(), add.ledger);
        let me = to.clone();
        let call: Call = Box::new(move |reached, lost| {
            let result = match (reached, refuse) {
                (None, _) => Err(AddError::Unknown("unreachable")),
                (Some(_), Some(error)) => Err(error),
                (Some(store), None) => store.add(&me, add),
            };
            let result = if lost { Err(AddError::Unknown("answer lost")) } else { result };
            Box::new(move || done(result))
        });
        self.submit(to, what, call);
    }

    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer> {
        let what = format!("read {}:{}", read.ledger, read.first);
        let unknown = || ReadAnswer::Unknown(UnknownReason::Unreachable);
        self.ask(to, what, unknown, move |store, me| store.read(me, read))
    }

    fn fence_tail(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> BoxFuture<'static, Result<Tail, ControlError>> {
        let what = format!("fence ledger {ledger} at term {term}");
        let unknown = || Err(ControlError::Unknown("unreachable"));
        self.ask(to, what, unknown, move |store, me| store.fence_tail(me, ledger, term, from))
    }

    fn fence_many(
        &self,
        to: &BookieRef,
        fences: Vec<(LedgerId, Term)>,
    ) -> BoxFuture<'static, Result<LedgerEnds, ControlError>> {
        let unknown = || Err(ControlError::Unknown("unreachable"));
        self.ask(to, format!("fence {} ledgers", fences.len()), unknown, move |store, me| {
            Ok(fences.into_iter().map(|(ledger, term)| store.fence_end(me, ledger, term)).collect())
        })
    }

    fn seal(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> BoxFuture<'static, Result<(), ControlError>> {
        let unknown = || Err(ControlError::Unknown("unreachable"));
        self.ask(to, format!("seal ledger {ledger}"), unknown, move |store, me| store.seal(me, ledger, last))
    }

    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<(), ControlError>> {
        let unknown = || Err(ControlError::Unknown("unreachable"));
        self.ask(to, format!("delete ledger {ledger}"), unknown, move |store, me| store.delete(me, ledger))
    }

    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<LedgerStat, ControlError>> {
        let unknown = || Err(ControlError::Unknown("unreachable"));
        self.ask(to, format!("stat ledger {ledger}"), unknown, move |store, me| store.stat(me, ledger))
    }

    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>> {
        let sink = Copies { bookies: self.clone(), me: to.clone() };
        async move { pull(&sink.bookies, &sink, &request).await }.boxed()
    }

    fn presence(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        ids: IdRange,
    ) -> BoxFuture<'static, Result<Presence, ControlError>> {
        let unknown = || Err(ControlError::Unknown("unreachable"));
        let what = format!("list the stored entries of ledger {ledger}");
        self.ask(to, what, unknown, move |store, me| store.presence(me, ledger, ids))
    }
}

/// The in-memory bookie to which a repair writes the entries that it copies.
struct Copies {
    bookies: MemoryBookies,
    me: BookieRef,
}

impl Sink for Copies {
    fn me(&self) -> BookieRef {
        self.me.clone()
    }

    fn presence(&self, ledger: LedgerId, ids: IdRange) -> BoxFuture<'_, Result<Presence, ControlError>> {
        BookieRpc::presence(&self.bookies, &self.me, ledger, ids)
    }

    fn store(&self, ledger: LedgerId, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), AddError>> {
        let unknown = || Err(AddError::Unknown("unreachable"));
        let what = format!("store {} copied entries of ledger {ledger}", entries.len());
        self.bookies.ask(&self.me, what, unknown, move |store, me| store.store_copies(me, ledger, entries))
    }
}
