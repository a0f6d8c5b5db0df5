//! Reads the entries of one ledger: from bookies while they hold it, otherwise from the object store. A policy
//! can reverse that order. Both paths verify each entry's checksum.
//!
//! An error says that an entry does not exist only if a quorum of bookies proved that and the ledger has no
//! object.

use super::context::Context;
use super::entry::{Entry, ReadEntry};
use super::error::ReadError;
use super::refresh::{BookieReader, LastRefresh};
use super::state::{Segment, State};
use bytes::Bytes;
use geminga_bookie_client::entry::{self, Header};
use geminga_bookie_client::ledgers::{LedgerView, ReadError as LedgerReadError, Writer};
use geminga_bookie_client::rpc::{IdRange, ReadClass, Skipped};
use geminga_common::error::Coded as _;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_offload::format::footer::Footer;
use geminga_offload::reader::{Reader, Target, WINDOW_MAX};
use std::sync::Arc;

/// Maximum number of offloaded ledgers to prefetch. Each costs an object store request, which is more
/// expensive than the bytes of a small ledger.
const AHEAD_MAX: usize = 16;

/// The places from which one ledger can be read. Owns its data, so that it can move to a background task.
#[derive(Clone)]
pub(super) struct LedgerSource {
    bookies: BookieReader,
    ledger: LedgerId,
    view: Option<LedgerView>,
    object: Option<(Reader, Target)>,
    /// The ledgers after this one that are only in the object store, for prefetching.
    next: Vec<Target>,
    /// The ledger is only in an object store, and none is configured.
    lacks_store: bool,
    object_store_first: bool,
}

/// A borrowed view of a managed ledger, with everything needed to start a read.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) cx: &'a Context,
    pub(super) state: &'a State,
    pub(super) writer: Option<&'a dyn Writer>,
    pub(super) last_refresh: &'a Arc<LastRefresh>,
}

impl Sources<'_> {
    /// The bookies or offloaded object from which one of the topic's ledgers can be read.
    pub(super) fn of(&self, ledger: LedgerId) -> LedgerSource {
        let mut view = None;
        let mut object = None;
        let mut lacks_store = false;
        match (self.writer, self.state.segment(ledger)) {
            (Some(writer), _) if writer.ledger() == ledger => view = Some(writer.view()),
            (_, Some(segment)) => {
                view = segment.offload.on_bookies().then(|| segment.ledger().view());
                let reader = self.cx.deps.tier.as_ref().map(|tier| tier.reader.clone());
                object = reader.zip(self.target(segment));
                lacks_store = view.is_none() && object.is_none();
            }
            (_, None) => {}
        }
        let next = object.as_ref().map_or_else(Vec::new, |_| self.prefetch_targets(ledger));
        let open = self.state.open().map(|open| open.id);
        let bookies = BookieReader::new(self.cx, self.last_refresh.clone(), open);
        LedgerSource {
            bookies,
            ledger,
            view,
            object,
            next,
            lacks_store,
            object_store_first: self.cx.object_store_first,
        }
    }

    fn target(&self, segment: &Segment) -> Option<Target> {
        let object = *segment.offload.object()?;
        let ledger = segment.id();
        let entries = segment.entries();
        Some(Target { topic: self.state.topic_id, ledger, entries, object })
    }

    /// The offloaded ledgers to prefetch after `ledger`. Stops at the first ledger that is on bookies, or at
    /// the prefetch limit.
    pub(super) fn prefetch_targets(&self, ledger: LedgerId) -> Vec<Target> {
        let behind =
            self.state.segment(ledger).map_or(&[][..], |it| self.state.list.run_from(it.number() + 1));
        let mut bytes = 0;
        let ahead = behind.iter().take(AHEAD_MAX).take_while(|segment| {
            let is_near = bytes < WINDOW_MAX;
            bytes += segment.bytes();
            is_near && !segment.offload.on_bookies()
        });
        ahead.map_while(|segment| self.target(segment)).collect()
    }
}

impl LedgerSource {
    /// The ledger's id.
    pub(super) fn ledger(&self) -> LedgerId {
        self.ledger
    }

    /// Returns a source that reads this ledger only from bookies, never from the object store.
    pub(super) fn bookies_only(self) -> Self {
        Self { object: None, next: Vec::new(), lacks_store: false, ..self }
    }

    /// Whether this source can read from the object store.
    pub(super) fn has_object(&self) -> bool {
        self.object.is_some()
    }

    /// Reads consecutive entries from `first`: at least one, and none after `last`.
    pub(super) async fn read(
        &self,
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
        class: ReadClass,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        self.read_skipping(IdRange { first, last }, Skipped::NONE, bytes_max, class).await
    }

