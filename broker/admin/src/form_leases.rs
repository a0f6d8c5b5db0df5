//! Bounds the records of sent console forms that one broker keeps in the metadata store.

use geminga_common::metadata::LeaseId;
use parking_lot::Mutex;
use std::collections::VecDeque;

const FORMS_MAX: usize = 1000;

/// The leases of the forms that this broker has run, oldest first.
#[derive(Default)]
pub(crate) struct FormLeases(Mutex<VecDeque<LeaseId>>);

impl FormLeases {
    /// Returns the lease to revoke, if there are too many.
    pub(crate) fn add(&self, lease: LeaseId) -> Option<LeaseId> {
        let mut leases = self.0.lock();
        leases.push_back(lease);
        (leases.len() > FORMS_MAX).then(|| leases.pop_front()).flatten()
    }
}
