//! Reads pages from the metadata store, and nodes from the object store.

use super::format::{decode_node, decode_page};
use super::layout::{Link, Lookup, Node, PAGE_LEDGERS, Wanted};
use super::list::LedgerList;
use crate::managed_ledger::error::RecordError;
use crate::managed_ledger::segment::Segment;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Pages};
use geminga_offload::Tier;
use geminga_offload::blob::BlobError;
use geminga_offload::key::{ARCHIVE_NODE, AttemptId};
use geminga_offload::state::ObjectRef;
use geminga_offload::verify::ObjectError;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;

/// The most pages in one read.
const PAGES_AHEAD: u64 = 16;
const CACHE_BYTES: usize = 16 << 20;

/// Why a part of a ledger list cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListError {
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A page or node is corrupt.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The page was trimmed or archived since the topic record was read, or is lost.
    #[error("page {0} is missing from the metadata store")]
    NoPage(u64),
    /// The object store failed, or has lost a node.
    #[error(transparent)]
    Node(#[from] ObjectError),
    /// No object store is configured.
    #[error(
        "it was offloaded, but no object store is configured. Set offload.url to the store that holds it"
    )]
    NoStore,
}

impl Coded for ListError {
    fn code(&self) -> Code {
        match self {
            Self::Metadata(error) => error.code(),
            Self::Record(_) | Self::NoPage(_) => Code::RECORD_UNREADABLE,
            Self::Node(error) => error.code(),
            Self::NoStore => Code::OBJECT_STORE_NOT_CONFIGURED,
        }
    }
}

/// Where archive nodes are stored.
pub trait Nodes: Sync {
    /// Reads a node and verifies its checksum.
    fn read(&self, topic: TopicId, object: ObjectRef) -> BoxFuture<'_, Result<Bytes, ObjectError>>;
}

impl Nodes for Tier {
    fn read(&self, topic: TopicId, object: ObjectRef) -> BoxFuture<'_, Result<Bytes, ObjectError>> {
        Box::pin(async move { self.get_small(topic, ARCHIVE_NODE, &object).await })
    }
}

/// The nodes that a broker has read last, of all topics.
#[derive(Default)]
pub struct NodeCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    nodes: HashMap<AttemptId, Bytes>,
    order: VecDeque<AttemptId>,
    bytes: usize,
}

impl Cached {
    fn insert(&mut self, id: AttemptId, node: &[u8]) {
        // A response may be a slice of a larger buffer.
        if self.nodes.insert(id, Bytes::copy_from_slice(node)).is_none() {
            self.order.push_back(id);
            self.bytes += node.len();
        }
        while self.bytes > CACHE_BYTES
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.nodes.remove(&oldest).map_or(0, |node| node.len());
        }
    }
}

/// What a walk through the archive does at a node that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingNode {
    Fail,
    Skip,
}

/// The stores that hold one topic's list.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The metadata store.
    pub meta: &'a dyn MetadataStore,
    /// Its keys.
    pub keys: &'a Keys,
    /// `None` without an object store.
    pub nodes: Option<(&'a dyn Nodes, &'a NodeCache)>,
    /// The topic's id and time of creation. Only pages need the time.
    pub topic: (TopicId, u64),
}

