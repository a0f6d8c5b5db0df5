//! Moves the record of an Iceberg table to its newest metadata file. The one in the backup has probably been deleted.
//!
//! That file may be of a commit that was never confirmed. It is a valid state all the same, because it has its own progress.

use super::context::Context;
use super::error::ReconcileError;
use crate::fsck::FsckError;
use crate::store::blobs_of;
use geminga_broker_catalog::{DroppedTable, TableRecord, decode, encode};
use geminga_common::metadata::{Op, Record, Txn};
use geminga_offload::{StoreName, key};
use geminga_proto_tables::files;

const PAGE: usize = 1000;

/// How a rollback has changed a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableChange {
    /// It has the rows of later commits.
    Advanced,
    /// It was dropped after the backup, and its files are deleted. Its policy starts a new one.
    Dropped,
}

/// `fsck` reports a record that cannot be decoded.
pub(crate) async fn reconcile(
    context: &Context<'_>,
    stored: &Record,
) -> Result<Option<TableChange>, ReconcileError> {
    let (Some(topic), Ok(mut record)) =
        (context.keys.table_of_key(&stored.key), decode::<TableRecord>(&stored.value))
    else {
        return Ok(None);
    };
    let blobs = blobs_of(context.of.stores, StoreName::parse(&record.store).unwrap_or_default())
        .map_err(FsckError::from)?;
    let prefix = key::table(context.of.cluster, topic.tenant().as_str(), record.id);
    let mut newest = None;
    let mut is_empty = true;
    let mut after = None::<String>;
    loop {
        let page = blobs
            .list(&format!("{prefix}/metadata"), after.as_deref(), PAGE)
            .await
            .map_err(FsckError::from)?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        is_empty = false;
        let names = page.iter().map(|it| (it.key[prefix.len() + 1..].to_owned(), it.size));
        newest =
            names.filter_map(|(name, size)| Some((files::version(&name)?, name, size))).chain(newest).max();
    }
    let known = record.metadata.as_ref().and_then(|(name, _)| files::version(name));
    let (change, ops) = match newest.filter(|_| !record.is_external) {
        Some((version, ..)) if Some(version) <= known => return Ok(None),
        Some((_, name, size)) => {
            record.metadata = Some((name, size));
            record.is_created = true;
            // The next maintenance replaces the summary.
            record.summary.due_ms = Some(0);
            (TableChange::Advanced, vec![Op::put(&stored.key, encode(&record))])
        }
        None if !record.is_created
            || (record.is_external && (!is_empty || record.summary.committed_ms.is_none())) =>
        {
            return Ok(None);
        }
        None => {
            let dropped = Op::put(
                context.keys.dropped_table(record.id),
                encode(&DroppedTable { topic, table: record }),
            );
            (TableChange::Dropped, vec![dropped, Op::delete(&stored.key)])
        }
    };
    context.of.meta.txn(Txn { compares: Vec::new(), ops }).await?;
    Ok(Some(change))
}
