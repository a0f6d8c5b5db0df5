//! The checks of a restore up to a time, and the transactions that were open at that time.

use super::entries::{Batch, Entries};
use super::repository::{log_chunks, topic_directory};
use crate::error::coded;
use anyhow::Result;
use bytes::Buf as _;
use geminga_broker_backup::frames::Entry;
use geminga_broker_backup::image::{Lost, NamespaceImage, TopicImage};
use geminga_common::error::Code;
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::parse_payload;
use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

/// The kinds in an entry's header.
const PULSAR: u8 = 1;
const KAFKA: u8 = 4;
/// In a Kafka batch: the byte and the bit that mark it as transactional, and the place of its producer id.
const KAFKA_TRANSACTIONAL: (usize, u8) = (22, 1 << 4);
const KAFKA_PRODUCER: std::ops::Range<usize> = 43..51;

/// The writer of a transactional entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Writer {
    PulsarTransaction(u64, u64),
    /// A batch does not show to which of its producer's transactions it belongs.
    KafkaProducer(u64),
}

fn writer_of(entry: &Entry) -> Option<Writer> {
    let payload = &entry.payload;
    match entry.kind() {
        PULSAR => {
            let parts = parse_payload(payload.clone()).ok()?;
            let view = MetadataView::parse(parts.metadata()).ok()?;
            let id = (view.txnid_most_bits.unwrap_or(0), view.txnid_least_bits.unwrap_or(0));
            (id != (0, 0)).then_some(Writer::PulsarTransaction(id.0, id.1))
        }
        KAFKA if payload.get(KAFKA_TRANSACTIONAL.0)? & KAFKA_TRANSACTIONAL.1 != 0 => {
            Some(Writer::KafkaProducer(payload.get(KAFKA_PRODUCER)?.get_u64()))
        }
        _ => None,
    }
}

/// The entries that a restore must hide, by topic id.
#[derive(Default)]
pub(super) struct Hidden(HashMap<u64, Vec<Lost>>);

impl Hidden {
    /// Brokers treat lost entries like those of an aborted transaction.
    pub(super) fn apply(&mut self, image: &mut NamespaceImage) {
        for topic in &mut image.topics {
            topic.log.last_chunk.lost.extend(self.0.remove(&topic.id).unwrap_or_default());
        }
    }
}

/// Some namespaces of a backup, at a time.
pub(super) struct PointInTime<'a> {
    pub(super) entries: &'a Entries<'a>,
    pub(super) backup: &'a str,
    pub(super) namespaces: &'a [usize],
    pub(super) until_ms: u64,
}

