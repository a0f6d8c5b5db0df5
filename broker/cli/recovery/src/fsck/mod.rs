//! `geminga admin storage fsck`: compares the object stores with the metadata. It only reports and never
//! deletes, because an unreferenced object may belong to metadata that was rolled back, or to another
//! cluster.
//!
//! It is safe to run while brokers run. The bucket is listed before the metadata is read, so a listed object
//! already has its metadata. Missing and unreferenced objects are checked a second time before they are
//! reported.

mod references;
mod report;
mod tables;

pub use geminga_broker_iceberg::Jobs;
pub use report::{Finding, FsckError, Owner, Report};

use crate::lists::Lists;
use crate::store::{Store, blobs_of};
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_offload::blob::{BlobError, BlobStore, ListedObject, UploadId};
use geminga_offload::format::FormatError;
use geminga_offload::identity::{IdentityRecord, Step, decide, read_identity};
use geminga_offload::verify::{self, ObjectError};
use geminga_offload::writer::LedgerTotals;
use geminga_offload::{StoreName, key, small};
use references::{Reference, References, StoredLedger, references};
use std::collections::{BTreeMap, BTreeSet};

/// Objects per listing request.
const PAGE: usize = 1000;

/// Compares the stores with the metadata. With `read_back`, also reads
/// every referenced object of a topic and verifies its checksums. `jobs` reads the manifests of tables.
///
/// # Errors
/// See [`FsckError`].
pub async fn fsck(
    meta: &dyn MetadataStore,
    cluster: &str,
    stores: &[Store],
    read_back: bool,
    jobs: Option<&Jobs>,
) -> Result<Report, FsckError> {
    let mut listings = Vec::new();
    for store in stores {
        identity(meta, cluster, store).await?;
        listings.push(bucket(&*store.blobs, cluster).await?);
    }
    let lists = Lists::new(meta, cluster, stores);
    let mut report = Report::default();
    let mut names = references(&lists, &mut report).await?;
    names.keys().try_for_each(|name| blobs_of(stores, *name).map(drop))?;
    tables::check(meta, cluster, stores, &mut listings, jobs, &mut report).await?;
    for (store, mut listing) in stores.iter().zip(listings) {
        if store.name == StoreName::DEFAULT {
            report.add_logs(
                geminga_broker_wal::check(meta, &*store.blobs, cluster, &mut listing.0, read_back).await?,
            );
        }
        compare(store, listing, &names.remove(&store.name).unwrap_or_default(), read_back, &mut report)
            .await?;
    }
    if report.findings.iter().any(Finding::affects_messages) {
        drop_outdated(&lists, &mut report.findings).await?;
    }
    Ok(report)
}

/// Drops the findings about objects that a broker has trimmed or replaced during the check.
async fn drop_outdated(lists: &Lists<'_>, findings: &mut Vec<Finding>) -> Result<(), FsckError> {
    let mut in_use = BTreeSet::new();
    for (store, names) in references(lists, &mut Report::default()).await? {
        let objects = names.into_iter().filter(|(_, it)| matches!(it, Reference::Object(_)));
        in_use.extend(objects.map(|(key, _)| store.label(key)));
    }
    findings.retain(|finding| match finding {
        Finding::Missing { key, .. } | Finding::MissingCopy { key, .. } | Finding::Condemned { key, .. } => {
            in_use.contains(key)
        }
        _ => true,
    });
    Ok(())
}

async fn compare(
    store: &Store,
    (objects, uploads): Bucket,
    names: &References,
    read_back: bool,
    report: &mut Report,
) -> Result<(), BlobError> {
    let blobs = &*store.blobs;
    for (key, reference) in names {
        match reference {
            Reference::UnderWay => report.under_way += 1,
            Reference::ToBeRemoved => report.to_be_removed += 1,
            Reference::Object(ledgers) => {
                let listed = objects.get(key).copied();
                let before = report.findings.len();
                for held in ledgers {
                    let looked = object(blobs, key, held, listed, read_back).await?;
                    report.findings.extend(looked.finding(key, held));
                }
                if report.findings.len() == before {
                    report.referenced += 1;
                    report.bytes += ledgers.first().map_or(0, |held| held.object.whole());
                }
            }
        }
    }
    report_unreferenced(store, names, objects, uploads, report).await
}

/// Rejects another cluster's bucket, in which every object would be reported missing. A bucket that no
/// cluster has marked as its own is accepted.
async fn identity(
    meta: &dyn MetadataStore,
    cluster: &str,
    Store { name, place, blobs }: &Store,
) -> Result<(), FsckError> {
    let key = name.identity_key(&Keys::new(cluster));
    let recorded = meta.get(&key).await?.map(|record| IdentityRecord::decode(&record.value)).transpose();
    let recorded = recorded.map_err(|why| FsckError::Identity(key, why))?;
    match decide(cluster, place, recorded.as_ref(), &read_identity(&**blobs, cluster).await?) {
        Step::Refuse(refusal) => Err(FsckError::Wrong(refusal)),
        Step::Good | Step::Intend | Step::Write(_) | Step::Confirm => Ok(()),
    }
}