impl Source<'_> {
    /// Reads the pages or the leaf that a search leads to.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn find(&self, lookup: &Lookup) -> Result<Vec<Segment>, ListError> {
        match &lookup.root {
            Some(root) => self.descend(root, lookup).await,
            None => self.search_pages(lookup).await,
        }
    }

    /// Reads until the wanted ledger is in `list`.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn load(&self, list: &mut LedgerList, wanted: Wanted) -> Result<(), ListError> {
        while let Some(lookup) = list.lookup(wanted) {
            list.insert(self.find(&lookup).await?);
        }
        Ok(())
    }

    /// Reads the page that lists the ledger with this stored id, if there is one.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn load_page(&self, list: &mut LedgerList, ledger: LedgerId) -> Result<(), ListError> {
        while let Some(lookup) = list.stored_page_lookup(ledger) {
            list.insert(self.find(&lookup).await?);
        }
        Ok(())
    }

    /// The ledgers of a stored list that are on bookies. The owner may change the list during the call.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn on_bookies(&self, list: &LedgerList) -> Result<Vec<Segment>, ListError> {
        let prefix = self.keys.ledger_pages_prefix(self.topic);
        let mut ledgers = Vec::new();
        let mut pages = Pages::new(self.meta, &prefix);
        while !list.pages().is_empty()
            && let Some(stored) = pages.next().await?
        {
            for page in stored {
                ledgers.extend(decode_page(&page.value)?);
            }
        }
        let paged = ledgers.last().map(Segment::id);
        ledgers.extend(list.inline().iter().filter(|it| Some(it.id()) > paged).cloned());
        ledgers.retain(|it| it.offload.on_bookies());
        Ok(ledgers)
    }

    /// All ledgers of a stored list, and its archive nodes.
    ///
    /// # Errors
    /// See [`ListError`]. It also fails if the owner has removed a page since.
    pub async fn all(&self, list: &LedgerList) -> Result<(Vec<Segment>, Vec<Link>), ListError> {
        self.walk_all(list, MissingNode::Fail).await
    }

    /// As [`Self::all`], without the nodes that no longer exist and their ledgers. Rolled-back metadata can refer to such.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn all_remaining(&self, list: &LedgerList) -> Result<(Vec<Segment>, Vec<Link>), ListError> {
        self.walk_all(list, MissingNode::Skip).await
    }

    /// The archived ledgers that have these numbers, and the nodes that lead to them. For a trimmed range, in which
    /// nodes may have been deleted already.
    ///
    /// # Errors
    /// See [`ListError`].
    pub async fn archived(
        &self,
        roots: &[Link],
        numbers: Range<u64>,
    ) -> Result<(Vec<Segment>, Vec<Link>), ListError> {
        self.walk(roots, numbers, MissingNode::Skip).await
    }

    async fn walk_all(
        &self,
        list: &LedgerList,
        missing: MissingNode,
    ) -> Result<(Vec<Segment>, Vec<Link>), ListError> {
        let mut list = list.clone();
        let first = list.unarchived();
        while let Some(lookup) = list.lookup(Wanted::Number(first + list.run_from(first).len() as u64)) {
            list.insert(self.find(&lookup).await?);
        }
        let (mut ledgers, nodes) =
            self.walk(&list.layout().roots, list.start().ledgers..first, missing).await?;
        ledgers.extend_from_slice(list.run_from(first));
        Ok((ledgers, nodes))
    }

    async fn walk(
        &self,
        roots: &[Link],
        numbers: Range<u64>,
        missing: MissingNode,
    ) -> Result<(Vec<Segment>, Vec<Link>), ListError> {
        let mut ledgers = Vec::new();
        let mut nodes = Vec::new();
        let mut pending: Vec<Link> = roots.iter().rev().cloned().collect();
        while let Some(link) = pending.pop() {
            if link.end <= numbers.start || link.numbers().start >= numbers.end {
                continue;
            }
            match self.node(&link).await {
                Ok(Node::Leaf(all)) => {
                    ledgers.extend(all.into_iter().filter(|it| numbers.contains(&it.number())))
                }
                Ok(Node::Inner(links)) => pending.extend(links.into_iter().rev()),
                Err(ListError::Node(ObjectError::Blob(BlobError::NotFound(_))))
                    if missing == MissingNode::Skip =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            }
            nodes.push(link);
        }
        Ok((ledgers, nodes))
    }

    async fn descend(&self, root: &Link, lookup: &Lookup) -> Result<Vec<Segment>, ListError> {
        let mut node = self.node(root).await?;
        loop {
            node = match node {
                Node::Leaf(ledgers) => return Ok(ledgers),
                Node::Inner(links) => self.node(lookup.choose(&links).ok_or(MISMATCH)?).await?,
            };
        }
    }

    async fn node(&self, link: &Link) -> Result<Node, ListError> {
        let (nodes, cache) = self.nodes.ok_or(ListError::NoStore)?;
        let cached = cache.0.lock().nodes.get(&link.object.attempt).cloned();
        let bytes = match cached {
            Some(bytes) => bytes,
            None => {
                let bytes = nodes.read(self.topic.0, link.object).await?;
                cache.0.lock().insert(link.object.attempt, &bytes);
                bytes
            }
        };
        let node = decode_node(&bytes)?;
        if node.link(link.object) == *link { Ok(node) } else { Err(MISMATCH.into()) }
    }

    /// Tries the most likely page, and then searches by halves.
    async fn search_pages(&self, lookup: &Lookup) -> Result<Vec<Segment>, ListError> {
        let mut low = lookup.numbers.start / PAGE_LEDGERS;
        let mut high = (lookup.numbers.end - 1) / PAGE_LEDGERS;
        let mut page = lookup.guess / PAGE_LEDGERS;
        if let Wanted::Number(_) = lookup.wanted {
            return self.pages(page..(high + 1).min(page + PAGES_AHEAD), lookup).await;
        }
        loop {
            let ledgers = self.pages(page..page + 1, lookup).await?;
            let passed = ledgers.partition_point(|it| lookup.wanted.is_at_or_after(&it.start()));
            match passed {
                0 if page > low => high = page - 1,
                _ if passed == ledgers.len() && page < high => low = page + 1,
                _ => return Ok(ledgers),
            }
            page = low.midpoint(high);
        }
    }

    async fn pages(&self, pages: Range<u64>, lookup: &Lookup) -> Result<Vec<Segment>, ListError> {
        let read = |page| async move {
            let stored = self.meta.get(&self.keys.ledger_page(self.topic, page)).await?;
            let ledgers = decode_page(&stored.ok_or(ListError::NoPage(page))?.value)?;
            let first = ledgers[0].number();
            let is_whole = first <= lookup.numbers.start.max(page * PAGE_LEDGERS)
                && first + ledgers.len() as u64 == (page + 1) * PAGE_LEDGERS;
            if is_whole { Ok(ledgers) } else { Err(ListError::NoPage(page)) }
        };
        Ok(futures::future::try_join_all(pages.map(read)).await?.concat())
    }
}

const MISMATCH: RecordError = RecordError::Inconsistent("an archive node does not match its link");
