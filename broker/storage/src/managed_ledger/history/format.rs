//! The stored formats of ledger lists: protobuf messages, with field tables in
//! `docs/internals/broker-storage-formats.md`. A page and a node have the same format. A node's link has its checksum.

use super::layout::{Layout, Link, Node};
use super::list::LedgerList;
use crate::managed_ledger::error::RecordError;
use crate::managed_ledger::segment::{Segment, Start, Totals};
use bytes::Bytes;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{LedgerId, MessageIndex, TopicId};
use geminga_offload::key::AttemptId;
use geminga_offload::state::OffloadState;
use prost::Message;
use std::ops::Range;

const VERSION: u32 = 1;
const INCONSISTENT: RecordError = RecordError::Inconsistent("a ledger list is incomplete or out of order");

#[derive(Clone, PartialEq, Message)]
pub(in crate::managed_ledger) struct StoredSegment {
    /// The ledger's metadata, encoded by `ClosedLedger::encode`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(in crate::managed_ledger) ledger: Bytes,
    #[prost(uint64, tag = "2")]
    first_index: u64,
    #[prost(uint64, tag = "3")]
    first_publish_ms: u64,
    #[prost(uint64, tag = "4")]
    closed_ms: u64,
    /// Encoded by `OffloadState::encode`. Absent while the ledger is only on bookies.
    #[prost(bytes = "bytes", optional, tag = "5")]
    offload: Option<Bytes>,
    /// Absent if they follow from the previous ledger.
    #[prost(message, optional, tag = "6")]
    before: Option<Totals>,
    #[prost(uint64, optional, tag = "7")]
    restored_id: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(in crate::managed_ledger) struct StoredLayout {
    #[prost(uint64, tag = "1")]
    archived: u64,
    #[prost(uint64, tag = "2")]
    paged: u64,
    #[prost(message, repeated, tag = "3")]
    roots: Vec<StoredLink>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    upload: Option<Bytes>,
    #[prost(uint64, tag = "5")]
    offload_end: u64,
    #[prost(uint64, tag = "6")]
    offloaded_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredLink {
    #[prost(uint64, tag = "1")]
    ledger: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
    #[prost(message, required, tag = "4")]
    before: Totals,
    #[prost(uint64, tag = "5")]
    ledgers: u64,
    #[prost(uint32, tag = "6")]
    height: u32,
    #[prost(bytes = "bytes", optional, tag = "7")]
    object: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredNode {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, repeated, tag = "2")]
    segments: Vec<StoredSegment>,
    #[prost(message, repeated, tag = "3")]
    links: Vec<StoredLink>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredGarbage {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint64, tag = "2")]
    topic_id: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    to: u64,
    #[prost(message, repeated, tag = "5")]
    roots: Vec<StoredLink>,
    #[prost(fixed64, optional, tag = "6")]
    kept: Option<u64>,
    #[prost(uint64, tag = "7")]
    not_before_ms: u64,
}

fn store_segments<'a>(segments: impl Iterator<Item = &'a Segment>, mut totals: Totals) -> Vec<StoredSegment> {
    let store = |segment: &Segment| StoredSegment {
        ledger: segment.ledger().encode(),
        first_index: segment.first_index.0,
        first_publish_ms: segment.first_publish_ms,
        closed_ms: segment.closed_ms,
        offload: segment.offload.encode(),
        restored_id: segment.restored_id.map(|id| id.0),
        before: (std::mem::replace(&mut totals, segment.after()) != segment.before).then_some(segment.before),
    };
    segments.map(store).collect()
}

fn parse_segments(stored: Vec<StoredSegment>) -> Result<Vec<Segment>, RecordError> {
    let mut totals = Totals::default();
    let parse = |it: StoredSegment| {
        let ledger = ClosedLedger::decode(&it.ledger)?;
        let mut segment =
            Segment::new(ledger, MessageIndex(it.first_index), it.first_publish_ms, it.closed_ms)
                .ok_or(RecordError::Inconsistent("the topic record lists a closed ledger without entries"))?;
        segment.offload = parse_offload(it.offload)?;
        segment.before = it.before.unwrap_or(totals);
        totals = segment.after();
        segment.restored_id = it.restored_id.map(LedgerId);
        Ok(segment)
    };
    stored.into_iter().map(parse).collect()
}

fn parse_offload(stored: Option<Bytes>) -> Result<OffloadState, RecordError> {
    Ok(stored.map(|bytes| OffloadState::decode(&bytes)).transpose()?.unwrap_or_default())
}

fn store_links(links: &[Link]) -> Vec<StoredLink> {
    let store = |link: &Link| StoredLink {
        ledger: link.start.ledger.0,
        index: link.start.index.0,
        time_ms: link.start.time_ms,
        before: link.start.before,
        ledgers: link.end - link.start.before.ledgers,
        height: link.height,
        object: OffloadState::Released(link.object).encode(),
    };
    links.iter().map(store).collect()
}

