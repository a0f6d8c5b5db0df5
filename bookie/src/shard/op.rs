//! The requests to a shard, and their responses.

use super::cost;
use geminga_bookie_client::rpc::{Add, AddDone, AddError, ControlError};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::collections::BTreeMap;

pub(crate) type ControlDone = Box<dyn FnOnce(Result<(), ControlError>) + Send>;

/// The size and arrival time of an add, for metrics.
#[derive(Clone, Copy)]
pub(crate) struct AddSample {
    pub(crate) received: Mono,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

/// The callback of an add. Only a broker's adds have a sample; repair copies have none.
pub(crate) struct AddCallback {
    pub(crate) done: AddDone,
    pub(crate) sample: Option<AddSample>,
}

impl AddCallback {
    pub(crate) fn unmeasured(done: AddDone) -> Self {
        Self { done, sample: None }
    }
}

/// The callback that receives the result of an add or of a control operation, such as a fence.
pub(crate) enum Done {
    Add(AddCallback),
    Control(ControlDone),
}

/// A callback and its result, to be invoked when no lock is held.
pub(crate) type Answer = (Done, Result<(), AddError>);

pub(crate) fn answer((done, result): Answer) {
    match done {
        Done::Add(AddCallback { done, .. }) => done(result),
        Done::Control(done) => done(result.map_err(|error| match error {
            AddError::StaleTerm(term) => ControlError::StaleTerm(term),
            AddError::Tombstoned => ControlError::Tombstoned,
            AddError::Unknown(why) => ControlError::Unknown(why),
            _ => ControlError::Failed,
        })),
    }
}

/// A request to a shard. An add with `copies` set holds repair copies of a closed ledger, and the ledger's
/// term is neither checked nor changed.
pub(crate) enum Op {
    Add {
        add: Add,
        copies: bool,
        checked: Result<(), AddError>,
        stored: Option<Stored>,
        done: AddCallback,
    },
    /// A request that changes nothing and is answered once all earlier requests to the shard are durable.
    Barrier {
        done: ControlDone,
    },
    /// With `must_raise`, the ledger's current term is stale too.
    Fence {
        ledger: LedgerId,
        term: Term,
        must_raise: bool,
        done: ControlDone,
    },
    Seal {
        ledger: LedgerId,
        last: Option<EntryId>,
        done: ControlDone,
    },
    Delete {
        ledger: LedgerId,
        done: ControlDone,
    },
    Watermark {
        to: LedgerId,
        done: ControlDone,
    },
}

impl Op {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Op::Add { add, .. } => 64 + add.entries.iter().map(cost).sum::<usize>(),
            _ => 64,
        }
    }

    /// The ledger, unless the request concerns the whole shard.
    pub(crate) fn ledger(&self) -> Option<LedgerId> {
        match self {
            Op::Add { add, .. } => Some(add.ledger),
            Op::Fence { ledger, .. } | Op::Seal { ledger, .. } | Op::Delete { ledger, .. } => Some(*ledger),
            Op::Barrier { .. } | Op::Watermark { .. } => None,
        }
    }

    pub(crate) fn sample(&self) -> Option<AddSample> {
        match self {
            Op::Add { done, .. } => done.sample,
            _ => None,
        }
    }

    pub(crate) fn refuse(self, error: AddError) -> Answer {
        match self {
            Op::Add { done, .. } => (Done::Add(done), Err(error)),
            Op::Fence { done, .. }
            | Op::Seal { done, .. }
            | Op::Delete { done, .. }
            | Op::Barrier { done }
            | Op::Watermark { done, .. } => (Done::Control(done), Err(error)),
        }
    }
}

/// The checksums of those entries of an add that segments already hold, for detecting duplicates. Outdated as
/// soon as the shard's number of completed flushes differs from `flushes`.
pub(crate) struct Stored {
    pub(crate) flushes: u64,
    pub(crate) crcs: BTreeMap<EntryId, u32>,
}

/// What a shard did with a request: queued it for the journal, answered it, or handed it back.
pub(crate) enum Admitted {
    /// The request was accepted. It is answered when its journal write is durable.
    Queued,
    /// The request needs no journal write, for example because it was rejected. The caller delivers this
    /// answer.
    Answered(Answer),
    /// The add may repeat entries that are already in segments. The caller must look them up and submit it
    /// again.
    Lookup(Op),
    /// The write cache or the journal is full. Retry after a flush or a new journal file.
    Blocked(Op),
}
