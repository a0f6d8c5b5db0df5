//! The keys of ledgers and objects, and the counters of their ids.

use super::{Keys, number_of};
use crate::ids::{BookieId, LedgerId};

impl Keys {
    /// The key of a ledger's record, which exists while the ledger is open, in recovery or under-replicated.
    #[must_use]
    pub fn ledger(&self, ledger: LedgerId) -> String {
        self.at(format_args!("l/{:020}", ledger.0))
    }

    /// The key prefix of all ledger records, which sort by ledger id.
    #[must_use]
    pub fn ledgers_prefix(&self) -> String {
        self.at(format_args!("l/"))
    }

    /// Parses the ledger id from a [`Self::ledger`] key.
    #[must_use]
    pub fn ledger_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("l", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key of a ledger's tombstone.
    #[must_use]
    pub fn tombstone(&self, ledger: LedgerId) -> String {
        self.at(format_args!("del/{:020}", ledger.0))
    }

    /// The key prefix of all tombstones, which sort by ledger id.
    #[must_use]
    pub fn tombstones_prefix(&self) -> String {
        self.at(format_args!("del/"))
    }

    /// Parses the ledger id from a [`Self::tombstone`] key.
    #[must_use]
    pub fn tombstone_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("del", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key that names the writer of a side ledger that no topic record lists yet.
    #[must_use]
    pub fn side_writer(&self, ledger: LedgerId) -> String {
        self.at(format_args!("side/{:020}", ledger.0))
    }

    /// The prefix of all [`Self::side_writer`] keys.
    #[must_use]
    pub fn side_writers_prefix(&self) -> String {
        self.at(format_args!("side/"))
    }

    /// Parses the ledger id from a [`Self::side_writer`] key.
    #[must_use]
    pub fn side_ledger_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("side", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key of the record that schedules the object of one offload attempt for deletion from the object
    /// store.
    #[must_use]
    pub fn object_garbage(&self, attempt: u64) -> String {
        self.at(format_args!("dob/{attempt:020}"))
    }

    /// The key of the record that identifies the cluster's object store.
    #[must_use]
    pub fn object_store(&self) -> String {
        self.at(format_args!("store"))
    }

    /// The key prefix of all records that schedule an object for deletion from the object store.
    #[must_use]
    pub fn object_garbage_prefix(&self) -> String {
        self.at(format_args!("dob/"))
    }

    /// The key of the record that a bookie held copies of a ledger before repair replaced the bookie.
    #[must_use]
    pub fn former_holder(&self, ledger: LedgerId, bookie: &BookieId) -> String {
        self.at(format_args!("was/{:020}/{bookie}", ledger.0))
    }

    /// The key prefix of the records of all bookies that held copies of a ledger before repair replaced them.
    #[must_use]
    pub fn former_holders_prefix(&self, ledger: LedgerId) -> String {
        self.at(format_args!("was/{:020}/", ledger.0))
    }

    /// Parses the ledger id and the bookie id from a [`Self::former_holder`] key.
    #[must_use]
    pub fn former_holder_of_key(&self, key: &str) -> Option<(LedgerId, BookieId)> {
        let [ledger, bookie] = self.segments("was", key)?;
        Some((LedgerId(number_of(ledger)?), BookieId::new(bookie)?))
    }

    /// The key of the highest ledger id that may have been in use before an operator accepted a restore of
    /// older metadata.
    #[must_use]
    pub fn rollback_boundary(&self) -> String {
        self.at(format_args!("older"))
    }

    /// The key of the counter from which brokers reserve ledger ids, a block at a time.
    #[must_use]
    pub fn ids(&self) -> String {
        self.at(format_args!("ids"))
    }

    /// The key of a ledger id watermark: no ledger can be created with an id at or below the stored value.
    #[must_use]
    pub fn wm_create(&self) -> String {
        self.at(format_args!("wm_create"))
    }

    /// The key of a ledger id watermark: bookies reject adds to ledgers with an id at or below the stored
    /// value.
    #[must_use]
    pub fn wm(&self) -> String {
        self.at(format_args!("wm"))
    }
}
