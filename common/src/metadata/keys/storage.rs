//! The keys of paged ledger lists, archives and rebalancing.

use super::{Keys, number_of};
use crate::ids::{BookieId, LedgerId, TopicId};

impl Keys {
    /// The key of a page of a topic's ledger list.
    #[must_use]
    pub fn ledger_page(&self, (topic, created_ms): (TopicId, u64), page: u64) -> String {
        self.at(format_args!("ts/{}-{created_ms}/{page:020}", topic.0))
    }

    /// The key prefix of the pages of a topic's ledger list, which sort by number.
    #[must_use]
    pub fn ledger_pages_prefix(&self, (topic, created_ms): (TopicId, u64)) -> String {
        self.at(format_args!("ts/{}-{created_ms}/", topic.0))
    }

    /// The key of a trimmed range of a topic's archive, until its objects are scheduled for deletion.
    #[must_use]
    pub fn archive_garbage(&self, topic: TopicId, number: u64) -> String {
        self.at(format_args!("dar/{:020}/{number:020}", topic.0))
    }

    /// The key prefix of the trimmed ranges of one topic's archive.
    #[must_use]
    pub fn archive_garbage_of(&self, topic: TopicId) -> String {
        self.at(format_args!("dar/{:020}/", topic.0))
    }

    /// The prefix of all [`Self::archive_garbage`] keys.
    #[must_use]
    pub fn archive_garbage_prefix(&self) -> String {
        self.at(format_args!("dar/"))
    }

    /// The leased key of the progress of moving ledgers off a full bookie.
    #[must_use]
    pub fn rebalance(&self, id: &BookieId) -> String {
        self.at(format_args!("rebalance/{id}"))
    }

    /// The key that schedules the deletion of a bookie's copy of a ledger that has moved off it.
    #[must_use]
    pub fn surplus_copy(&self, ledger: LedgerId, bookie: &BookieId) -> String {
        self.at(format_args!("surplus/{:020}/{bookie}", ledger.0))
    }

    /// The prefix of all [`Self::surplus_copy`] keys.
    #[must_use]
    pub fn surplus_copies_prefix(&self) -> String {
        self.at(format_args!("surplus/"))
    }

    /// Parses a [`Self::surplus_copy`] key.
    #[must_use]
    pub fn surplus_copy_of_key(&self, key: &str) -> Option<(LedgerId, BookieId)> {
        let [ledger, bookie] = self.segments("surplus", key)?;
        Some((LedgerId(number_of(ledger)?), BookieId::new(bookie)?))
    }
}
