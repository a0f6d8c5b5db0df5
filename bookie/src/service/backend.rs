//! [`Backend`]: the store interface behind the gRPC service. [`Bookie`] implements it, and so does the
//! threadless store of the simulations.

use crate::Bookie;
use geminga_bookie_client::repair::pull::Sink;
use geminga_bookie_client::rpc::{
    Add, AddDone, ControlError, LedgerEnd, LedgerEnds, LedgerStat, ListedLedger, Read, ReadAnswer, Tail,
};
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::future::Future;

/// A store that the service can expose. [`Sink`] provides its identity, the queries for which entries it
/// holds, and repair writes.
pub trait Backend: Sink + 'static {
    /// See [`geminga_bookie_client::rpc::BookieRpc::add`]. `done` is called once, possibly from another
    /// thread.
    fn add(&self, add: Add, done: AddDone);
    /// See [`geminga_bookie_client::rpc::BookieRpc::read`].
    fn read(&self, read: Read) -> impl Future<Output = ReadAnswer> + Send;
    /// See [`geminga_bookie_client::rpc::BookieRpc::fence_tail`].
    fn fence_tail(
        &self,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> impl Future<Output = Result<Tail, ControlError>> + Send;
    /// See [`Bookie::fence_end`].
    fn fence_end(
        &self,
        ledger: LedgerId,
        term: Term,
    ) -> impl Future<Output = Result<LedgerEnd, ControlError>> + Send;
    /// See [`geminga_bookie_client::rpc::BookieRpc::fence_many`].
    fn fence_many(&self, fences: Vec<(LedgerId, Term)>) -> impl Future<Output = LedgerEnds> + Send {
        futures::future::join_all(fences.into_iter().map(|(ledger, term)| self.fence_end(ledger, term)))
    }
    /// See [`geminga_bookie_client::rpc::BookieRpc::seal`].
    fn seal(
        &self,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> impl Future<Output = Result<(), ControlError>> + Send;
    /// See [`geminga_bookie_client::rpc::BookieRpc::delete`].
    fn delete(&self, ledger: LedgerId) -> impl Future<Output = Result<(), ControlError>> + Send;
    /// See [`geminga_bookie_client::rpc::BookieRpc::stat`].
    fn stat(&self, ledger: LedgerId) -> impl Future<Output = Result<LedgerStat, ControlError>> + Send;
    /// See [`geminga_bookie_client::rpc::BookieRpc::list_ledgers`].
    fn list_ledgers(
        &self,
        _after: LedgerId,
    ) -> impl Future<Output = Result<Vec<ListedLedger>, ControlError>> + Send {
        async { Err(ControlError::Unknown("this store cannot list ledgers")) }
    }
    /// See [`Bookie::readmit`]. A store without background threads keeps its tombstones.
    fn readmit(&self, _ledger: LedgerId) -> impl Future<Output = ()> + Send {
        async {}
    }
}

impl Backend for Bookie {
    fn list_ledgers(
        &self,
        after: LedgerId,
    ) -> impl Future<Output = Result<Vec<ListedLedger>, ControlError>> + Send {
        Bookie::list_ledgers(self, after)
    }

    fn readmit(&self, ledger: LedgerId) -> impl Future<Output = ()> + Send {
        Bookie::readmit(self, ledger)
    }

    fn add(&self, add: Add, done: AddDone) {
        Bookie::add(self, add, done);
    }

    fn read(&self, read: Read) -> impl Future<Output = ReadAnswer> + Send {
        Bookie::read(self, read)
    }

    fn fence_tail(
        &self,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> impl Future<Output = Result<Tail, ControlError>> + Send {
        Bookie::fence_tail(self, ledger, term, from)
    }

    fn fence_end(
        &self,
        ledger: LedgerId,
        term: Term,
    ) -> impl Future<Output = Result<LedgerEnd, ControlError>> + Send {
        Bookie::fence_end(self, ledger, term)
    }

    fn seal(
        &self,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> impl Future<Output = Result<(), ControlError>> + Send {
        Bookie::seal(self, ledger, last)
    }

    fn delete(&self, ledger: LedgerId) -> impl Future<Output = Result<(), ControlError>> + Send {
        Bookie::delete(self, ledger)
    }

    fn stat(&self, ledger: LedgerId) -> impl Future<Output = Result<LedgerStat, ControlError>> + Send {
        Bookie::stat(self, ledger)
    }
}
