//! `geminga admin storage fsck`: compares the object stores with the metadata. It only reports and never
//! deletes, because an unreferenced object may belong to metadata that was rolled back, or to another
//! cluster.
//!
//! It is safe to run while brokers run. The bucket is listed before the metadata is read, so a listed object
//! already has its metadata. Missing and unreferenced objects are checked a second time before they are
//! reported.

use crate::store::{Store, blobs_of};
use geminga_broker_storage::managed_ledger::record::{self, RecordError};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};
use geminga_offload::blob::{BlobError, BlobStore, ListedObject, UploadId};
use geminga_offload::format::FormatError;
use geminga_offload::identity::{
    IdentityDecodeError, IdentityRecord, Step, StoreMismatch, decide, read_identity,
};
use geminga_offload::state::{Garbage, ObjectRef, OffloadState};
use geminga_offload::verify::{self, ObjectError};
use geminga_offload::writer::LedgerTotals;
use geminga_offload::{StoreName, key, small};
use std::collections::BTreeMap;
use std::fmt;

/// Objects per listing request.
const PAGE: usize = 1000;

/// Why `storage fsck` could not compare the object store with the metadata.
#[derive(Debug, thiserror::Error)]
pub enum FsckError {
    /// The metadata cannot be read.
    #[error("cannot read the metadata: {0}. Check that the metadata store is running and reachable")]
    Meta(#[from] MetaError),
    /// The bucket does not belong to this cluster.
    #[error(transparent)]
    Wrong(StoreMismatch),
    /// The object store is unreachable or refuses the request.
    #[error("{_0}{}", next_step(.0))]
    Blob(#[from] BlobError),
    /// The metadata record with the bucket's identity cannot be decoded.
    #[error("cannot decode the object store's identity record {0}: {1}. Use a build as new as the brokers'")]
    Identity(String, IdentityDecodeError),
}

impl Coded for FsckError {
    fn code(&self) -> Code {
        match self {
            FsckError::Meta(error) => error.code(),
            FsckError::Wrong(refusal) => refusal.code(),
            FsckError::Blob(error) => error.code(),
            FsckError::Identity(..) => Code::RECORD_UNREADABLE,
        }
    }
}

fn next_step(error: &BlobError) -> &'static str {
    match error {
        BlobError::Refused { .. } => {
            ". Check the bucket in offload.url, and that the credentials (AWS_ACCESS_KEY_ID, \
             GOOGLE_APPLICATION_CREDENTIALS, AZURE_STORAGE_ACCOUNT_KEY, a web identity or a role) may list \
             and read it"
        }
        BlobError::Failed { .. } => {
            ". Check offload.url, offload.endpoint, the network, and that the object store is running"
        }
        // The texts of these errors need no added advice.
        BlobError::WrongStore(_)
        | BlobError::NotConfigured(_)
        | BlobError::NotFound(_)
        | BlobError::Truncated(_) => "",
    }
}

/// A discrepancy between the bucket and the metadata.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Finding {
    /// The object of an offloaded ledger does not exist.
    #[error("missing: {key} of {owner}; {}", consequence(.on_bookies))]
    Missing {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// Whether bookies still hold the ledger whose object is missing.
        on_bookies: bool,
    },
    /// The copy of a topic's schemas, compacted view or aborted entries does not exist.
    #[error("missing: {key} of {owner}; a rebuild would need it. Offload the topic to write it again")]
    MissingCopy {
        /// The object's key in the bucket.
        key: String,
        /// The topic that refers to the object.
        owner: Owner,
    },
    /// An object does not match the topic record.
    #[error("damaged: {key} of {owner}: {what}")]
    Damaged {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// How the object differs from the topic's metadata record.
        what: String,
    },
    /// An object is both referenced by a topic and scheduled for deletion.
    #[error(
        "condemned: {key} of {owner} is scheduled for deletion but still referenced. Stop the brokers \
         before it is deleted"
    )]
    Condemned {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
    },
    /// An object was written by a newer build.
    #[error("too new: {key} of {owner}: {what}; check it with a build as new as the brokers'")]
    TooNew {
        /// The object's key in the bucket.
        key: String,
        /// The topic and ledger that refer to the object.
        owner: Owner,
        /// Describes the object's format version, which this build cannot read.
        what: String,
    },
    /// An object that no metadata refers to.
    #[error(
        "unknown: {key}, {size} bytes, is not referenced by this cluster's metadata and will not be \
         deleted automatically"
    )]
    Unknown {
        /// The object's key in the bucket.
        key: String,
        /// The object's size in bytes.
        size: u64,
    },
    /// An unfinished multipart upload that no metadata refers to.
    #[error(
        "unknown upload: {id} of {key} is not referenced by this cluster's metadata and will not be \
         aborted automatically"
    )]
    UnknownUpload {
        /// The key of the object being uploaded.
        key: String,
        /// The id of the multipart upload.
        id: String,
    },
    /// A metadata record cannot be decoded. Its objects are reported as unknown.
    #[error("unreadable record: {record}: {why}; its objects are reported as unknown")]
    Unreadable {
        /// The key of the metadata record that cannot be decoded.
        record: String,
        /// The decoding error.
        why: String,
    },
}

