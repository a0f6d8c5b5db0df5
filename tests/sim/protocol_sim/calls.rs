//! Request and response types for simulated calls, and their timeouts.

use crate::fake_metadata::MetaReply;
use crate::plan::{SECOND, Us};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{
    Add, AddError, ControlError, IdRange, LedgerStat, Presence, Read, ReadAnswer, Replicate, ReplicateError,
    Replicated, Tail, UnknownReason,
};
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::MetaError;

/// A call to a bookie.
#[derive(Clone, Debug)]
pub(crate) enum Req {
    Add(Add),
    Fence {
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    },
    Read(Box<Read>),
    Seal {
        ledger: LedgerId,
        last: Option<EntryId>,
    },
    Delete {
        ledger: LedgerId,
    },
    Stat {
        ledger: LedgerId,
    },
    Presence {
        ledger: LedgerId,
        ids: IdRange,
    },
    Replicate(Replicate),
    /// From a bookie to its own store: entries fetched for a repair.
    Copies {
        ledger: LedgerId,
        entries: Vec<Entry>,
    },
    /// From a bookie to its own store: the ledger id up to which it must reject adds, read from metadata.
    Watermark {
        to: LedgerId,
    },
}

/// The result of a call.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Add(Result<(), AddError>),
    Tail(Result<Tail, ControlError>),
    Control(Result<(), ControlError>),
    Stat(Result<LedgerStat, ControlError>),
    Presence(Result<Presence, ControlError>),
    Replicated(Result<Replicated, ReplicateError>),
    Read(ReadAnswer),
    Meta(Result<MetaReply, MetaError>),
    Slept,
}

impl Req {
    /// The call's timeout, after which its outcome is unknown.
    pub(crate) fn patience(&self) -> Us {
        match self {
            Self::Add(_) | Self::Copies { .. } => 5 * SECOND,
            Self::Read(_) => 3 * SECOND,
            // A long timeout is enough for a fence, because ledger recovery has its own, much shorter
            // deadline.
            Self::Fence { .. } => 30 * SECOND,
            Self::Seal { .. } | Self::Delete { .. } | Self::Stat { .. } => 10 * SECOND,
            Self::Presence { .. } | Self::Watermark { .. } => 10 * SECOND,
            Self::Replicate(_) => 20 * SECOND,
        }
    }

    /// Returns this request's response from a bookie that fails it with `error`.
    pub(crate) fn failed(&self, error: ControlError) -> Outcome {
        match self {
            Self::Add(_) | Self::Copies { .. } => Outcome::Add(Err(match error {
                ControlError::WrongIncarnation => AddError::WrongIncarnation,
                ControlError::Unknown(why) => AddError::Unknown(why),
                _ => AddError::Failed,
            })),
            Self::Read(_) => Outcome::Read(ReadAnswer::Unknown(match error {
                ControlError::WrongIncarnation => UnknownReason::WrongIncarnation,
                _ => UnknownReason::Unreachable,
            })),
            Self::Fence { .. } => Outcome::Tail(Err(error)),
            Self::Seal { .. } | Self::Delete { .. } | Self::Watermark { .. } => Outcome::Control(Err(error)),
            Self::Stat { .. } => Outcome::Stat(Err(error)),
            Self::Presence { .. } => Outcome::Presence(Err(error)),
            Self::Replicate(_) => Outcome::Replicated(Err(error.into())),
        }
    }
}
