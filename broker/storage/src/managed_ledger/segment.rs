//! A closed ledger, as its topic lists it.

use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use geminga_offload::state::OffloadState;
use geminga_offload::writer::LedgerTotals;
use std::sync::Arc;

/// Sums over consecutive ledgers. They are stored as this protobuf message.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Totals {
    /// The number of ledgers.
    #[prost(uint64, tag = "1")]
    pub ledgers: u64,
    /// Their entries.
    #[prost(uint64, tag = "2")]
    pub entries: u64,
    /// Their bytes.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// The values by which a ledger can be found. All increase along the topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Start {
    pub(super) ledger: LedgerId,
    pub(super) index: MessageIndex,
    pub(super) time_ms: u64,
    pub(super) before: Totals,
}

/// A closed, non-empty ledger of a topic. Unrelated to a bookie's segment files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// Shared, because each change of the topic record copies the list.
    ledger: Arc<ClosedLedger>,
    last: EntryId,
    /// Set for a ledger from a backup: the id that its positions keep. It is stored under another.
    pub restored_id: Option<LedgerId>,
    /// The topic-wide index of the ledger's first message.
    pub first_index: MessageIndex,
    /// Timestamp of the ledger's first entry in ms. For a recovered ledger, a lower bound.
    pub first_publish_ms: u64,
    /// When the ledger was closed, in ms since 1970.
    pub closed_ms: u64,
    /// Whether the ledger is on bookies, in the object store or being uploaded.
    pub offload: OffloadState,
    /// The totals of the earlier ledgers. Only differences have a meaning.
    pub before: Totals,
}

impl Segment {
    /// Wraps a closed ledger. Returns `None` if the ledger is empty.
    #[must_use]
    pub fn new(
        ledger: ClosedLedger,
        first_index: MessageIndex,
        first_publish_ms: u64,
        closed_ms: u64,
    ) -> Option<Self> {
        let last = ledger.last?;
        Some(Self {
            ledger: Arc::new(ledger),
            last,
            restored_id: None,
            first_index,
            first_publish_ms,
            closed_ms,
            offload: Default::default(),
            before: Default::default(),
        })
    }

    /// The closed ledger's metadata, including its ensembles.
    #[must_use]
    pub fn ledger(&self) -> &ClosedLedger {
        &self.ledger
    }

    /// The ledger's id in positions and in the keys of objects. Bookies know it by the id in [`Self::ledger`].
    #[must_use]
    pub fn id(&self) -> LedgerId {
        self.restored_id.unwrap_or(self.ledger.id)
    }

    /// The id of the ledger's last entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The ledger's entry count and length, which its offloaded object must match.
    #[must_use]
    pub fn closed(&self) -> LedgerTotals {
        LedgerTotals { entries: self.entries(), length: self.bytes() }
    }

    /// The number of entries in the ledger.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.last.0.saturating_add(1)
    }

    /// The total bytes of the ledger's entry headers and payloads.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.ledger.length
    }

    /// The bytes that have a verified copy in the object store.
    #[must_use]
    pub fn offloaded_bytes(&self) -> u64 {
        self.offload.object().map_or(0, |_| self.bytes())
    }

    /// The ledger's number in its topic's list.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.before.ledgers
    }

    /// The totals that include this ledger.
    #[must_use]
    pub fn after(&self) -> Totals {
        let Totals { ledgers, entries, bytes } = self.before;
        Totals {
            ledgers: ledgers.saturating_add(1),
            entries: entries.saturating_add(self.entries()),
            bytes: bytes.saturating_add(self.bytes()),
        }
    }

    /// Replaces the ledger's metadata with its repaired version.
    pub fn set_repaired(&mut self, ledger: &ClosedLedger) {
        self.ledger = Arc::new(ledger.clone());
    }

    pub(super) fn start(&self) -> Start {
        Start {
            ledger: self.id(),
            index: self.first_index,
            time_ms: self.first_publish_ms,
            before: self.before,
        }
    }

    pub(super) fn precedes(&self, later: &Self) -> bool {
        let end = self.after();
        let start = later.before;
        self.id() < later.id()
            && end.ledgers <= start.ledgers
            && end.entries <= start.entries
            && end.bytes <= start.bytes
    }
}
