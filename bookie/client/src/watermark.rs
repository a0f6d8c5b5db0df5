//! Raises the *dead-id watermark*: a ledger id at or below which no ledger is open or can be created. Bookies
//! reject adds to such ledgers, so they can safely forget those ledgers' tombstones and fencing state.
//!
//! There are two keys, and both only increase. Every transaction that creates a ledger checks `wm_create`.
//! Bookies enforce `wm`. The steps must run in this order:
//! 1. Raise `wm_create`.
//! 2. List the ledgers, starting after step 1 has committed.
//! 3. Raise `wm` to just below the lowest open or recovering ledger, and at most to `wm_create`.
//!
//! A ledger created before step 1 appears in the listing, and a later creation fails. If the listing came
//! first, a ledger could be created between it and the raise, and bookies would reject its adds forever.
//!
//! A record that cannot be decoded counts as an open ledger.

use crate::ledgers::ID_LIFETIME;
use crate::ledgers::client::watermark_value;
use crate::record::{LedgerRecord, LedgerState};
use bytes::Bytes;
use geminga_common::clock::Mono;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome, list_all};
use std::collections::VecDeque;
use std::time::Duration;

/// The next metadata store operation that the `Raise` state machine asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Read a key.
    Get(String),
    /// Run a transaction.
    Txn(Txn),
    /// List all ledger records. The listing must start after this request, so that it includes every ledger
    /// created before.
    List,
    /// Finished. This watermark, the ledger id up to which bookies must reject adds, is committed and may be
    /// sent to them.
    Done(Option<LedgerId>),
}

/// The result of an [`Effect`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The value of the metadata key that `Effect::Get` read, if the key exists.
    Got(Option<Bytes>),
    /// Whether the transaction committed. Pass false for an unknown outcome; the key is then read again.
    Txn(bool),
    /// The result of listing all ledger records: the lowest id of a ledger that is not closed, if any.
    Listed(Option<LedgerId>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    ReadCreate,
    RaiseCreate,
    List,
    ReadWatermark,
    Raise,
    Done,
}

/// The state machine that first forbids new ledgers up to an id (metadata key `wm_create`), and then raises
/// the id up to which bookies reject adds (key `wm`). Several may run concurrently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Raise {
    keys: Keys,
    /// The ledger id up to which creation is to be forbidden. Once the open ledgers are listed, it is lowered
    /// to the id up to which bookies may reject adds.
    target: LedgerId,
    step: Step,
}

impl Raise {
    /// Starts retiring the ledger ids up to `target`. They may include ids that a process has reserved but
    /// not used; that process must then reserve new ones.
    #[must_use]
    pub fn new(keys: Keys, target: LedgerId) -> (Self, Effect) {
        let first = Effect::Get(keys.wm_create());
        (Self { keys, target, step: Step::ReadCreate }, first)
    }

    /// Handles the result of the previous effect and returns the next effect.
    pub fn on(&mut self, event: Event) -> Effect {
        match (self.step, event) {
            (Step::ReadCreate, Event::Got(known)) if decode(known.as_ref()) >= Some(self.target) => {
                self.list()
            }
            (Step::ReadCreate, Event::Got(known)) => {
                self.step = Step::RaiseCreate;
                Effect::Txn(raise(self.keys.wm_create(), known, self.target))
            }
            (Step::RaiseCreate, Event::Txn(true)) => self.list(),
            (Step::List, Event::Listed(lowest)) => {
                let below = match lowest {
                    Some(LedgerId(0)) => return self.done(None),
                    Some(id) => LedgerId(id.0 - 1),
                    None => self.target,
                };
                self.target = self.target.min(below);
                self.step = Step::ReadWatermark;
                Effect::Get(self.keys.wm())
            }
            (Step::ReadWatermark, Event::Got(known)) => match decode(known.as_ref()) {
                Some(now) if now >= self.target => self.done(Some(now)),
                _ => {
                    self.step = Step::Raise;
                    Effect::Txn(raise(self.keys.wm(), known, self.target))
                }
            },
            (Step::Raise, Event::Txn(true)) => self.done(Some(self.target)),
            (Step::Raise, Event::Txn(false)) => {
                self.step = Step::ReadWatermark;
                Effect::Get(self.keys.wm())
            }
            // After a lost race or an unexpected event, start again.
            _ if self.step != Step::Done => {
                self.step = Step::ReadCreate;
                Effect::Get(self.keys.wm_create())
            }
            _ => Effect::Done(None),
        }
    }

