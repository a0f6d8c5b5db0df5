//! Reads objects for a rebuild: which ledgers each holds, whether they are intact, and which messages they
//! cover.
//!
//! An object with one ledger costs three requests: trailer, index and last block. An object with several
//! costs two per ledger, plus two. Verification reads every byte.

use super::finding::Finding;
use super::plan::Options;
use crate::store::Store;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::record::ClosedLedger;
use geminga_broker_storage::compacted::Summary;
use geminga_broker_storage::managed_ledger::state::Segment;
use geminga_common::ids::{LedgerId, MessageIndex, OwnerEpoch, TopicId};
use geminga_offload::blob::{BlobError, BlobStore};
use geminga_offload::format::derived::{Derived, StateObject};
use geminga_offload::format::footer::Footer;
use geminga_offload::format::{FormatError, block};
use geminga_offload::key::{self, ParsedKey};
use geminga_offload::small;
use geminga_offload::state::{ObjectRef, OffloadState};
use geminga_offload::verify::{self, ObjectError};
use geminga_offload::writer::{LedgerTotals, ObjectLayout};

/// An offloaded ledger that was found in an object of the bucket.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) key: String,
    /// The topic's name, if the object contains it.
    pub(crate) name: Option<String>,
    pub(crate) topic: TopicId,
    /// The epoch of the topic owner that uploaded the object.
    pub(crate) epoch: OwnerEpoch,
    /// The ledger as it will appear in the topic record.
    pub(crate) segment: Segment,
    pub(crate) object: ObjectRef,
    /// The topic-wide message index that follows the ledger's last message.
    pub(crate) end: MessageIndex,
    /// The timestamp of the ledger's last entry, in milliseconds since 1970.
    pub(crate) last_stamp_ms: u64,
    pub(crate) derived: Derived,
    /// Set if the ledger is a compacted view.
    pub(crate) view: Option<Box<Summary>>,
}

/// An object that holds no ledger.
pub(crate) struct Small {
    pub(crate) key: String,
    pub(crate) named: ParsedKey,
    pub(crate) object: ObjectRef,
    /// `None` for the kinds that a rebuild replaces.
    pub(crate) state: Option<StateObject>,
}

impl Found {
    pub(crate) fn ledger(&self) -> LedgerId {
        self.segment.id()
    }

    fn closed(&self) -> LedgerTotals {
        LedgerTotals { entries: self.segment.entries(), length: self.segment.bytes() }
    }

    /// Reads the ledger's data and verifies its checksums.
    pub(crate) async fn is_intact(&self, blobs: &dyn BlobStore) -> Result<bool, BlobError> {
        match verify::whole(blobs, &self.key, self.ledger(), self.closed(), &self.object).await {
            Ok(()) => Ok(true),
            Err(ObjectError::Blob(error)) if !matches!(error, BlobError::NotFound(_)) => Err(error),
            Err(_) => Ok(false),
        }
    }
}

/// The result of reading one ledger of a listed object.
pub(crate) enum Read {
    /// A usable ledger.
    Found(Box<Found>),
    Small(Box<Small>),
    /// The key is a valid object key, but the content is unusable.
    Unusable(ParsedKey, Finding),
    /// The key is not a valid object key.
    InvalidKey(Finding),
    /// An object of a write-ahead log, with its size.
    Log(u64),
    /// The object was deleted after the listing.
    Gone,
}

/// Reads one listed object, and returns a result for each of its ledgers.
pub(crate) async fn read(
    store: &Store,
    cluster: &str,
    key: String,
    size: u64,
    options: &Options,
) -> Result<Vec<Read>, BlobError> {
    if let Some(has_entries) = geminga_broker_wal::may_hold_entries(cluster, &key, size) {
        return Ok(has_entries.then_some(Read::Log(size)).into_iter().collect());
    }
    let Some(named) = key::parse(cluster, &key) else {
        let why = "its key does not have the format of an offloaded ledger";
        return Ok(vec![Read::InvalidKey(Finding::Spare { key, size, why })]);
    };
    if !key::is_ledger(named.ledger) {
        return Ok(vec![
            read_small(store, &key, size, named).await.or_else(|error| failed(key, named, error))?,
        ]);
    }
    let blobs = &*store.blobs;
    let ledgers = match verify::discover(blobs, &key, size, &named, store.name).await {
        Ok(ledgers) => ledgers,
        Err(error) => return Ok(vec![failed(key, named, error)?]),
    };
    let mut reads = Vec::with_capacity(ledgers.len());
    for (ledger, object) in ledgers {
        reads.push(match open(blobs, cluster, &key, ledger, object, named, options.read_back).await {
            Ok(found) => Read::Found(Box::new(found)),
            Err(error) => failed(key.clone(), ParsedKey { ledger, ..named }, error)?,
        });
    }
    Ok(reads)
}