impl Coded for Finding {
    fn code(&self) -> Code {
        match self {
            Finding::Missing { .. } | Finding::MissingCopy { .. } => Code::OBJECT_MISSING,
            Finding::Damaged { .. } => Code::OBJECT_DAMAGED,
            Finding::Condemned { .. } => Code::OBJECT_CONDEMNED,
            Finding::TooNew { .. } => Code::FORMAT_TOO_NEW,
            Finding::Unknown { .. } => Code::OBJECT_UNKNOWN,
            Finding::UnknownUpload { .. } => Code::UPLOAD_UNKNOWN,
            Finding::Unreadable { .. } => Code::RECORD_UNREADABLE,
        }
    }
}

impl Finding {
    /// Whether the finding puts messages at risk. Otherwise it only wastes space.
    #[must_use]
    pub fn affects_messages(&self) -> bool {
        !matches!(self, Finding::Unknown { .. } | Finding::UnknownUpload { .. })
    }
}

fn consequence(on_bookies: &bool) -> &'static str {
    if *on_bookies { "bookies still have the ledger" } else { "its messages cannot be read" }
}

/// The topic and ledger that an object belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The topic's name, or its record's key if that is not a valid name.
    pub topic: String,
    /// The id of the offloaded ledger.
    pub ledger: LedgerId,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ledger {
            key::SCHEMAS => write!(f, "{}, schemas", self.topic),
            key::ARCHIVE_NODE => write!(f, "{}, list of ledgers", self.topic),
            ledger if key::is_ledger(ledger) => write!(f, "{}, ledger {ledger}", self.topic),
            _ => write!(f, "{}, state", self.topic),
        }
    }
}

/// The result of `storage fsck`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// Number of objects that the metadata refers to and that passed the check.
    pub referenced: usize,
    /// Total size in bytes of the referenced objects that passed the check.
    pub bytes: u64,
    /// Uploads in progress, or left by a stopped broker. The topic's next owner finishes or abandons them.
    pub under_way: usize,
    /// Objects that are scheduled for deletion.
    pub to_be_removed: usize,
    /// The discrepancies between the bucket and the metadata.
    pub findings: Vec<Finding>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "! {} {finding}", finding.code())?;
        }
        let Report { referenced, bytes, under_way, to_be_removed, findings } = self;
        write!(
            f,
            "{referenced} objects of topics ({bytes} bytes) are consistent, {under_way} uploads in \
             progress, {to_be_removed} deletions pending, {} findings",
            findings.len()
        )
    }
}

/// How the metadata refers to an object key.
enum Reference {
    /// The object holds these ledgers of a topic. Small ledgers may share one object.
    Object(Vec<StoredLedger>),
    UnderWay,
    ToBeRemoved,
}

/// A ledger that an object holds.
struct StoredLedger {
    owner: Owner,
    /// `None` for a side object.
    closed: Option<LedgerTotals>,
    object: ObjectRef,
    on_bookies: bool,
}

type References = BTreeMap<String, Reference>;
type ByStore = BTreeMap<StoreName, References>;

