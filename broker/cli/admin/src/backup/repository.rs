//! The files of all backups in one directory or bucket. None is changed after it is written, except that a corrupt
//! chunk is replaced.
//!
//! | Name | Head |
//! |---|---|
//! | `repository` | [`Settings`] |
//! | `backups/ID` | [`Manifest`]; written last |
//! | `namespaces/ID/NUMBER` | [`NamespaceImage`], in the order of the manifest |
//! | `topics/CREATED-TOPIC/log/NUMBER`, `topics/CREATED-TOPIC/view-LEDGER/NUMBER` | [`Chunk`]; shared by backups |
//! | `damaged/NAME` | none; says that the next backup must replace the chunk `NAME` |

use super::damage::{Damage, skip_damaged};
use super::retry::persist;
use crate::error::coded;
use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use geminga_broker_backup::file::{self, Body, FIXED_LEN, FormatError};
use geminga_broker_backup::image::{
    Chunk, Manifest, NamespaceImage, ObjectStore, Repository as Settings, Stream, TopicImage,
};
use geminga_common::clock::SystemClock;
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::Position;
use geminga_common::low_priority::LowPriorityPool;
use geminga_offload::blob::{BlobError, BlobStore, StoreFuture, store};
use geminga_offload::meters::Meters;
use prost::Message;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

const SETTINGS: &str = "repository";
const MANIFESTS: &str = "backups/";
pub(super) const NAMESPACES: &str = "namespaces/";
pub(super) const TOPICS: &str = "topics/";
const MARKS: &str = "damaged/";
const PAGE: usize = 100_000;

/// The directory that a place names, unless it is a bucket.
pub(super) fn directory_of(url: &str) -> Option<&str> {
    url.strip_prefix("file://").or(Some(url).filter(|it| !it.contains("://")))
}

/// Opens a store with the credentials in the environment. A URL without a scheme is a directory.
pub(super) fn open_store(
    ObjectStore { url, endpoint, region, path_style }: ObjectStore,
) -> Result<Arc<dyn BlobStore>> {
    let url =
        if url.contains("://") { url } else { format!("file://{}", std::path::absolute(&url)?.display()) };
    let config = geminga_offload::Config { url, endpoint, region, path_style, ..Default::default() };
    let clock = SystemClock::shared();
    let opened = store::open(&config, clock.clone(), &Meters::new(clock), LowPriorityPool::inline());
    opened.map_err(|error| coded(Code::CONFIG_INVALID, error))
}

pub(super) fn topic_directory(topic: &TopicImage) -> String {
    format!("{TOPICS}{}-{}", topic.created_ms, topic.id)
}

/// The directory of the chunks of a topic's log.
pub(super) fn log_chunks(topic: &TopicImage) -> String {
    format!("{}/log", topic_directory(topic))
}

/// The same for its compacted view.
pub(super) fn view_chunks(topic: &TopicImage, view: &Stream) -> String {
    format!("{}/view-{}", topic_directory(topic), view.start.ledger)
}

/// The directory and the stream of a topic's log, and of its view.
pub(super) fn streams(topic: &TopicImage) -> impl Iterator<Item = (String, &Stream)> {
    let view = topic.view.as_ref().map(|it| (view_chunks(topic, &it.stream), &it.stream));
    [(log_chunks(topic), &topic.log)].into_iter().chain(view)
}

pub(super) fn chunk_name(directory: &str, number: u64) -> String {
    format!("{directory}/{number:012}")
}

/// The directory and the number of a chunk.
pub(super) fn parse_chunk_name(name: &str) -> Option<(&str, u64)> {
    let (directory, number) = name.rsplit_once('/').filter(|_| name.starts_with(TOPICS))?;
    Some((directory, number.parse().ok()?))
}

fn namespace_name(backup: &str, nth: usize) -> String {
    format!("{NAMESPACES}{backup}/{nth:06}")
}

pub(super) struct Repository {
    blobs: Arc<dyn BlobStore>,
    /// As the user has named it.
    pub(super) url: String,
}

impl Repository {
    pub(super) fn open(store: ObjectStore) -> Result<Self> {
        let url = store.url.trim_end_matches('/').to_owned();
        // The messages of stores name the configuration key.
        let blobs = open_store(store)
            .map_err(|it| anyhow::anyhow!(it.to_string().replace("offload.url", "the place")))?;
        Ok(Self { blobs, url })
    }

    pub(super) fn damaged(&self, name: &str, why: impl std::fmt::Display) -> anyhow::Error {
        Damage { name: name.to_owned(), text: format!("{}/{name}: {why}", self.url) }.into()
    }

    pub(super) fn unreadable(&self, name: &str, error: FormatError) -> anyhow::Error {
        // A later release would also change the version of the files that lead to a chunk.
        if matches!(error, FormatError::Corrupt(_)) || name.starts_with(TOPICS) {
            return self.damaged(name, error);
        }
        coded(error.code(), format_args!("cannot read the backup: {}/{name}: {error}", self.url))
    }