pub(crate) type Bucket = (BTreeMap<String, u64>, Vec<(String, UploadId)>);

/// Lists the objects, with their sizes, and the unfinished uploads under the cluster's prefix.
pub(crate) async fn bucket(blobs: &dyn BlobStore, cluster: &str) -> Result<Bucket, BlobError> {
    let below = key::cluster_prefix(cluster);
    let uploads = blobs.uploads(&format!("{below}/")).await?;
    let mut objects = BTreeMap::new();
    let mut after = None::<String>;
    loop {
        let page = blobs.list(&below, after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else {
            objects.remove(&key::identity(cluster));
            return Ok((objects, uploads));
        };
        after = Some(last.key.clone());
        objects.extend(page.into_iter().map(|ListedObject { key, size }| (key, size)));
    }
}

enum Verdict {
    Good,
    Absent,
    TooNew(String),
    Damaged(String),
}

impl Verdict {
    fn finding(self, key: &str, held: &StoredLedger) -> Option<Finding> {
        let key = held.object.store.label(key);
        let owner = held.owner.clone();
        let is_copy = held.closed.is_none() && ![key::ARCHIVE_NODE, key::RESTORED].contains(&owner.ledger);
        match self {
            Verdict::Good => None,
            Verdict::Absent if is_copy => Some(Finding::MissingCopy { key, owner }),
            Verdict::Absent => Some(Finding::Missing { key, owner, on_bookies: held.on_bookies }),
            Verdict::TooNew(what) => Some(Finding::TooNew { key, owner, what }),
            Verdict::Damaged(what) => Some(Finding::Damaged { key, owner, what }),
        }
    }
}

/// Checks an offloaded ledger's object against the metadata. `listed` is the object's size in the bucket
/// listing, if it was listed.
async fn object(
    blobs: &dyn BlobStore,
    key: &str,
    held: &StoredLedger,
    listed: Option<u64>,
    read_back: bool,
) -> Result<Verdict, BlobError> {
    // An unlisted object may have been uploaded after the listing.
    let size = match listed {
        Some(size) => size,
        None => match blobs.size(key).await {
            Ok(size) => size,
            Err(BlobError::NotFound(_)) => return Ok(Verdict::Absent),
            Err(error) => return Err(error),
        },
    };
    if size != held.object.whole() {
        let wanted = held.object.whole();
        return Ok(Verdict::Damaged(format!("it has {size} bytes, but the metadata expects {wanted}")));
    }
    if !read_back {
        return Ok(Verdict::Good);
    }
    match read_whole(blobs, key, held).await {
        Ok(()) => Ok(Verdict::Good),
        Err(ObjectError::Blob(BlobError::NotFound(_))) => Ok(Verdict::Absent),
        Err(ObjectError::Blob(error)) => Err(error),
        Err(ObjectError::Format { error: error @ FormatError::Version(_), .. }) => {
            Ok(Verdict::TooNew(error.to_string()))
        }
        Err(error) => Ok(Verdict::Damaged(error.to_string())),
    }
}

async fn read_whole(blobs: &dyn BlobStore, key: &str, held: &StoredLedger) -> Result<(), ObjectError> {
    let closed = match held.closed {
        Some(closed) => closed,
        None if key::is_ledger(held.owner.ledger) => {
            let footer = verify::footer(blobs, key, held.owner.ledger, &held.object).await?;
            LedgerTotals { entries: footer.entries, length: footer.length }
        }
        None => return small::get(blobs, key, held.object.shape).await.map(drop),
    };
    verify::whole(blobs, key, held.owner.ledger, closed, &held.object).await
}

/// Reports the unreferenced objects and uploads that still exist.
async fn report_unreferenced(
    Store { name, blobs, .. }: &Store,
    names: &References,
    objects: BTreeMap<String, u64>,
    uploads: Vec<(String, UploadId)>,
    report: &mut Report,
) -> Result<(), BlobError> {
    for (key, size) in objects.into_iter().filter(|(key, _)| !names.contains_key(key)) {
        match blobs.size(&key).await {
            Ok(_) => report.findings.push(Finding::Unknown { key: name.label(key), size }),
            Err(BlobError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    for (key, id) in uploads.into_iter().filter(|(key, _)| !names.contains_key(key)) {
        if blobs.uploads(&key).await?.contains(&(key.clone(), id.clone())) {
            report.findings.push(Finding::UnknownUpload { key: name.label(key), id: id.0 });
        }
    }
    Ok(())
}
