//! The keys of write-ahead logs on object storage.

use super::{Keys, number_of};
use crate::ids::LedgerId;

impl Keys {
    /// The key of a write-ahead log's record.
    #[must_use]
    pub fn wal(&self, wal: u64) -> String {
        self.at(format_args!("wal/{wal:020}"))
    }

    /// The key that exists while a write-ahead log accepts new ledgers.
    #[must_use]
    pub fn open_wal(&self, wal: u64) -> String {
        self.at(format_args!("walopen/{wal:020}"))
    }

    /// The prefix of all [`Self::wal`] keys.
    #[must_use]
    pub fn wals_prefix(&self) -> String {
        self.at(format_args!("wal/"))
    }

    /// The prefix of all [`Self::open_wal`] keys.
    #[must_use]
    pub fn open_wals_prefix(&self) -> String {
        self.at(format_args!("walopen/"))
    }

    /// The key that exists while a write-ahead log needs a recovery or a garbage collection.
    #[must_use]
    pub fn due_wal(&self, wal: u64) -> String {
        self.at(format_args!("waldue/{wal:020}"))
    }

    /// The prefix of all [`Self::due_wal`] keys.
    #[must_use]
    pub fn due_wals_prefix(&self) -> String {
        self.at(format_args!("waldue/"))
    }

    /// The log of a [`Self::wal`], [`Self::open_wal`] or [`Self::due_wal`] key.
    #[must_use]
    pub fn wal_of_key(&self, key: &str) -> Option<u64> {
        let [wal] = ["wal", "walopen", "waldue"].into_iter().find_map(|kind| self.segments(kind, key))?;
        number_of(wal)
    }

    /// The key that names the write-ahead log of an open ledger.
    #[must_use]
    pub fn wal_ledger(&self, ledger: LedgerId) -> String {
        self.at(format_args!("walledger/{:020}", ledger.0))
    }

    /// The key that keeps a ledger's entries in a write-ahead log.
    #[must_use]
    pub fn wal_reference(&self, wal: u64, ledger: LedgerId) -> String {
        self.at(format_args!("walref/{wal:020}/{:020}", ledger.0))
    }

    /// The prefix of a log's [`Self::wal_reference`] keys.
    #[must_use]
    pub fn wal_references_prefix(&self, wal: u64) -> String {
        self.at(format_args!("walref/{wal:020}/"))
    }

    /// The ledger of a [`Self::wal_reference`] key.
    #[must_use]
    pub fn wal_reference_of_key(&self, key: &str) -> Option<LedgerId> {
        let [_, ledger] = self.segments("walref", key)?;
        number_of(ledger).map(LedgerId)
    }

    /// The key of objects to delete. A log's keys sort by `order`.
    #[must_use]
    pub fn wal_garbage(&self, wal: u64, order: u64) -> String {
        self.at(format_args!("walgc/{wal:020}/{order:020}"))
    }

    /// The prefix of a log's [`Self::wal_garbage`] keys.
    #[must_use]
    pub fn wal_garbage_prefix(&self, wal: u64) -> String {
        self.at(format_args!("walgc/{wal:020}/"))
    }

    /// The prefix of all [`Self::wal_garbage`] keys.
    #[must_use]
    pub fn all_wal_garbage_prefix(&self) -> String {
        self.at(format_args!("walgc/"))
    }

    /// The log of a [`Self::wal_garbage`] key.
    #[must_use]
    pub fn wal_of_garbage_key(&self, key: &str) -> Option<u64> {
        let [wal, _] = self.segments("walgc", key)?;
        number_of(wal)
    }
}
