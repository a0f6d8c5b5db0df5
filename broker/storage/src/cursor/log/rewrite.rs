//! Reads, replaces and deletes whole cursor logs, for bundle splits and deleted namespaces.
//!
//! No [`super::CursorLog`] of the bundle may accept writes during these calls. A ledger that is still open is
//! fenced and closed first.

use super::deps::Deps;
use super::error::Failed;
use super::open::{self, OpenError, Opened};
use super::store::ChainStore;
use super::worker::Worker;
use crate::cursor::log_state::Cursors;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::{MetaError, Op, Txn, TxnOutcome};
use geminga_common::names::Bundle;

/// Why a cursor log could not be replaced or deleted. The call may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RewriteError {
    /// The existing log cannot be closed, or its record cannot be read or deleted.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Write(#[from] Failed),
}

impl From<MetaError> for RewriteError {
    fn from(error: MetaError) -> Self {
        Self::Open(error.into())
    }
}

impl Coded for RewriteError {
    fn code(&self) -> Code {
        match self {
            Self::Open(error) => error.code(),
            Self::Write(failed) => super::WriteError::from(failed.clone()).code(),
        }
    }
}

/// Returns all cursors of a bundle.
///
/// # Errors
/// The log cannot be read completely.
pub async fn read(deps: &Deps, bundle: &Bundle) -> Result<Cursors, OpenError> {
    Ok(open::open(deps, bundle).await?.cursors)
}

/// Makes `cursors` the durable contents of a bundle's log, and leaves no ledger open.
///
/// # Errors
/// See [`RewriteError`]. The log then has either its old or its new contents.
pub async fn replace(deps: Deps, bundle: &Bundle, cursors: Cursors) -> Result<(), RewriteError> {
    let (chain, revision) = open::closed_chain(&deps, &deps.keys.cursor_log(bundle)).await?;
    if cursors.is_empty() && chain.closed.is_empty() {
        return Ok(());
    }
    let shared = super::queue::Shared::new(deps.config.queue_bytes_max);
    Ok(Worker::new(deps, bundle, Opened { chain, revision, cursors }, shared).write_and_close().await?)
}

/// Deletes a bundle's log and its ledgers.
///
/// # Errors
/// See [`RewriteError`].
pub async fn delete(deps: Deps, bundle: &Bundle) -> Result<(), RewriteError> {
    let key = deps.keys.cursor_log(bundle);
    let (chain, revision) = open::close(&deps, &key, true).await?;
    let mut store = ChainStore::new(deps, bundle, chain, revision);
    store.mark_closed_obsolete();
    store.drop_obsolete().await?;
    if store.has_obsolete() {
        return Err(Failed::Unavailable.into());
    }
    let txn = Txn { compares: store.conditions(), ops: vec![Op::delete(key)] };
    match store.deps.metadata.txn(txn).await? {
        TxnOutcome::Committed(_) => Ok(()),
        TxnOutcome::CompareFailed => Err(Failed::Lost.into()),
    }
}
