//! A bookie in the exhaustive model, with its requests and responses in flight. It does not store its slot
//! number, so two bookies with the same history are equal.
//!
//! An accepted write becomes durable in a separate sync step, and its response waits for that step. A crash
//! resets the store to its durable state. Requests from one caller stay in order, as `BookieRpc` guarantees.
//! Responses may be reordered.

use super::intern::{Interned, intern};
use super::ledger_client::{CALLERS, CallerId};
use crate::in_memory_bookies::store::Store;
use crate::rpc::{Add, AddError, BookieRef, ControlError, LedgerEnd, Tail};
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, Term};

pub(super) const LEDGER: LedgerId = LedgerId(1);

/// Returns the identity that all bookies of the model share. Only their ensemble positions distinguish them.
pub(super) fn a_bookie() -> BookieRef {
    BookieRef { id: BookieId::new("b").expect("a plain name"), incarnation: Incarnation(1) }
}

/// Returns the identity of the spare bookie, which can only take the first position.
pub(super) fn the_spare() -> BookieRef {
    BookieRef { incarnation: Incarnation(2), ..a_bookie() }
}

#[derive(PartialEq, Eq, Hash, Debug)]
pub(super) enum Request {
    Add { generation: u32, add: Add },
    Fence { term: Term, from: EntryId },
    FenceEnd(Term),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Answer {
    Added { generation: u32, ids: (EntryId, EntryId), result: Result<(), AddError> },
    Fenced(Result<Tail, ControlError>),
    Ended(Result<LedgerEnd, ControlError>),
}

impl Answer {
    fn to_add(generation: u32, add: &Add, result: Result<(), AddError>) -> Self {
        Self::Added { generation, ids: (add.entries[0].id, add.entries[add.entries.len() - 1].id), result }
    }

    /// Returns the timeout error that the caller sees if this response is late.
    pub(super) fn late(&self) -> Self {
        match *self {
            Self::Added { generation, ids, .. } => {
                Self::Added { generation, ids, result: Err(AddError::Unknown("late")) }
            }
            Self::Fenced(_) => Self::Fenced(Err(ControlError::Unknown("late"))),
            Self::Ended(_) => Self::Ended(Err(ControlError::Unknown("late"))),
        }
    }
}

impl Request {
    /// Returns the timeout error that the caller sees if this request is late.
    pub(super) fn late(&self) -> Answer {
        match self {
            Self::Add { generation, add } => Answer::to_add(*generation, add, Err(AddError::Unknown("late"))),
            Self::Fence { .. } => Answer::Fenced(Err(ControlError::Unknown("late"))),
            Self::FenceEnd(_) => Answer::Ended(Err(ControlError::Unknown("late"))),
        }
    }
}

/// The kinds of bookie response that can still affect a caller (the writer or a recovery). Once a caller has
/// started, this set only shrinks.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Relevant {
    All,
    Adds,
    Nothing,
}

/// An event that changes the state of a modelled bookie or of its messages in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Event {
    Sent(CallerId, Interned<Request>),
    /// The bookie executes the oldest request in flight from this caller (the writer or a recovery).
    Serves(CallerId),
    Syncs,
    Crashes,
    /// This response has reached its caller (the writer or a recovery) and is no longer in flight.
    Answered(CallerId, Interned<Answer>),
    /// Drops the messages that can no longer have any effect.
    Forgets([Relevant; CALLERS]),
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Bookie {
    live: Interned<Store>,
    pub(super) durable: Interned<Store>,
    /// Requests in flight, sorted by caller and in sending order for each caller.
    pub(super) requests: Vec<(CallerId, Interned<Request>)>,
    /// Responses that the bookie holds back until its next disk sync.
    held: Vec<(CallerId, Interned<Answer>)>,
    pub(super) answers: Vec<(CallerId, Interned<Answer>)>,
}

impl Bookie {
    pub(super) fn new() -> Self {
        let store = intern(Store::new(a_bookie()));
        Self { live: store, durable: store, requests: Vec::new(), held: Vec::new(), answers: Vec::new() }
    }

    /// Returns whether the bookie has state or responses that are not yet durable.
    pub(super) fn is_unsynced(&self) -> bool {
        self.live != self.durable || !self.held.is_empty()
    }

    pub(super) fn after(&self, event: Event) -> Self {
        let mut next = self.clone();
        match event {
            Event::Sent(caller_id, request) => next.requests.push((caller_id, request)),
            Event::Serves(caller_id) => next.serve(caller_id),
            Event::Syncs => {
                next.durable = next.live;
                next.answers.append(&mut next.held);
            }
            Event::Crashes => {
                next.live = next.durable;
                next.held.clear();
            }
            Event::Answered(caller_id, answer) => {
                let at =
                    self.answers.iter().position(|a| *a == (caller_id, answer)).expect("it was on its way");
                next.answers.remove(at);
            }
            Event::Forgets(hearing) => next.forget(hearing),
        }
        next.requests.sort_by_key(|(caller_id, _)| *caller_id);
        for answers in [&mut next.held, &mut next.answers] {
            answers.sort_by_key(|(caller_id, answer)| (*caller_id, answer.number()));
        }
        next
    }

    fn serve(&mut self, caller_id: CallerId) {
        let first = self.requests.iter().position(|(of, _)| *of == caller_id).expect("it was on its way");
        let mut store = Store::clone(&self.live);
        let answer = match &*self.requests.remove(first).1 {
            Request::Add { generation, add } => {
                Answer::to_add(*generation, add, store.add(&a_bookie(), add.clone()))
            }
            Request::Fence { term, from } => {
                Answer::Fenced(store.fence_tail(&a_bookie(), LEDGER, *term, *from))
            }
            Request::FenceEnd(term) => Answer::Ended(store.fence_end(&a_bookie(), LEDGER, *term)),
        };
        self.live = intern(store);
        match answer {
            Answer::Added { result: Err(_), .. } | Answer::Fenced(Err(_)) | Answer::Ended(Err(_)) => {
                self.answers.push((caller_id, intern(answer)))
            }
            _ => self.held.push((caller_id, intern(answer))),
        }
    }

    /// Drops responses that their recipient ignores, and requests whose only effect would be such a response.
    /// The bookie's durable term never decreases, so a request with a stale term will always be rejected.
    fn forget(&mut self, hearing: [Relevant; CALLERS]) {
        let durable = self.durable.term(LEDGER);
        self.requests.retain(|(caller_id, request)| match &**request {
            Request::Add { add, .. } => hearing[*caller_id] != Relevant::Nothing || add.term >= durable,
            Request::Fence { term, .. } | Request::FenceEnd(term) => {
                hearing[*caller_id] == Relevant::All || *term > durable
            }
        });
        for answers in [&mut self.held, &mut self.answers] {
            answers.retain(|(caller_id, answer)| match **answer {
                Answer::Added { .. } => hearing[*caller_id] != Relevant::Nothing,
                Answer::Fenced(_) | Answer::Ended(_) => hearing[*caller_id] == Relevant::All,
            });
        }
    }
}
