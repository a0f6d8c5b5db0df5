//! Which code a failure of storage or metadata has, so that REST and the wire tell it beside the reason.

use super::TopicError;
use crate::managed_ledger::ReadError;
use geminga_common::error::Coded;
use geminga_common::metadata::MetaError;

pub(crate) use geminga_broker_storage::codes::append;

impl TopicError {
    /// A failure of the ledgers below.
    pub(crate) fn storage(error: &impl Coded) -> Self {
        Self::Persistence(error.code(), error.to_string())
    }

    /// A failed read. What is lost for good is no failure of storage, and tells its code itself.
    pub(crate) fn read(error: &ReadError) -> Self {
        match error {
            ReadError::Lost(..) => Self::Lost(error.to_string()),
            error => Self::storage(error),
        }
    }

    /// A failure of metadata.
    pub(crate) fn metadata(error: &MetaError) -> Self {
        Self::Metadata(error.code(), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::{self, Failed, WriteError};
    use crate::managed_ledger as ml;
    use geminga_bookie_client::ledgers::{AppendError, RecoverError};

    #[test]
    fn what_went_wrong_below_keeps_its_code() {
        let full = WriteError::Failed(Failed::Writer(AppendError::DiskFull));
        let told = TopicError::storage(&full).to_string();
        assert_eq!(told, "GM-4002: storage: cursor log cannot be written: disk is full");
        let position = geminga_common::ids::Position::new(
            geminga_common::ids::LedgerId(1),
            geminga_common::ids::EntryId(2),
        );
        let lost = TopicError::read(&ReadError::Lost(position, position.entry)).to_string();
        assert_eq!(lost.matches("GM-").count(), 1, "{lost}");
        let place = "/d/1.seg does not check at offset 0".to_owned();
        let damaged = RecoverError::Damaged(geminga_common::ids::LedgerId(7), place.clone());
        let told = TopicError::storage(&ml::OpenError::Recovery(damaged)).to_string();
        assert!(told.starts_with("GM-4020: storage: tail of ledger 7"), "{told}");
        assert!(told.contains(&place) && told.contains("`geminga admin accept-loss`"), "{told}");
        let log = cursor::OpenError::Read {
            ledger: geminga_common::ids::LedgerId(7),
            error: geminga_bookie_client::ledgers::ReadError::Damaged(position.entry, place),
        };
        assert!(TopicError::storage(&log).to_string().starts_with("GM-4020"));
        let few = ml::OpenError::Recovery(RecoverError::Undecided(
            geminga_common::ids::LedgerId(7),
            "b1 does not answer".into(),
        ));
        assert!(TopicError::storage(&few).to_string().starts_with("GM-4007: storage: tail of ledger 7"));
    }
}