/// Compares the stores with the metadata. With `read_back`, also reads
/// every referenced object and verifies its checksums.
///
/// # Errors
/// See [`FsckError`].
pub async fn fsck(
    meta: &dyn MetadataStore,
    cluster: &str,
    stores: &[Store],
    read_back: bool,
) -> Result<Report, FsckError> {
    let mut listings = Vec::new();
    for store in stores {
        identity(meta, cluster, store).await?;
        listings.push(bucket(&*store.blobs, cluster).await?);
    }
    let mut report = Report::default();
    let mut names = references(meta, cluster, &mut report).await?;
    names.keys().try_for_each(|name| blobs_of(stores, *name).map(drop))?;
    for (store, listing) in stores.iter().zip(listings) {
        compare(store, listing, &names.remove(&store.name).unwrap_or_default(), read_back, &mut report)
            .await?;
    }
    Ok(report)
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
                let (listed, before) = (objects.get(key).copied(), report.findings.len());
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

pub(super) type Bucket = (BTreeMap<String, u64>, Vec<(String, UploadId)>);

/// Lists the objects, with their sizes, and the unfinished uploads under the cluster's prefix.
pub(super) async fn bucket(blobs: &dyn BlobStore, cluster: &str) -> Result<Bucket, BlobError> {
    let below = key::cluster_prefix(cluster);
    let uploads = blobs.uploads(&format!("{below}/")).await?;
    let (mut objects, mut after) = (BTreeMap::new(), None::<String>);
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

/// Collects all object keys that the metadata refers to. Topics are read before the records of pending
/// deletions, so that an object whose deletion is scheduled in between is seen at least once.
async fn references(
    meta: &dyn MetadataStore,
    cluster: &str,
    report: &mut Report,
) -> Result<ByStore, MetaError> {
    let (keys, mut names) = (Keys::new(cluster), ByStore::new());
    for stored in list_all(meta, &keys.all_topics_prefix()).await? {
        let topic = keys.topic_of_key(&stored.key).map_or(stored.key.clone(), |name| name.to_string());
        if let Err(error) = of_topic(cluster, &topic, &stored.value, &mut names) {
            let why = error.to_string();
            report.findings.push(Finding::Unreadable { record: stored.key, why });
        }
    }
    for stored in list_all(meta, &keys.object_garbage_prefix()).await? {
        match Garbage::decode(&stored.value) {
            Ok((garbage, topic, ledger)) => {
                let key = key::object(cluster, garbage.begun_ms, topic, ledger, garbage.attempt);
                let names = names.entry(garbage.store).or_default();
                match names.get(&key) {
                    Some(Reference::Object(ledgers)) => {
                        let condemned = |held: &StoredLedger| Finding::Condemned {
                            owner: held.owner.clone(),
                            key: key.clone(),
                        };
                        report.findings.extend(ledgers.iter().map(condemned));
                    }
                    _ => drop(names.insert(key, Reference::ToBeRemoved)),
                }
            }
            Err(error) => {
                let why = error.to_string();
                report.findings.push(Finding::Unreadable { record: stored.key, why });
            }
        }
    }
    Ok(names)
}

fn of_topic(cluster: &str, topic: &str, bytes: &[u8], names: &mut ByStore) -> Result<(), RecordError> {
    let (state, _) = record::decode(bytes)?;
    let ledgers = state.segments().iter().map(|it| (it.id(), &it.offload, Some(it.closed())));
    for (ledger, offload, closed) in
        ledgers.chain(state.side_objects.iter().map(|it| (it.ledger, &it.offload, None)))
    {
        refer(cluster, state.topic_id, Owner { topic: topic.to_owned(), ledger }, offload, closed, names);
    }
    Ok(())
}

/// Adds the key that an offload state refers to.
fn refer(
    cluster: &str,
    id: TopicId,
    owner: Owner,
    offload: &OffloadState,
    closed: Option<LedgerTotals>,
    names: &mut ByStore,
) {
    match offload {
        OffloadState::Bookies => {}
        OffloadState::Prepared(attempt) => {
            let key =
                key::object(cluster, attempt.begun_ms, id, offload.key_ledger(owner.ledger), attempt.id);
            names.entry(attempt.store).or_default().insert(key, Reference::UnderWay);
        }
        OffloadState::Committed(object, _) | OffloadState::Released(object) => {
            let entry = names.entry(object.store).or_default().entry(object.key(cluster, id, owner.ledger));
            let held = StoredLedger { owner, closed, object: *object, on_bookies: offload.on_bookies() };
            match entry.or_insert_with(|| Reference::Object(Vec::new())) {
                Reference::Object(ledgers) => ledgers.push(held),
                other => *other = Reference::Object(vec![held]),
            }
        }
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
        let (key, owner) = (held.object.store.label(key), held.owner.clone());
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
