//! The error code of each storage error.

use crate::cursor::{self, Failed, WriteError};
use crate::managed_ledger::side::SideError;
use crate::managed_ledger::{self as ml, PoisonReason, ReadError};
use geminga_bookie_client::ledgers::{self, AppendError, CreateError, RecoverError};
use geminga_common::error::{Code, Coded};

/// The code of a failed append.
pub fn append(error: &AppendError) -> Code {
    match error {
        AppendError::DiskFull => Code::DISK_FULL,
        AppendError::NotEnoughBookies => Code::NOT_ENOUGH_BOOKIES,
        AppendError::TooLarge { .. } => Code::MESSAGE_TOO_LARGE,
        AppendError::Fenced => Code::LEDGER_FENCED,
        AppendError::Stalled => Code::OBJECT_STORE_UNAVAILABLE,
        AppendError::Closed => Code::PERSISTENCE,
    }
}

/// The code of a ledger that could not be created.
pub fn create(error: &CreateError) -> Code {
    match error {
        CreateError::NotEnoughBookies { .. } => Code::NOT_ENOUGH_BOOKIES,
        CreateError::ObjectStore(failure) => failure.code,
    }
}

fn recover(error: &RecoverError) -> Code {
    match error {
        RecoverError::Metadata(error) => error.code(),
        RecoverError::NoRecord(_) => Code::LEDGER_NOT_FOUND,
        RecoverError::Superseded(_) | RecoverError::NotOwner(_) => Code::LEDGER_FENCED,
        RecoverError::Undecided(..) => Code::NOT_ENOUGH_BOOKIES,
        RecoverError::ObjectStore(_, failure) => failure.code,
        RecoverError::Damaged(..) => Code::ONLY_COPY_DAMAGED,
    }
}

impl Coded for WriteError {
    fn code(&self) -> Code {
        match self {
            Self::AlreadyExists => Code::CONFLICT,
            Self::NoSuchCursor(_) => Code::SUBSCRIPTION_NOT_FOUND,
            Self::TooLarge { .. } => Code::TOO_LARGE_TO_STORE,
            Self::Busy => Code::TOO_MANY_REQUESTS,
            Self::Failed(Failed::Writer(error)) => append(error),
            Self::Failed(Failed::Lost) => Code::NOT_OWNER,
            Self::Failed(Failed::NoLedger(error)) => create(error),
            Self::Failed(Failed::Unavailable) => Code::NOT_ENOUGH_BOOKIES,
            Self::Failed(Failed::Closed) => Code::SUBSCRIPTION_FENCED,
        }
    }
}

impl Coded for cursor::OpenError {
    fn code(&self) -> Code {
        match self {
            Self::Metadata(error) => error.code(),
            Self::Recover(error) => recover(error),
            Self::Read { error: geminga_bookie_client::ledgers::ReadError::Damaged(..), .. } => {
                Code::ONLY_COPY_DAMAGED
            }
            Self::Read { error: ledgers::ReadError::ObjectStore(_, failure), .. } => failure.code,
            Self::Read { .. } => Code::PERSISTENCE,
            Self::Chain(_) | Self::NotOurs(..) | Self::Replay(_) => Code::RECORD_UNREADABLE,
            Self::Lost => Code::NOT_OWNER,
        }
    }
}

impl Coded for ml::OpenError {
    fn code(&self) -> Code {
        match self {
            Self::NotFound => Code::TOPIC_NOT_FOUND,
            Self::CreationLost => Code::CONFLICT,
            Self::NotOwner => Code::NOT_OWNER,
            Self::Recovery(error) => recover(error),
            Self::LedgerLost => Code::DATA_LOSS,
            Self::Record(_) => Code::RECORD_UNREADABLE,
            Self::Metadata(error) => error.code(),
            Self::OutcomeUnknown => Code::METADATA_UNKNOWN,
        }
    }
}

impl Coded for ReadError {
    fn code(&self) -> Code {
        match self {
            Self::Trimmed(_) => Code::INVALID_POSITION,
            Self::Unavailable(_) => Code::PERSISTENCE,
            Self::Corrupt(..) => Code::ONLY_COPY_DAMAGED,
            Self::ObjectStore(_, code, _) | Self::Unlisted(code, _) => *code,
            Self::Unconvertible(..) => Code::MESSAGE_UNREADABLE,
            Self::NoObjectStore(_) => Code::OBJECT_STORE_NOT_CONFIGURED,
            Self::Missing(_) => Code::DATA_LOSS,
            Self::Lost(..) => Code::LOST_FOR_GOOD,
        }
    }
}

impl Coded for ml::ChangeError {
    fn code(&self) -> Code {
        match self {
            Self::MetadataUnavailable => Code::METADATA_UNAVAILABLE,
            Self::Terminated => Code::TOPIC_TERMINATED,
            Self::Offload(_) => Code::PRECONDITION_FAILED,
            Self::Dead => Code::TOPIC_FENCED,
        }
    }
}

impl Coded for PoisonReason {
    fn code(&self) -> Code {
        match self {
            Self::RecordLost => Code::NOT_OWNER,
            Self::Writer(error) => append(error),
            Self::OutcomeUnknown => Code::METADATA_UNKNOWN,
        }
    }
}

impl Coded for SideError {
    fn code(&self) -> Code {
        match self {
            Self::Metadata(error) => error.code(),
            Self::NotOwner => Code::TOPIC_FENCED,
            Self::Create(error) => create(error),
            Self::Append(error) => append(error),
            Self::Read(_, ledgers::ReadError::Unavailable(_)) => Code::PERSISTENCE,
            Self::Read(_, ledgers::ReadError::ObjectStore(_, failure)) => failure.code,
            Self::Read(..) | Self::Corrupt => Code::DATA_LOSS,
        }
    }
}
