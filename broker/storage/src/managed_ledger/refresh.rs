//! Reads from bookies, and reloads the topic record when a read fails, because repair may have moved the
//! ledger to other bookies.
//!
//! A read may use any version of the record, whoever wrote it: the content of a closed ledger never changes,
//! and every entry's checksum is verified.

use super::context::Context;
use super::deps::Deps;
use super::event::{Event, EventKind, Events, RefreshedRecord};
use super::record;
use geminga_bookie_client::entry;
use geminga_bookie_client::ledgers::{LedgerView, ReadError as LedgerReadError};
use geminga_bookie_client::rpc::{IdRange, ReadClass, Skipped};
use geminga_common::clock::Mono;
use geminga_common::ids::{EntryId, LedgerId};
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between two reloads of a topic's metadata record.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The time and result of the latest reload of a topic's metadata record. The lock allows one reload at a
/// time.
#[derive(Debug, Default)]
pub(super) struct LastRefresh(tokio::sync::Mutex<Option<(Mono, Option<Arc<RefreshedRecord>>)>>);

/// Reads a topic's ledgers from bookies.
#[derive(Clone)]
pub(super) struct BookieReader {
    deps: Deps,
    key: String,
    last_refresh: Arc<LastRefresh>,
    events: Events,
    /// The topic's open ledger. A failed read of it does not reload the topic record, because the ledger's
    /// writer knows its ensembles.
    open: Option<LedgerId>,
}

impl BookieReader {
    pub(super) fn new(cx: &Context, last_refresh: Arc<LastRefresh>, open: Option<LedgerId>) -> Self {
        let key = cx.deps.keys.topic(&cx.topic);
        Self { deps: cx.deps.clone(), key, last_refresh, events: cx.events.clone(), open }
    }

    /// Reads entries from bookies. If that fails, retries once if the reloaded topic record lists other
    /// bookies.
    pub(super) async fn read(
        &self,
        view: &LedgerView,
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
        class: ReadClass,
    ) -> Result<Vec<entry::Entry>, LedgerReadError> {
        self.read_skipping(view, IdRange { first, last }, Skipped::NONE, bytes_max, class).await
    }

    /// Like [`Self::read`], but the result may lack the entries in `skipped`.
    pub(super) async fn read_skipping(
        &self,
        view: &LedgerView,
        ids: IdRange,
        skipped: Skipped,
        bytes_max: usize,
        class: ReadClass,
    ) -> Result<Vec<entry::Entry>, LedgerReadError> {
        let read = self.deps.ledgers.read_skipping(view, ids, skipped, bytes_max, class).await;
        if read.is_ok() || self.open == Some(view.id) {
            return read;
        }
        match self.moved(view).await {
            Some(now) => self.deps.ledgers.read_skipping(&now, ids, skipped, bytes_max, class).await,
            None => read,
        }
    }

    /// The current ensembles of a closed ledger, if they differ from `known`.
    async fn moved(&self, known: &LedgerView) -> Option<LedgerView> {
        let (stored, fresh) = self.refresh().await;
        let stored = stored?;
        let inline = stored.state.closed_ledgers().find(|ledger| ledger.id == known.id);
        let now = match inline {
            Some(ledger) => ledger.view(),
            None => {
                let mut list = stored.state.list.clone();
                self.deps.list_source(stored.state.list_id()).load_page(&mut list, known.id).await.ok()?;
                list.stored(known.id)?.ledger().view()
            }
        };
        if fresh {
            (self.events)(Event(EventKind::Refreshed(stored)));
        }
        (now != *known).then_some(now)
    }

    /// Returns the topic's metadata record, at most [`REFRESH_INTERVAL`] old, and whether this call loaded
    /// it.
    async fn refresh(&self) -> (Option<Arc<RefreshedRecord>>, bool) {
        let mut last = self.last_refresh.0.lock().await;
        let now = self.deps.clock.mono();
        if let Some((_, stored)) = last.as_ref().filter(|(at, _)| now < *at + REFRESH_INTERVAL) {
            return (stored.clone(), false);
        }
        let stored = match self.deps.meta.get(&self.key).await {
            Ok(stored) => stored.and_then(|stored| {
                let (state, op_id) = record::decode(&stored.value).ok()?;
                Some(Arc::new(RefreshedRecord { state, op_id, revision: stored.mod_revision }))
            }),
            Err(error) => {
                tracing::debug!(
                    key = %self.key, %error,
                    "cannot reload the topic record after a failed read"
                );
                None
            }
        };
        *last = Some((now, stored.clone()));
        (stored, true)
    }
}