fn parse_links(stored: Vec<StoredLink>) -> Result<Vec<Link>, RecordError> {
    let parse = |StoredLink { ledger, index, time_ms, before, ledgers, height, object }| {
        Ok(Link {
            start: Start { ledger: LedgerId(ledger), index: MessageIndex(index), time_ms, before },
            end: before
                .ledgers
                .checked_add(ledgers)
                .filter(|_| ledgers > 0 && height < 16)
                .ok_or(INCONSISTENT)?,
            height,
            object: *parse_offload(object)?.object().ok_or(INCONSISTENT)?,
        })
    };
    let links: Vec<Link> = stored.into_iter().map(parse).collect::<Result<_, RecordError>>()?;
    let is_whole = links.windows(2).all(|pair| pair[0].end == pair[1].numbers().start);
    if is_whole { Ok(links) } else { Err(INCONSISTENT) }
}

/// The fields of the topic record that hold its list.
pub(in crate::managed_ledger) fn store_list(list: &LedgerList) -> (Vec<StoredSegment>, Option<StoredLayout>) {
    if !list.is_paged() {
        return (store_segments(list.segments().iter(), list.start()), None);
    }
    let layout = list.layout();
    let anchors = list.anchors();
    let copies = anchors.range(..layout.paged).flat_map(|number| list.within(*number..number + 1));
    let stored = StoredLayout {
        archived: layout.archived,
        paged: layout.paged,
        roots: store_links(&layout.roots),
        upload: layout.upload.clone().and_then(|attempt| OffloadState::Prepared(attempt).encode()),
        offload_end: layout.offload_end,
        offloaded_bytes: layout.offloaded_bytes,
    };
    (store_segments(copies.chain(list.inline()), Totals::default()), Some(stored))
}

pub(in crate::managed_ledger) fn parse_list(
    segments: Vec<StoredSegment>,
    layout: Option<StoredLayout>,
) -> Result<LedgerList, RecordError> {
    let segments = parse_segments(segments)?;
    let Some(StoredLayout { archived, paged, roots, upload, offload_end, offloaded_bytes }) = layout else {
        return Ok(LedgerList::of(segments));
    };
    let upload = match parse_offload(upload)? {
        OffloadState::Bookies => None,
        OffloadState::Prepared(attempt) => Some(attempt),
        _ => return Err(INCONSISTENT),
    };
    let layout = Layout { archived, paged, roots: parse_links(roots)?, upload, offload_end, offloaded_bytes };
    LedgerList::with_gaps(segments, layout).ok_or(INCONSISTENT)
}

/// Encodes consecutive ledgers.
#[must_use]
pub fn encode_page(ledgers: &[Segment]) -> Bytes {
    let segments = store_segments(ledgers.iter(), Totals::default());
    StoredNode { version: VERSION, segments, links: Vec::new() }.encode_to_vec().into()
}

/// Decodes at least one ledger.
///
/// # Errors
/// The page is corrupt or has an unknown version.
pub fn decode_page(bytes: &[u8]) -> Result<Vec<Segment>, RecordError> {
    match decode_node(bytes)? {
        Node::Leaf(ledgers) => Ok(ledgers),
        Node::Inner(_) => Err(INCONSISTENT),
    }
}

/// Encodes a node of the archive.
#[must_use]
pub fn encode_node(node: &Node) -> Bytes {
    match node {
        Node::Leaf(ledgers) => encode_page(ledgers),
        Node::Inner(links) => {
            StoredNode { version: VERSION, segments: Vec::new(), links: store_links(links) }
                .encode_to_vec()
                .into()
        }
    }
}

pub(in crate::managed_ledger) fn decode_node(bytes: &[u8]) -> Result<Node, RecordError> {
    let stored = StoredNode::decode(bytes)?;
    if stored.version != VERSION {
        return Err(RecordError::Version(stored.version));
    }
    let ledgers = parse_segments(stored.segments)?;
    let links = parse_links(stored.links)?;
    let is_whole = ledgers.windows(2).all(|it| it[0].id() < it[1].id() && it[0].after() == it[1].before);
    match (ledgers.is_empty(), links.is_empty()) {
        (false, true) if is_whole => Ok(Node::Leaf(ledgers)),
        (true, false) => Ok(Node::Inner(links)),
        _ => Err(INCONSISTENT),
    }
}

/// Archived ledgers that were trimmed, and whose objects are not yet scheduled for deletion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchiveGarbage {
    /// The topic, which may have been deleted.
    pub topic: TopicId,
    /// The numbers of the ledgers.
    pub numbers: Range<u64>,
    /// The nodes that list them.
    pub roots: Vec<Link>,
    /// The object of the first remaining ledger, which trimmed ledgers may share.
    pub kept: Option<AttemptId>,
    /// The earliest time of deletion, in ms since 1970.
    pub not_before_ms: u64,
}

impl ArchiveGarbage {
    pub(in crate::managed_ledger) fn encode(&self) -> Bytes {
        let stored = StoredGarbage {
            version: VERSION,
            topic_id: self.topic.0,
            from: self.numbers.start,
            to: self.numbers.end,
            roots: store_links(&self.roots),
            kept: self.kept.map(|attempt| attempt.0),
            not_before_ms: self.not_before_ms,
        };
        stored.encode_to_vec().into()
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// It is corrupt or has an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let StoredGarbage { version, topic_id, from, to, roots, kept, not_before_ms } =
            Message::decode(bytes)?;
        if version != VERSION {
            return Err(RecordError::Version(version));
        }
        let topic = TopicId(topic_id);
        let roots = parse_links(roots)?;
        let kept = kept.map(AttemptId);
        Ok(Self { topic, numbers: from..to, roots, kept, not_before_ms })
    }
}