    fn list(&mut self) -> Effect {
        self.step = Step::List;
        Effect::List
    }

    fn done(&mut self, to: Option<LedgerId>) -> Effect {
        self.step = Step::Done;
        Effect::Done(to)
    }
}

fn raise(key: String, known: Option<Bytes>, to: LedgerId) -> Txn {
    let unchanged = match known {
        Some(value) => Compare::ValueIs(key.clone(), value),
        None => Compare::Absent(key.clone()),
    };
    Txn { compares: vec![unchanged], ops: vec![Op::put(key, watermark_value(to))] }
}

pub(crate) fn decode(value: Option<&Bytes>) -> Option<LedgerId> {
    let (version, word) = value?.split_first()?;
    (*version == 1).then_some(LedgerId(u64::from_be_bytes(word.try_into().ok()?)))
}

fn lowest_open(keys: &Keys, records: &[Record]) -> Option<LedgerId> {
    let closed = |record: &Record| {
        LedgerRecord::decode(&record.value)
            .is_ok_and(|found| matches!(found.state, LedgerState::Closed { .. }))
    };
    let living = records.iter().filter(|record| !closed(record));
    living.filter_map(|record| keys.ledger_of_key(&record.key)).min()
}

/// Forbids new ledgers with ids up to `target` (key `wm_create`). Then raises the id up to which bookies
/// reject adds (key `wm`) as far as open ledgers allow, and returns that id.
///
/// # Errors
/// The metadata store returned an error. A partial raise is safe.
pub async fn run(
    meta: &dyn MetadataStore,
    keys: &Keys,
    target: LedgerId,
) -> Result<Option<LedgerId>, MetaError> {
    let (mut machine, mut effect) = Raise::new(keys.clone(), target);
    loop {
        let event = match effect {
            Effect::Done(to) => return Ok(to),
            Effect::Get(key) => Event::Got(meta.get(&key).await?.map(|record| record.value)),
            Effect::List => Event::Listed(lowest_open(keys, &list_all(meta, &keys.ledgers_prefix()).await?)),
            Effect::Txn(txn) => match meta.txn(txn).await {
                Ok(outcome) => Event::Txn(matches!(outcome, TxnOutcome::Committed(_))),
                Err(MetaError::Unknown(_)) => Event::Txn(false),
                Err(error) => return Err(error),
            },
        };
        effect = machine.on(event);
    }
}

/// A history of the ledger id counter, used to choose a target for [`run`]: ids reserved so long ago that no
/// process will still create a ledger with them. Safety does not depend on this timing. If the estimate is
/// wrong, a creation fails and is retried with a new id.
#[derive(Clone, Debug, Default)]
pub struct LeaseHistory(VecDeque<(Mono, LedgerId)>);

impl LeaseHistory {
    /// The age at which a reserved ledger id is assumed to be out of use. A process may hold a block of ids
    /// for [`ID_LIFETIME`], and an id from it for as long again. The third lifetime is a margin.
    const LONG: Duration = ID_LIFETIME.saturating_mul(3);

    /// Records `next`, the first ledger id that no process has reserved. Returns the highest id that was
    /// reserved so long ago that it is assumed to be out of use, if any.
    pub fn saw(&mut self, now: Mono, next: LedgerId) -> Option<LedgerId> {
        self.0.push_back((now, next));
        while self.0.get(1).is_some_and(|(at, _)| *at + Self::LONG <= now) {
            self.0.pop_front();
        }
        let (at, next) = self.0.front()?;
        (*at + Self::LONG <= now).then_some(LedgerId(next.0.checked_sub(1)?))
    }
}

/// Reads the watermark: the ledger id up to which bookies must reject adds.
///
/// # Errors
/// The metadata store returned an error.
pub async fn current(meta: &dyn MetadataStore, keys: &Keys) -> Result<Option<LedgerId>, MetaError> {
    Ok(decode(meta.get(&keys.wm()).await?.map(|record| record.value).as_ref()))
}

#[cfg(test)]
mod tests;
