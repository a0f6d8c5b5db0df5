//! Restores old ledgers straight into the object store, so that they need no room on bookies.
//!
//! No topic record can name an upload whose ledgers it does not list yet. So the object is first scheduled for deletion,
//! and the transaction that lists its ledgers cancels that.

use super::errors::{of_import, of_metadata};
use super::incoming::{Incoming, IncomingEntry};
use futures::future::BoxFuture;
use geminga_bookie_client::entry::{Header, checksum};
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{ClosedLedger, Fragment};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_storage::managed_ledger::import::{Import, ImportError};
use geminga_broker_storage::managed_ledger::state::Segment;
use geminga_broker_topic::IndexingReader;
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, Position, Term, TopicId};
use geminga_common::metadata::{Compare, Op, Txn, TxnOutcome};
use geminga_offload::Tier;
use geminga_offload::format::attributes::Attributes;
use geminga_offload::format::block;
use geminga_offload::offloader::{ChangeError, Completed, Job, OffloadError, Source, TopicRecord};
use geminga_offload::state::{Attempt, Change, Garbage, ObjectRef, OffloadState};
use geminga_offload::writer::{IndexedEntry, LedgerTotals};
use parking_lot::Mutex;
use std::sync::Arc;

/// The most bytes and ledgers that are collected in memory, to share one object.
const SHARED_BYTES_MAX: u64 = 16 << 20;
const SHARED_LEDGERS_MAX: usize = 256;
/// The upper bound for the size of a ledger, which sets the size of its parts and its timeout.
const LEDGER_BYTES_MAX: u64 = 64 << 30;
/// How long after the end of its upload an object may still be listed. Its deletion is due after twice as long.
const LISTING_TIMEOUT_MS: u64 = 12 * 3_600_000;

/// Which ledgers of a topic go to the object store: those that the source had offloaded, and those that the restored
/// policies would offload at once.
pub(super) struct History {
    pub(super) tier: Arc<Tier>,
    pub(super) formats: EntryFormats,
    /// The ledgers below this id.
    pub(super) before: LedgerId,
    /// The ledgers that begin at or before this time.
    pub(super) until_ms: Option<u64>,
    /// The ledgers from which on the log has more than this many bytes.
    pub(super) bytes_max: Option<u64>,
    /// The size of the whole log.
    pub(super) log_bytes: u64,
}

impl History {
    fn includes(&self, first: &IncomingEntry, bytes_behind: u64) -> bool {
        first.position.ledger < self.before
            || self.until_ms.is_some_and(|until_ms| first.header.timestamp_ms <= until_ms)
            || self.bytes_max.is_some_and(|max| bytes_behind > max)
    }

    /// Stores the next ledgers as one object. Returns false and takes nothing if the next one does not go there.
    pub(super) async fn store_next(
        &self,
        import: &Import,
        incoming: &mut Incoming,
    ) -> Result<bool, TopicError> {
        let state = import.state().await.map_err(of_import)?;
        let bytes_behind = self.log_bytes.saturating_sub(state.totals().1);
        let starts = self.choose(incoming, bytes_behind).await?;
        let Some(&(key_ledger, _)) = starts.first() else { return Ok(false) };
        let incoming = tokio::sync::Mutex::new(incoming);
        let ledgers: Vec<_> =
            starts.iter().map(|(id, first)| Arriving::new(*id, *first, &incoming, &self.tier)).collect();
        let bound = self.log_bytes.min(LEDGER_BYTES_MAX) / ledgers.len() as u64;
        let jobs = ledgers.iter().map(|ledger| {
            let job = Job {
                attributes: self.attributes(import, state.topic_id, ledger),
                closed: LedgerTotals { entries: u64::MAX, length: bound },
            };
            (job, IndexingReader::new(ledger, ledger.id, self.formats.clone(), self.tier.pool.clone()))
        });
        let record = PendingObject { import, topic: state.topic_id, key_ledger, attempt: Mutex::new(None) };
        let objects =
            self.tier.offloader(import.topic.tenant().as_str()).offload(jobs.collect(), &record).await;
        if let Some(failure) = ledgers.iter().find_map(|ledger| ledger.progress.lock().failure.take()) {
            return Err(failure);
        }
        let mut above = state.segments().last().map(|segment| segment.ledger().id);
        let mut segments = Vec::new();
        for (ledger, object) in ledgers.iter().zip(objects.map_err(of_offload)?) {
            // No bookie uses this id, but the stored ids of a list must increase too.
            let stored_id = import.deps.ledgers.allocate_id(above).await.map_err(of_metadata)?;
            above = Some(stored_id);
            segments.extend(ledger.segment(stored_id, object));
        }
        import.add_stored(&segments, &record.keep()?).await.map_err(of_import)?;
        Ok(true)
    }