    /// `None` if the file does not exist.
    async fn request<'a, T>(&self, name: &str, send: impl Fn() -> StoreFuture<'a, T>) -> Result<Option<T>> {
        let attempt = || async {
            match send().await {
                Ok(value) => Ok(Some(value)),
                Err(BlobError::NotFound(_)) => Ok(None),
                Err(BlobError::Truncated(_)) => Err(self.damaged(name, "wrong size")),
                Err(error) => Err(coded(error.code(), format_args!("{}: {error}", self.url))),
            }
        };
        // The errors of a directory do not pass by themselves.
        if directory_of(&self.url).is_some() { attempt().await } else { persist(attempt).await }
    }

    async fn start_of(&self, name: &str, size: u64) -> Result<Bytes> {
        self.request(name, || self.blobs.range(name, 0..size))
            .await?
            .ok_or_else(|| self.damaged(name, "missing"))
    }

    async fn find<T: Message + Default>(&self, name: &str) -> Result<Option<(T, Body)>> {
        let Some(size) = self.request(name, || self.blobs.size(name)).await? else { return Ok(None) };
        let bytes = self.start_of(name, size.max(FIXED_LEN as u64)).await?;
        file::open(name, &bytes).map(Some).map_err(|error| self.unreadable(name, error))
    }

    /// Reads and verifies a whole file.
    pub(super) async fn read<T: Message + Default>(&self, name: &str) -> Result<(T, Body)> {
        self.find(name).await?.ok_or_else(|| self.damaged(name, "missing"))
    }

    /// Reads only the head of a chunk.
    pub(super) async fn find_chunk(&self, name: &str) -> Result<Option<Chunk>> {
        let Some(fixed) = self.request(name, || self.blobs.range(name, 0..FIXED_LEN as u64)).await? else {
            return Ok(None);
        };
        let (end, _) = file::ends(&fixed).map_err(|error| self.unreadable(name, error))?;
        let start = self.start_of(name, end as u64).await?;
        file::open_head(name, &start).map(Some).map_err(|error| self.unreadable(name, error))
    }

    /// Like [`Self::find_chunk`], for a chunk that must exist.
    pub(super) async fn chunk_head(&self, directory: &str, number: u64) -> Result<Chunk> {
        let name = chunk_name(directory, number);
        self.find_chunk(&name).await?.ok_or_else(|| self.damaged(&name, "missing"))
    }

    /// The number of the first of these chunks that ends after a position.
    pub(super) async fn chunk_after(
        &self,
        directory: &str,
        mut chunks: Range<u64>,
        position: Position,
    ) -> Result<u64> {
        while !chunks.is_empty() {
            let middle = chunks.start.midpoint(chunks.end);
            if self.chunk_head(directory, middle).await?.end.get() > position {
                chunks.end = middle;
            } else {
                chunks.start = middle + 1;
            }
        }
        Ok(chunks.start)
    }

    /// Writes a file. Returns false if it existed.
    pub(super) async fn create(&self, name: &str, head: &impl Message, body: &Body) -> Result<bool> {
        let pieces = body.seal(name, head);
        let create = || async {
            // A refusal does not prove that the file exists.
            let is_new = self.blobs.create(name, pieces.to_vec()).await?;
            let unknown =
                |_| BlobError::Failed { key: name.to_owned(), reason: "conflicting request".to_owned() };
            if is_new { Ok(true) } else { self.blobs.size(name).await.map(|_| false).map_err(unknown) }
        };
        let missing = || coded(Code::OBJECT_STORE_REFUSED, format_args!("{} does not exist", self.url));
        self.request(name, || Box::pin(create())).await?.ok_or_else(missing)
    }

    pub(super) async fn remove(&self, name: &str) -> Result<()> {
        self.request(name, || self.blobs.remove(name)).await.map(drop)
    }

    /// The next names with a prefix, in order.
    pub(super) async fn list(&self, prefix: &str, after: Option<&str>) -> Result<Vec<String>> {
        let page = self.request(prefix, || self.blobs.list(prefix, after, PAGE)).await?;
        Ok(page.into_iter().flatten().map(|it| it.key).collect())
    }

    /// The names of the chunks of these topics that do not exist. It reads no chunk.
    pub(super) async fn missing_chunks(
        &self,
        topics: impl Iterator<Item = &TopicImage>,
    ) -> Result<BTreeSet<String>> {
        let mut unseen: HashMap<_, _> = topics
            .flat_map(streams)
            .map(|(directory, stream)| (directory, stream.first_chunk..stream.end_chunk))
            .collect();
        let mut missing = BTreeSet::new();
        let mut names = self.list(TOPICS, None).await?;
        while let Some(last) = names.last() {
            for (directory, number) in names.iter().filter_map(|name| parse_chunk_name(name)) {
                if let Some(range) = unseen.get_mut(directory).filter(|range| range.contains(&number)) {
                    missing.extend((range.start..number).map(|skipped| chunk_name(directory, skipped)));
                    range.start = number + 1;
                }
            }
            names = self.list(TOPICS, Some(last)).await?;
        }
        for (directory, range) in unseen {
            missing.extend(range.map(|number| chunk_name(&directory, number)));
        }
        Ok(missing)
    }

    /// Tells the next backup to replace a chunk.
    pub(super) async fn mark_damaged(&self, chunk: &str) -> Result<()> {
        self.create(&format!("{MARKS}{chunk}"), &(), &Body::default()).await.map(drop)
    }

    /// The chunks that are marked as damaged. If there are more than a page, the others follow once these are unmarked.
    pub(super) async fn marked_chunks(&self) -> Result<BTreeSet<String>> {
        Ok(self.list(MARKS, None).await?.iter().map(|name| name[MARKS.len()..].to_owned()).collect())
    }

    pub(super) async fn unmark(&self, chunk: &str) -> Result<()> {
        self.remove(&format!("{MARKS}{chunk}")).await
    }

    /// Removes the temporary files that an interrupted backup has left in a directory.
    pub(super) async fn remove_unfinished(&self, is_stale: impl Fn(&str) -> bool) -> Result<()> {
        let found = if directory_of(&self.url).is_none() {
            None
        } else {
            self.request(TOPICS, || self.blobs.uploads(TOPICS)).await?
        };
        for (name, upload) in found.iter().flatten().filter(|it| is_stale(&it.0)) {
            self.request(name, || self.blobs.abort(name, upload)).await?;
        }
        Ok(())
    }

    pub(super) async fn settings(&self) -> Result<Settings> {
        Ok(self.read(SETTINGS).await?.0)
    }

    /// Stores the settings unless there are some, and returns those that apply.
    pub(super) async fn initialize(&self, settings: &Settings) -> Result<Settings> {
        if self.find::<Settings>(SETTINGS).await?.is_none() {
            self.create(SETTINGS, settings, &Body::default()).await?;
        }
        self.settings().await
    }

    /// The ids of the complete backups, oldest first.
    pub(super) async fn backups(&self) -> Result<Vec<String>> {
        Ok(self.list(MANIFESTS, None).await?.iter().map(|name| name[MANIFESTS.len()..].to_owned()).collect())
    }

    /// Like [`Self::backups`], but fails if there is none, or not the wanted one.
    pub(super) async fn select(&self, wanted: Option<&String>) -> Result<Vec<String>> {
        let mut ids = self.backups().await?;
        ids.retain(|id| wanted.is_none_or(|it| it == id));
        let what = wanted.map_or("complete backup".to_owned(), |id| format!("backup {id}"));
        if ids.is_empty() {
            Err(coded(Code::NOT_FOUND, format_args!("{} has no {what}", self.url)))
        } else {
            Ok(ids)
        }
    }

    pub(super) async fn manifest(&self, backup: &str) -> Result<Manifest> {
        Ok(self.read(&format!("{MANIFESTS}{backup}")).await?.0)
    }

    pub(super) async fn namespace(&self, backup: &str, nth: usize) -> Result<NamespaceImage> {
        Ok(self.read(&namespace_name(backup, nth)).await?.0)
    }

    /// Passes on the namespaces of a backup whose files are intact.
    pub(super) async fn intact_namespaces(
        &self,
        backup: &str,
        mut take: impl FnMut(NamespaceImage),
    ) -> Result<()> {
        let Some(manifest) = skip_damaged(self.manifest(backup).await)? else { return Ok(()) };
        let reads = (0..manifest.cluster.namespaces.len()).map(|nth| self.namespace(backup, nth));
        let mut images = stream::iter(reads).buffered(super::CONCURRENCY);
        while let Some(result) = images.next().await {
            if let Some(image) = skip_damaged(result)? {
                take(image);
            }
        }
        Ok(())
    }

    /// Stores a backup whose chunks are stored.
    pub(super) async fn complete(
        &self,
        backup: &str,
        manifest: &Manifest,
        images: &[NamespaceImage],
    ) -> Result<()> {
        let numbered: Vec<_> = images.iter().enumerate().collect();
        for batch in numbered.chunks(super::CONCURRENCY) {
            let writes = batch.iter().map(async |(nth, image)| {
                self.create(&namespace_name(backup, *nth), *image, &Body::default()).await
            });
            futures::future::try_join_all(writes).await?;
        }
        self.create(&format!("{MANIFESTS}{backup}"), manifest, &Body::default()).await.map(drop)
    }

    pub(super) async fn remove_manifest(&self, backup: &str) -> Result<()> {
        self.remove(&format!("{MANIFESTS}{backup}")).await
    }
}