impl PointInTime<'_> {
    async fn each_topic(&self, mut visit: impl AsyncFnMut(&str, &TopicImage) -> Result<()>) -> Result<()> {
        for nth in self.namespaces {
            let image = self.entries.repository.namespace(self.backup, *nth).await?;
            for topic in &image.topics {
                visit(&image.name, topic).await?;
            }
        }
        Ok(())
    }

    /// Refuses a time before the first message, which is more likely a typing error than the wish for empty topics.
    pub(super) async fn check_start(&self) -> Result<()> {
        let mut first_ms = u64::MAX;
        self.each_topic(async |_, topic| {
            if first_ms <= self.until_ms {
                return Ok(());
            }
            let first = async |Batch { entries, .. }| {
                let Some(entry) = entries.first() else { return Ok(ControlFlow::Continue(())) };
                first_ms = first_ms.min(entry.timestamp_ms());
                Ok(ControlFlow::Break(()))
            };
            self.entries.read(&log_chunks(topic), &topic.log, None, first).await?;
            // The log may start later, because it was trimmed, compacted or restored.
            first_ms = first_ms.min(topic.created_ms);
            Ok(())
        })
        .await?;
        if (self.until_ms + 1..u64::MAX).contains(&first_ms) {
            let text =
                format_args!("--until is earlier than every topic and message of backup {}", self.backup);
            return Err(coded(Code::PRECONDITION_FAILED, text));
        }
        Ok(())
    }

    /// Refuses a backup that began after the time and lacks messages of the previous one, because they may have been
    /// deleted after the time.
    pub(super) async fn check_earlier_backup(&self, is_in_scope: impl Fn(&str) -> bool) -> Result<()> {
        let repository = self.entries.repository;
        let backup = self.backup;
        let Some(earlier) = repository.backups().await?.into_iter().rfind(|it| it.as_str() < backup) else {
            return Ok(());
        };
        if repository.manifest(backup).await?.began_ms <= self.until_ms || self.namespaces.is_empty() {
            return Ok(());
        }
        let mut starts = HashMap::new();
        self.each_topic(async |_, topic| {
            starts.insert(topic_directory(topic), topic.first_index);
            Ok(())
        })
        .await?;
        let is_lacking = |it: &&TopicImage| {
            let has_messages = it.first_index < it.next_index || it.view.is_some();
            has_messages && starts.get(&topic_directory(it)).is_none_or(|start| *start > it.first_index)
        };
        for (nth, name) in repository.manifest(&earlier).await?.cluster.namespaces.iter().enumerate() {
            if is_in_scope(name)
                && let Some(topic) = repository.namespace(&earlier, nth).await?.topics.iter().find(is_lacking)
            {
                let text = format_args!(
                    "messages of {name}/{} were deleted between two backups, perhaps after the time of --until. Pass --backup \
                     {earlier}, which ends before that time, or --backup {backup}, which lacks them",
                    topic.name
                );
                return Err(coded(Code::PRECONDITION_FAILED, text));
            }
        }
        Ok(())
    }

    /// Finds the earlier entries of the transactions that also wrote after the time. Fails if some cannot be hidden, unless
    /// `may_split`.
    pub(super) async fn open_transactions(&self, may_split: bool) -> Result<Hidden> {
        let later = self.later_writers().await?;
        let mut hidden = Hidden::default();
        if later.is_empty() {
            return Ok(hidden);
        }
        self.each_topic(async |namespace, topic| {
            let visit = async |Batch { entries, .. }| {
                for entry in &entries {
                    if entry.timestamp_ms() > self.until_ms {
                        return Ok(ControlFlow::Break(()));
                    }
                    let is_compacted =
                        topic.view.as_ref().is_some_and(|it| entry.position < it.horizon.get());
                    match writer_of(entry).filter(|it| later.contains(it)) {
                        Some(Writer::PulsarTransaction(..)) if may_split || !is_compacted => {
                            hidden
                                .0
                                .entry(topic.id)
                                .or_default()
                                .push(Lost { first: entry.position.into(), count: 1 });
                        }
                        Some(_) if !may_split => return Err(split(namespace, topic)),
                        _ => {}
                    }
                }
                Ok(ControlFlow::Continue(()))
            };
            self.entries.read(&log_chunks(topic), &topic.log, None, visit).await
        })
        .await?;
        Ok(hidden)
    }

    async fn later_writers(&self) -> Result<HashSet<Writer>> {
        let mut later = HashSet::new();
        self.each_topic(async |_, topic| {
            if topic.last_timestamp_ms <= self.until_ms {
                return Ok(());
            }
            let visit = async |Batch { entries, .. }| {
                later.extend(
                    entries.iter().filter(|it| it.timestamp_ms() > self.until_ms).filter_map(writer_of),
                );
                Ok(ControlFlow::Continue(()))
            };
            self.entries.read(&log_chunks(topic), &topic.log, None, visit).await
        })
        .await?;
        Ok(later)
    }
}

fn split(namespace: &str, topic: &TopicImage) -> anyhow::Error {
    let text = format_args!(
        "the time of --until may lie inside a transaction on {namespace}/{}. Restore a whole backup with --backup instead, or \
         pass --split-transactions",
        topic.name
    );
    coded(Code::PRECONDITION_FAILED, text)
}
