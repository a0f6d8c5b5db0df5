//! Checks that the files of each Iceberg table's current snapshot exist. The broker sweeps a table's other files.

use super::Bucket;
use super::report::{Finding, FsckError, Report};
use crate::store::Store;
use geminga_broker_catalog::{DroppedTable, TableRecord, decode};
use geminga_broker_iceberg::Jobs;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, list_all};
use geminga_common::names::TopicName;
use geminga_offload::StoreName;
use geminga_offload::blob::BlobError;
use geminga_offload::key;
use std::collections::BTreeMap;

/// Removes the files of all known tables from `listings`, which has one listing for each store.
pub(super) async fn check(
    meta: &dyn MetadataStore,
    cluster: &str,
    stores: &[Store],
    listings: &mut [Bucket],
    jobs: Option<&Jobs>,
    report: &mut Report,
) -> Result<(), FsckError> {
    let keys = Keys::new(cluster);
    let mut take = |topic: &TopicName, record: &TableRecord| {
        let name = StoreName::parse(&record.store).unwrap_or_default();
        let nth = stores.iter().position(|it| it.name == name).ok_or(BlobError::NotConfigured(name))?;
        let prefix = key::table(cluster, topic.tenant().as_str(), record.id);
        let (objects, uploads) = &mut listings[nth];
        uploads.retain(|(key, _)| !key.starts_with(&prefix));
        // `0` follows `/`.
        let files: BTreeMap<_, _> =
            objects.extract_if(format!("{prefix}/")..format!("{prefix}0"), |_, _| true).collect();
        Ok::<_, BlobError>(ListedTable { store: &stores[nth], prefix, files })
    };
    for stored in list_all(meta, &keys.all_tables_prefix()).await? {
        match (keys.table_of_key(&stored.key), decode::<TableRecord>(&stored.value)) {
            (Some(topic), Ok(record)) => take(&topic, &record)?.check(&topic, record, jobs, report).await?,
            (_, result) => report.findings.push(unreadable(stored.key, result.err())),
        }
    }
    // They are listed last, so that a table that is dropped during the check is in one of the lists.
    for stored in list_all(meta, &keys.dropped_tables_prefix()).await? {
        match decode::<DroppedTable>(&stored.value) {
            Ok(dropped) => report.to_be_removed += take(&dropped.topic, &dropped.table)?.files.len(),
            Err(error) => report.findings.push(unreadable(stored.key, Some(error))),
        }
    }
    Ok(())
}

fn unreadable(record: String, error: Option<impl ToString>) -> Finding {
    Finding::Unreadable { record, why: error.map_or("the key is invalid".to_owned(), |it| it.to_string()) }
}

struct ListedTable<'a> {
    store: &'a Store,
    prefix: String,
    files: BTreeMap<String, u64>,
}

impl ListedTable<'_> {
    async fn check(
        &self,
        topic: &TopicName,
        record: TableRecord,
        jobs: Option<&Jobs>,
        report: &mut Report,
    ) -> Result<(), BlobError> {
        let blobs = &*self.store.blobs;
        let damaged = |what: String| Finding::Table { topic: topic.to_string(), what };
        let listed = match jobs {
            Some(jobs) => jobs.list_files(topic, record, blobs).await.map_err(|error| error.to_string()),
            None => Err("its manifests were not read".to_owned()),
        };
        let files = listed.unwrap_or_else(|reason| {
            report.findings.push(damaged(reason));
            Vec::new()
        });
        for (name, wanted) in files {
            let key = format!("{}/{name}", self.prefix);
            // It may have been written after the listing.
            let size = match self.files.get(&key) {
                Some(size) => Ok(*size),
                None => blobs.size(&key).await,
            };
            let key = self.store.name.label(key);
            match size {
                Ok(size) if wanted.is_none_or(|wanted| wanted == size) => {
                    report.referenced += 1;
                    report.bytes += size;
                }
                Ok(size) => report
                    .findings
                    .push(damaged(format!("{key} has {size} bytes, but its manifest expects another size"))),
                Err(BlobError::NotFound(_)) => report.findings.push(damaged(format!("{key} is missing"))),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
