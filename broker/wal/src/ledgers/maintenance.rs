//! The periodic work on logs. Without deleted ledgers or dead brokers, it makes no request to the object store.

use super::context::Context;
use super::foreign::ForeignLogs;
use super::own::OwnLog;
use crate::collector::attend;
use crate::error::WalError;
use crate::metadata::clear_due;
use crate::sweep::sweep;
use crate::writer::Wal;
use geminga_common::error::Coded as _;
use geminga_common::ids::WalId;
use geminga_common::metadata::{MetaError, Record, list_all};
use std::time::Duration;

/// A log without ledgers is closed after this many rounds without a deletion, so that it can be deleted.
const QUIET_ROUNDS: u32 = 10;

pub(super) async fn run(
    cx: &Context,
    own: &OwnLog,
    foreign: &ForeignLogs,
    interval: Duration,
    is_leader: impl Fn() -> bool,
) {
    let mut quiet_rounds = 0;
    loop {
        tokio::time::sleep(interval).await;
        foreign.forget_unused();
        let mut result = Ok(());
        if let Some(wal) = own.get() {
            result = collect_own(cx, &wal, &mut quiet_rounds).await;
        }
        if is_leader() {
            result = result.and(lead(cx, foreign).await);
        }
        if let Err(error) = result {
            tracing::debug!(%error, "cannot maintain the write-ahead logs; retrying later");
        }
    }
}

async fn collect_own(cx: &Context, wal: &Wal, quiet_rounds: &mut u32) -> Result<(), MetaError> {
    let meta = &*cx.host.meta;
    let keys = &cx.host.keys;
    if let Some(due) = meta.get(&keys.due_wal(wal.id().0)).await? {
        *quiet_rounds = 0;
        let cleared = clear_due(meta, &due).await;
        wal.collect();
        return cleared;
    }
    if *quiet_rounds == QUIET_ROUNDS
        && meta.list_keys(&keys.wal_references_prefix(wal.id().0), None, 1).await?.is_empty()
    {
        wal.stop();
    }
    *quiet_rounds = quiet_rounds.saturating_add(1);
    Ok(())
}

/// Seals the logs of dead brokers, collects the sealed ones, and deletes garbage.
async fn lead(cx: &Context, foreign: &ForeignLogs) -> Result<(), MetaError> {
    let meta = &*cx.host.meta;
    let keys = &cx.host.keys;
    let with_id = |stored: Record| Some((WalId(keys.wal_of_key(&stored.key)?), stored));
    let report = |wal: WalId, result: Result<(), WalError>| {
        if let Err(error) = result {
            tracing::error!(code = %error.code(), wal = format!("{:016x}", wal.0), %error, "cannot maintain a write-ahead log");
        }
    };
    for (wal, open) in list_all(meta, &keys.open_wals_prefix()).await?.into_iter().filter_map(with_id) {
        let writer = String::from_utf8_lossy(&open.value);
        if writer != cx.host.name
            && !cx.host.peers.is_alive(&writer)
            && let Ok(deps) = cx.deps()
        {
            report(wal, foreign.get(&deps, wal).seal(cx).await);
        }
    }
    for (wal, due) in list_all(meta, &keys.due_wals_prefix()).await?.into_iter().filter_map(with_id) {
        let Ok(deps) = cx.deps() else { break };
        let pool = deps.pool.clone();
        report(wal, pool.run(async move { attend(&deps, wal, &due).await }).await.unwrap_or(Ok(())));
    }
    if !meta.list_keys(&keys.all_wal_garbage_prefix(), None, 1).await?.is_empty()
        && let Ok(deps) = cx.deps()
    {
        sweep(&deps).await?;
    }
    Ok(())
}
