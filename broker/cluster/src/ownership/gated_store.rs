//! [`GatedStore`], the metadata store that topics, cursor logs and ledgers use. It rejects transactions while
//! the broker's lease is in doubt (its renewal is overdue) or lost. So no rollover, trim, ensemble change or
//! topic creation starts while another broker may already own the bundle.
//!
//! One check here replaces a check in each caller. It only avoids wasted work and log noise. Safety comes
//! from the transaction guards and from fencing on the bookies.

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use geminga_common::metadata::session::{LeaseStatus, Session};
use geminga_common::metadata::{MetaError, MetadataStore, Txn, TxnOutcome};
use std::sync::Arc;

/// A metadata store that accepts transactions only while the session's lease is held.
pub struct GatedStore {
    inner: Arc<dyn MetadataStore>,
    session: Session,
}

impl GatedStore {
    /// Wraps `inner` so that it rejects transactions unless the lease of `session` is held.
    #[must_use]
    pub fn new(inner: Arc<dyn MetadataStore>, session: Session) -> Self {
        Self { inner, session }
    }
}

impl MetadataStore for GatedStore {
    geminga_common::delegate_store!(inner: get list watch leases pace);

    fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnOutcome, MetaError>> {
        match self.session.lease_status() {
            LeaseStatus::Held => self.inner.txn(txn),
            LeaseStatus::Doubtful | LeaseStatus::Lost => {
                let why = "metadata writes are refused until this broker renews its overdue or lost lease";
                ready(Err(MetaError::Unavailable(why.to_owned()))).boxed()
            }
        }
    }
}
