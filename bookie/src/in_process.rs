//! [`BookieRpc`] for stores in the same process. Used by the standalone server and by tests.

use crate::Bookie;
use crate::service::Backend as _;
use futures::future::{BoxFuture, ready};
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::repair::pull::{Sink, pull};
use geminga_bookie_client::rpc::{
    Add, AddDone, AddError, BookieRef, BookieRpc, ControlError, IdRange, LedgerEnds, LedgerStat, Presence,
    Read, ReadAnswer, Replicate, ReplicateError, Replicated, Tail, UnknownReason,
};
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bookies of this process by name.
#[derive(Clone, Debug, Default)]
pub struct InProcess {
    bookies: Arc<BTreeMap<geminga_common::ids::BookieId, Bookie>>,
}

impl InProcess {
    /// Creates a `BookieRpc` implementation that calls these bookies directly, without a network.
    #[must_use]
    pub fn new(bookies: impl IntoIterator<Item = Bookie>) -> Self {
        let by_name = bookies.into_iter().map(|bookie| (bookie.id().clone(), bookie));
        Self { bookies: Arc::new(by_name.collect()) }
    }

    /// References to all the bookies, with their current incarnations.
    #[must_use]
    pub fn refs(&self) -> Vec<BookieRef> {
        let name = |b: &Bookie| BookieRef { id: b.id().clone(), incarnation: b.incarnation() };
        self.bookies.values().map(name).collect()
    }

    fn find(&self, to: &BookieRef) -> Result<Bookie, ControlError> {
        match self.bookies.get(&to.id) {
            None => Err(ControlError::Unknown("no such bookie")),
            Some(bookie) if bookie.incarnation() != to.incarnation => Err(ControlError::WrongIncarnation),
            Some(bookie) => Ok(bookie.clone()),
        }
    }

    /// Returns the bookie for a read or control call, and whether a data loss that an operator accepted may
    /// affect the ledger. Unlike `find`, which serves adds, it also matches an incarnation that lost data and
    /// was replaced.
    fn holder(&self, to: &BookieRef, ledger: LedgerId) -> Result<(Bookie, bool), ControlError> {
        let bookie = self.bookies.get(&to.id).ok_or(ControlError::Unknown("no such bookie"))?;
        let lacks = bookie.has_accepted_loss(to.incarnation, ledger).ok_or(ControlError::WrongIncarnation)?;
        Ok((bookie.clone(), lacks))
    }

    fn control<T: Send + 'static, F: Future<Output = Result<T, ControlError>> + Send + 'static>(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        call: impl FnOnce(Bookie, bool) -> F,
    ) -> BoxFuture<'static, Result<T, ControlError>> {
        match self.holder(to, ledger) {
            Ok((bookie, lacks)) => Box::pin(call(bookie, lacks)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }
}

impl BookieRpc for InProcess {
    fn add(&self, to: &BookieRef, add: Add, done: AddDone) {
        match self.find(to) {
            Ok(bookie) => bookie.add(add, done),
            Err(error) => {
                let error = match error {
                    ControlError::WrongIncarnation => AddError::WrongIncarnation,
                    _ => AddError::Unknown("no such bookie"),
                };
                // Respond from another thread: the caller may hold locks that its callback takes.
                match self.bookies.values().next() {
                    Some(bookie) => bookie.refuse(done, error),
                    None => done(Err(error)),
                }
            }
        }
    }

    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer> {
        match self.holder(to, read.ledger) {
            Ok((bookie, lacks)) => Box::pin(async move {
                match bookie.read(read).await {
                    ReadAnswer::NotFound(_) if lacks => lost(&bookie, read).await,
                    answer => answer,
                }
            }),
            Err(ControlError::WrongIncarnation) => {
                Box::pin(ready(ReadAnswer::Unknown(UnknownReason::WrongIncarnation)))
            }
            Err(_) => Box::pin(ready(ReadAnswer::Unknown(UnknownReason::Unreachable))),
        }
    }

    fn fence_tail(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> BoxFuture<'static, Result<Tail, ControlError>> {
        self.control(to, ledger, move |bookie, lacks| async move {
            let tail = bookie.fence_tail(ledger, term, from).await?;
            Ok(Tail { loss_accepted: lacks, ..tail })
        })
    }

    fn fence_many(
        &self,
        to: &BookieRef,
        fences: Vec<(LedgerId, Term)>,
    ) -> BoxFuture<'static, Result<LedgerEnds, ControlError>> {
        let found = self.find(to);
        Box::pin(async move { Ok(found?.fence_many(fences).await) })
    }

    fn seal(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> BoxFuture<'static, Result<(), ControlError>> {
        self.control(to, ledger, move |bookie, _| async move { bookie.seal(ledger, last).await })
    }

    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<(), ControlError>> {
        self.control(to, ledger, move |bookie, _| async move { bookie.delete(ledger).await })
    }

    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<LedgerStat, ControlError>> {
        self.control(to, ledger, move |bookie, _| async move { bookie.stat(ledger).await })
    }

    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>> {
        let found = self.find(to);
        let peers = self.clone();
        Box::pin(async move { pull(&peers, &found?, &request).await })
    }

    fn has_accepted_loss(&self, to: &BookieRef, ledger: LedgerId) -> bool {
        self.holder(to, ledger).is_ok_and(|(_, lacks)| lacks)
    }

    fn only_copy_damaged(&self, to: &BookieRef, ledger: LedgerId) -> Option<String> {
        self.holder(to, ledger).ok()?.0.only_copy_damaged(ledger)
    }

    fn presence(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        ids: IdRange,
    ) -> BoxFuture<'static, Result<Presence, ControlError>> {
        self.control(to, ledger, move |bookie, _| async move { bookie.presence(ledger, ids).await })
    }
}

/// Answers a read whose first entry is missing after an accepted data loss: finds the last of the consecutive
/// missing entries and returns `Lost` up to it.
async fn lost(bookie: &Bookie, read: Read) -> ReadAnswer {
    let ids = IdRange { first: read.first, last: read.last };
    let Ok(Presence { present, doubtful }) = bookie.presence(read.ledger, ids).await else {
        return ReadAnswer::Unknown(UnknownReason::Unreachable);
    };
    match present.iter().chain(&doubtful).map(|run| run.first).min() {
        None => ReadAnswer::Lost { last: read.last },
        Some(next) if next > read.first => ReadAnswer::Lost { last: EntryId(next.0 - 1) },
        // The entry is not lost after all: it has been stored since the read.
        Some(_) => ReadAnswer::Unknown(UnknownReason::Damaged),
    }
}

impl Sink for Bookie {
    fn me(&self) -> BookieRef {
        BookieRef { id: self.id().clone(), incarnation: self.incarnation() }
    }

    fn presence(&self, ledger: LedgerId, ids: IdRange) -> BoxFuture<'_, Result<Presence, ControlError>> {
        Box::pin(Bookie::presence(self, ledger, ids))
    }

    fn store(&self, ledger: LedgerId, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), AddError>> {
        Box::pin(self.store_copies(ledger, entries))
    }
}