    /// The ledgers for the next object, with their first headers. Small ones share it, except for the upload's last: a
    /// later backup may replace that.
    async fn choose(
        &self,
        incoming: &mut Incoming,
        bytes_behind: u64,
    ) -> Result<Vec<(LedgerId, Header)>, TopicError> {
        let policy = self.tier.config.compound_policy();
        let mut starts: Vec<(LedgerId, Header)> = Vec::new();
        let mut bytes = 0;
        let mut ledger_bytes = 0;
        let mut nth = 0;
        while let Some(entry) = incoming.peek(nth).await? {
            if starts.last().is_none_or(|(id, _)| *id != entry.position.ledger) {
                if starts.len() == SHARED_LEDGERS_MAX
                    || !self.includes(entry, bytes_behind.saturating_sub(bytes))
                {
                    return Ok(starts);
                }
                starts.push((entry.position.ledger, entry.header));
                ledger_bytes = 0;
            }
            bytes += entry.size();
            ledger_bytes += entry.size();
            if ledger_bytes >= policy.below || bytes >= policy.size.min(SHARED_BYTES_MAX) {
                break;
            }
            nth += 1;
        }
        if starts.len() > 1 {
            starts.pop();
        }
        Ok(starts)
    }

    fn attributes(&self, import: &Import, topic_id: TopicId, ledger: &Arriving<'_, '_>) -> Attributes {
        Attributes {
            cluster: self.tier.cluster.clone(),
            topic: (!self.tier.config.hide_names).then(|| import.topic.as_str().to_owned()),
            topic_id,
            ledger: ledger.id,
            first_index: ledger.first.first_index,
            closed_ms: 0,
            owner_epoch: import.deps.owner_epoch,
            attempt: 0,
            record: Default::default(),
            derived: Default::default(),
        }
    }
}

fn of_offload(error: OffloadError) -> TopicError {
    let code = match &error {
        OffloadError::Object(error) => error.code(),
        _ => Code::OBJECT_STORE_UNAVAILABLE,
    };
    TopicError::Persistence(code, error.to_string())
}

/// A ledger that is read from the upload. The ledgers of one object are read one after the other.
struct Arriving<'a, 'b> {
    id: LedgerId,
    first: Header,
    incoming: &'a tokio::sync::Mutex<&'b mut Incoming>,
    tier: &'a Tier,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    entries: u64,
    bytes: u64,
    last_ms: u64,
    is_complete: bool,
    /// Why the upload cannot be read.
    failure: Option<TopicError>,
}

impl<'a, 'b> Arriving<'a, 'b> {
    fn new(
        id: LedgerId,
        first: Header,
        incoming: &'a tokio::sync::Mutex<&'b mut Incoming>,
        tier: &'a Tier,
    ) -> Self {
        Self { id, first, incoming, tier, progress: Mutex::default() }
    }

    /// Takes the next entries, and gives them their offsets in the ledger.
    async fn take(&self, bytes_max: usize) -> Result<Vec<IncomingEntry>, TopicError> {
        let mut incoming = self.incoming.lock().await;
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max as u64
            && let Some(entry) = incoming.next(Some(self.id)).await?
        {
            bytes += entry.size();
            entries.push(entry);
        }
        let mut progress = self.progress.lock();
        progress.is_complete = entries.is_empty();
        for entry in &mut entries {
            if entry.position != Position::new(self.id, EntryId(progress.entries)) {
                return Err(of_import(ImportError::Order(entry.position)));
            }
            entry.header.bytes_before = progress.bytes;
            progress.entries += 1;
            progress.bytes += entry.size();
            progress.last_ms = entry.header.timestamp_ms;
        }
        Ok(entries)
    }