async fn read_small(store: &Store, key: &str, size: u64, named: ParsedKey) -> Result<Read, ObjectError> {
    let mut shape = ObjectLayout { size, footer_offset: 0, footer_crc: 0 };
    let mut state = None;
    if [key::SCHEMAS, key::ABORTED, key::START].contains(&named.ledger) {
        let bytes = if size == 0 { Default::default() } else { store.blobs.range(key, 0..size).await? };
        let opened =
            StateObject::open(&bytes).map_err(|error| ObjectError::Format { key: key.to_owned(), error })?;
        shape = small::shape_of(&bytes);
        state = Some(opened);
    }
    let object =
        ObjectRef { attempt: named.attempt, begun_ms: named.begun_ms, shape, part: None, store: store.name };
    Ok(Read::Small(Box::new(Small { key: key.to_owned(), named, object, state })))
}

fn failed(key: String, named: ParsedKey, error: ObjectError) -> Result<Read, BlobError> {
    Ok(match error {
        ObjectError::Blob(BlobError::NotFound(_)) => Read::Gone,
        ObjectError::Blob(error) => return Err(error),
        ObjectError::Format { error: error @ FormatError::Version(_), .. } => {
            Read::Unusable(named, Finding::TooNew { key, what: error.to_string() })
        }
        error => Read::Unusable(named, Finding::Damaged { key, what: error.to_string() }),
    })
}

async fn open(
    blobs: &dyn BlobStore,
    cluster: &str,
    key: &str,
    ledger_id: LedgerId,
    object: ObjectRef,
    named: ParsedKey,
    read_back: bool,
) -> Result<Found, ObjectError> {
    let footer = verify::footer(blobs, key, ledger_id, &object).await?;
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    let attributes = &footer.attributes;
    // An object's key names its first ledger.
    let key_ledger = object.part.map_or(ledger_id, |part| part.first);
    let is_named = attributes.cluster == cluster
        && (attributes.topic_id, key_ledger, attributes.attempt)
            == (named.topic, named.ledger, named.attempt.0);
    if !is_named {
        return Err(other("it holds a ledger that does not match its key"));
    }
    let ledger = ClosedLedger::decode(&attributes.record).map_err(|_| other("invalid ledger record"))?;
    let holds = (ledger.id, ledger.last.map(|last| last.0 + 1), ledger.length);
    if holds != (ledger_id, Some(footer.entries), footer.length) {
        return Err(other("its entries do not match its ledger's record"));
    }
    let view = attributes.derived.view.as_ref();
    let summary = view.map(|view| Summary::decode(&view.summary).map(Box::new)).transpose();
    // A corrupt view would keep its topic from loading.
    if read_back || view.is_some() {
        let closed = LedgerTotals { entries: footer.entries, length: footer.length };
        verify::whole(blobs, key, ledger_id, closed, &object).await?;
    }
    let last = last_header(blobs, key, &footer, object.base()).await?;
    let first_publish_ms = footer.rows[0].first_publish_ms;
    let segment = Segment::new(ledger, attributes.first_index, first_publish_ms, attributes.closed_ms);
    let mut segment = segment.ok_or_else(|| other("its ledger is empty"))?;
    segment.offload = OffloadState::Released(object);
    Ok(Found {
        key: key.to_owned(),
        name: attributes.topic.clone(),
        topic: named.topic,
        epoch: attributes.owner_epoch,
        segment,
        object,
        end: MessageIndex(view.map_or(last.first_index.0 + u64::from(last.messages), |view| view.end_index)),
        last_stamp_ms: view.map_or(last.timestamp_ms.max(footer.last_publish_ms), |_| attributes.closed_ms),
        derived: attributes.derived.clone(),
        view: summary.map_err(|_| other("invalid summary of a compacted view"))?,
    })
}

/// The header of the ledger's last entry.
async fn last_header(
    blobs: &dyn BlobStore,
    key: &str,
    footer: &Footer,
    base: u64,
) -> Result<Header, ObjectError> {
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    let row = footer.rows.last().ok_or_else(|| other("it has no data block"))?;
    let range = row.range();
    let bytes = blobs.range(key, base + range.start..base + range.end).await?;
    let damaged = |error| ObjectError::Format { key: key.to_owned(), error };
    let last = block::open_at(bytes, row).map_err(damaged)?.pop();
    let last = last.filter(|entry| entry.id.0 + 1 == footer.entries);
    let last = last.ok_or_else(|| other("it has fewer entries than its index says"))?;
    Header::decode(&last.header).map_err(|_| other("the header of its last entry cannot be read"))
}
