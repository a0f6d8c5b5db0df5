//! Changes the number of active partitions while clients stay connected.
//!
//! 1. The routing is stored as changing, and publishers wait.
//! 2. Each partition is sealed: it refuses the entries of earlier generations.
//! 3. Retained messages are copied to their new partitions, and the stored sequences to all active ones.
//! 4. Each partition opens, and deletes the retained messages that have left it.
//! 5. The routing is stored with the ends from step 2.
//!
//! The owner of the first partition runs this. Each step can be repeated, also by two brokers at once, because an open
//! partition ignores copies.

use super::reader::Reader;
use super::routing::Routing;
use super::types::LogError;
use super::wire::{IndexedEntry, Request, Response};
use crate::format::decode;
use futures::future::try_join_all;
use geminga_broker_catalog::Namespaces;
use geminga_common::names::TopicName;
use prost::Message as _;
use std::sync::Arc;
use std::time::Duration;

/// The time for brokers to see a change, and for their appends to arrive. A later append disconnects its client.
const GRACE: Duration = Duration::from_secs(1);
/// Pages of retained messages are imported together up to this size, because each import waits for storage.
const IMPORT_BYTES: usize = 1 << 20;

pub(super) struct Rerouting<'a> {
    pub(super) namespaces: &'a Namespaces,
    pub(super) topic: &'a TopicName,
    /// One for each partition.
    pub(super) readers: &'a [Arc<Reader>],
    pub(super) current: &'a Routing,
}

impl Rerouting<'_> {
    pub(super) async fn begin(&self, active: u32) -> Result<(), LogError> {
        let generation = self.current.generation.saturating_add(1);
        self.replace(Routing::changing(generation, active, self.readers.len() as u32)).await
    }

    pub(super) async fn finish(&self) -> Result<(), LogError> {
        let Routing { generation, active, .. } = *self.current;
        tokio::time::sleep(GRACE).await;
        let sealed = self.ask_all(Request::Seal { generation, active }).await?;
        for source in 0..self.readers.len() {
            self.copy_retained(source).await?;
            self.copy_sequences(source).await?;
        }
        self.ask_all(Request::Open { generation }).await?;
        let starts = sealed.iter().map(|response| response.next).collect();
        self.replace(Routing { generation, active, is_changing: false, starts }).await?;
        tracing::info!(topic = %self.topic, active, "changed the number of partitions that take MQTT messages");
        Ok(())
    }

    /// Does nothing if another broker has been faster.
    async fn replace(&self, next: Routing) -> Result<(), LogError> {
        let change = |properties: &mut _| {
            if Routing::of(properties, self.readers.len() as u32) == *self.current {
                next.store(properties);
            }
        };
        Ok(self.namespaces.change_partitioned_properties(self.topic, change).await?)
    }

    async fn ask(&self, partition: usize, request: Request) -> Result<Response, LogError> {
        self.readers[partition].ask(request).await?.of_generation(self.current.generation)
    }

    async fn ask_all(&self, request: Request) -> Result<Vec<Response>, LogError> {
        try_join_all((0..self.readers.len()).map(|partition| self.ask(partition, request.clone()))).await
    }

    /// Sends each active partition besides `source` its part of a page.
    async fn import(&self, source: usize, part_for: impl Fn(usize) -> Response) -> Result<(), LogError> {
        let targets = (0..self.current.active as usize).filter(|target| *target != source);
        let parts = targets.map(|target| (target, part_for(target)));
        let imports = parts.filter(|(_, part)| !part.entries.is_empty() || !part.producers.is_empty()).map(
            |(target, part)| {
                let part = part.encode_to_vec().into();
                self.ask(target, Request::Import { generation: self.current.generation, part })
            },
        );
        try_join_all(imports).await.map(drop)
    }

    async fn copy_retained(&self, source: usize) -> Result<(), LogError> {
        let mut after = None;
        let mut entries = Vec::new();
        let mut bytes = 0;
        loop {
            let page = self.ask(source, Request::ExportRetained { after }).await?;
            let page_bytes = page.encoded_len();
            if bytes + page_bytes > IMPORT_BYTES {
                self.import_retained(source, &std::mem::take(&mut entries)).await?;
                bytes = 0;
            }
            bytes += page_bytes;
            entries.extend(page.entries);
            after = page.resume;
            if after.is_none() {
                return self.import_retained(source, &entries).await;
            }
        }
    }

    async fn import_retained(&self, source: usize, entries: &[IndexedEntry]) -> Result<(), LogError> {
        let target_of = |entry| Some(self.current.partition_of(&decode(entry)?.topic) as usize);
        let targets: Vec<_> = entries.iter().map(|it| target_of(&it.entry)).collect();
        let part_for = |target| {
            let own = entries.iter().zip(&targets).filter(|(_, of)| **of == Some(target));
            Response { entries: own.map(|(entry, _)| entry.clone()).collect(), ..Response::default() }
        };
        self.import(source, part_for).await
    }

    /// A client may repeat a message under any name, so every active partition needs all sequences.
    async fn copy_sequences(&self, source: usize) -> Result<(), LogError> {
        let mut after = None;
        loop {
            let page = self.ask(source, Request::ExportProducers { after }).await?;
            let Some(last) = page.producers.last() else { return Ok(()) };
            after = Some(last.index);
            self.import(source, |_| Response { producers: page.producers.clone(), ..Response::default() })
                .await?;
        }
    }
}