    /// Reads the first of some ascending entries, and as many of the next ones as one read returns.
    pub(super) async fn read_some(
        &self,
        ids: &[EntryId],
        bytes_max: usize,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        let (skipped, covered) = Skipped::between(ids);
        let range = IdRange { first: ids[0], last: ids[covered - 1] };
        let mut entries = self.read_skipping(range, skipped, bytes_max, ReadClass::CatchUp).await?;
        let returned = entries.len();
        let mut wanted = ids.iter().peekable();
        entries.retain(|read| wanted.next_if_eq(&&read.position.entry).is_some());
        if entries.len() < returned {
            // Slices would keep the other entries in memory.
            entries
                .iter_mut()
                .for_each(|read| read.entry.payload = Bytes::copy_from_slice(&read.entry.payload));
        }
        Ok(entries)
    }

    async fn read_skipping(
        &self,
        ids: IdRange,
        skipped: Skipped,
        bytes_max: usize,
        class: ReadClass,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        let IdRange { first, last } = ids;
        let at = Position::new(self.ledger, first);
        let mut failed =
            if self.lacks_store { ReadError::NoObjectStore(at) } else { ReadError::Unavailable(at) };
        if self.object_store_first
            && let Some(object) = &self.object
        {
            match self.read_object(object, first, last, bytes_max).await {
                Err(_) if self.view.is_some() => {}
                result => return result,
            }
        }
        if let Some(view) = &self.view {
            let read = self.bookies.read_skipping(view, ids, skipped, bytes_max, class).await;
            match self.checked(ids, skipped, read) {
                Ok(entries) => return Ok(entries),
                Err(error) => failed = error,
            }
        }
        let Some(object) = &self.object else { return Err(failed) };
        self.read_object(object, first, last, bytes_max).await
    }

    async fn read_object(
        &self,
        (reader, target): &(Reader, Target),
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        let at = Position::new(self.ledger, first);
        let ledger = self.ledger;
        // The offload reader runs this decoding closure on its own thread pool, which keeps checksum work off
        // the threads that serve publishers.
        let open = move |entries| decode_entries(ledger, entries);
        match reader.read(*target, first..=last, bytes_max, self.next.clone(), open).await {
            Ok(entries) => self.checked(IdRange { first, last }, Skipped::NONE, entries),
            Err(error) => Err(ReadError::ObjectStore(at, error.code(), error.to_string())),
        }
    }

    /// The block index of the ledger's offloaded object, if the ledger is only in the object store.
    pub(super) async fn object_index(&self) -> Result<Option<Arc<Footer>>, ReadError> {
        let Some((reader, target)) = self.object.as_ref().filter(|_| self.view.is_none()) else {
            return Ok(None);
        };
        let at = Position::new(self.ledger, EntryId(0));
        let index = reader.footer(*target).await;
        index.map(Some).map_err(|error| ReadError::ObjectStore(at, error.code(), error.to_string()))
    }

    /// Converts the result of a ledger read. Rejects a response that is empty or lacks a wanted entry.
    fn checked(
        &self,
        IdRange { first, last }: IdRange,
        skipped: Skipped,
        read: Result<Vec<entry::Entry>, LedgerReadError>,
    ) -> Result<Vec<ReadEntry>, ReadError> {
        let entries = read.map_err(|e| match e {
            LedgerReadError::NoSuchEntry(id) => ReadError::Missing(Position::new(self.ledger, id)),
            LedgerReadError::Unavailable(id) => ReadError::Unavailable(Position::new(self.ledger, id)),
            LedgerReadError::Damaged(id, _) => {
                ReadError::Corrupt(Position::new(self.ledger, id), e.to_string())
            }
            LedgerReadError::ObjectStore(id, failure) => {
                ReadError::ObjectStore(Position::new(self.ledger, id), failure.code, failure.reason)
            }
            LedgerReadError::Lost(ids) => ReadError::Lost(Position::new(self.ledger, ids.first), ids.last),
        })?;
        let valid = skipped.valid_prefix(first, last, entries.iter().map(|entry| entry.id));
        if entries.is_empty() || valid < entries.len() {
            return Err(ReadError::Unavailable(Position::new(self.ledger, first)));
        }
        let entry = |e: entry::Entry| {
            ReadEntry::new(
                Position::new(self.ledger, e.id),
                Entry { header: e.header, payload: e.payload.into_bytes() },
            )
        };
        Ok(entries.into_iter().map(entry).collect())
    }
}

/// Decodes and verifies the entries of an object, giving the same form as a read from bookies.
fn decode_entries(
    ledger: LedgerId,
    entries: Vec<geminga_offload::format::block::Entry>,
) -> Result<Vec<entry::Entry>, LedgerReadError> {
    let open = |e: geminga_offload::format::block::Entry| {
        let header = Header::decode(&e.header).ok()?;
        let opened = entry::Entry { id: e.id, crc: e.crc, header, payload: e.payload.into() };
        opened.verify(ledger).then_some(opened)
    };
    entries
        .into_iter()
        .map(|entry| {
            let id = entry.id;
            open(entry).ok_or_else(|| {
                tracing::error!(%ledger, %id, "an offloaded entry does not match its checksum");
                LedgerReadError::Unavailable(id)
            })
        })
        .collect()
}