    /// The ledger so far, as one that no bookie has.
    fn closed(&self, id: LedgerId) -> ClosedLedger {
        let progress = self.progress.lock();
        ClosedLedger {
            id,
            last: EntryId(progress.entries).previous(),
            length: progress.bytes,
            term: Term(1),
            quorum: QuorumSpec::SINGLE,
            fragments: vec![Fragment { first: EntryId(0), ensemble: vec![None] }],
            repair: Vec::new(),
            wal: None,
        }
    }

    fn segment(&self, stored_id: LedgerId, object: ObjectRef) -> Option<Segment> {
        let last_ms = self.progress.lock().last_ms;
        let mut segment =
            Segment::new(self.closed(stored_id), self.first.first_index, self.first.timestamp_ms, last_ms)?;
        segment.restored_id = Some(self.id);
        segment.offload = OffloadState::Released(object);
        Some(segment)
    }
}

fn indexed(IncomingEntry { position, header, payload }: IncomingEntry) -> IndexedEntry {
    let crc = checksum(position.ledger, position.entry, &header, &payload);
    IndexedEntry {
        entry: block::Entry { id: position.entry, crc, header: header.encode(), payload },
        publish_ms: header.timestamp_ms,
        first_index: MessageIndex(header.first_index.0),
    }
}

impl Source for Arriving<'_, '_> {
    fn read(&self, _first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        Box::pin(async move {
            let entries = self.take(bytes_max).await.map_err(|failure| {
                let text = failure.to_string();
                self.progress.lock().failure = Some(failure);
                text
            })?;
            let checked = self.tier.pool.run(async move { entries.into_iter().map(indexed).collect() });
            checked.await.map_err(|stopped| stopped.to_string())
        })
    }

    fn completed(&self) -> Option<Completed> {
        let record = self.closed(self.id).encode();
        let progress = self.progress.lock();
        let closed = LedgerTotals { entries: progress.entries, length: progress.bytes };
        progress.is_complete.then_some(Completed { closed, closed_ms: progress.last_ms, record })
    }
}

/// Records an upload as an object to delete.
struct PendingObject<'a> {
    import: &'a Import,
    topic: TopicId,
    key_ledger: LedgerId,
    attempt: Mutex<Option<Attempt>>,
}

impl PendingObject<'_> {
    async fn schedule_deletion(&self, attempt: &Attempt, not_before_ms: u64) -> Result<(), ChangeError> {
        let deps = &self.import.deps;
        let garbage =
            Garbage { attempt: attempt.id, begun_ms: attempt.begun_ms, not_before_ms, store: attempt.store };
        let ops = vec![Op::put(
            deps.keys.object_garbage(attempt.id.0),
            garbage.encode(self.topic, self.key_ledger),
        )];
        match deps.meta.txn(Txn { compares: deps.guard.clone(), ops }).await {
            Ok(TxnOutcome::Committed(_)) => Ok(()),
            Ok(TxnOutcome::CompareFailed) => Err(ChangeError::NotWritten(ImportError::Conflict.to_string())),
            Err(error) => Err(ChangeError::Unknown(error.to_string())),
        }
    }

    /// The part of the listing transaction that cancels the deletion.
    fn keep(&self) -> Result<Txn, TopicError> {
        let deps = &self.import.deps;
        let attempt = self.attempt.lock().clone();
        let attempt =
            attempt.filter(|attempt| deps.clock.wall_ms() < attempt.settled_ms + LISTING_TIMEOUT_MS);
        let key = deps.keys.object_garbage(attempt.ok_or_else(|| of_offload(OffloadError::TooLate))?.id.0);
        Ok(Txn { compares: vec![Compare::Exists(key.clone())], ops: vec![Op::delete(key)] })
    }
}

impl TopicRecord for PendingObject<'_> {
    fn change(&self, changes: Vec<(LedgerId, Change)>) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let prepared = self.attempt.lock().clone();
            match (&changes[0].1, prepared) {
                (Change::Prepare(attempt), _) => {
                    *self.attempt.lock() = Some(attempt.clone());
                    self.schedule_deletion(attempt, attempt.settled_ms + 2 * LISTING_TIMEOUT_MS).await
                }
                (Change::Abandon(_), Some(attempt)) => {
                    self.schedule_deletion(&attempt, attempt.settled_ms).await
                }
                // The caller lists the ledgers, which commits the upload.
                _ => Ok(()),
            }
        })
    }
}
