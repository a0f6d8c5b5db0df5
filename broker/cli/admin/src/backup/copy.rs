//! Copies a stream of entries from a broker into chunks.
//!
//! Each chunk starts where the previous one ends, and is written only if its number is free. So a backup continues from
//! any chunks that exist, whether an earlier, an interrupted or a concurrent backup wrote them.

use super::brokers::exchange;
use super::repository::{Repository, chunk_name};
use super::retry::persist;
use super::tally::Share;
use crate::client::Client;
use crate::resource::Resource;
use anyhow::Result;
use futures::future::OptionFuture;
use geminga_broker_backup::calls::Read;
use geminga_broker_backup::file::Body;
use geminga_broker_backup::image::{Chunk, StoredPosition, Stream};
use reqwest::Method;

pub(super) struct Copy<'a> {
    pub(super) client: &'a Client,
    pub(super) topic: &'a Resource,
    /// Without its range.
    pub(super) read: Read,
    pub(super) repository: &'a Repository,
    pub(super) directory: String,
}

impl Copy<'_> {
    /// Adds the missing chunks, and enters their numbers in `stream`. Returns the bytes that it has written.
    pub(super) async fn run(
        &self,
        stream: &mut Stream,
        earlier: Option<&Stream>,
        share: Share<'_>,
    ) -> Result<u64> {
        if let Some(it) = earlier {
            (stream.first_chunk, stream.end_chunk, stream.last_chunk) =
                (it.first_chunk, it.end_chunk, it.last_chunk.clone());
        }
        let (start, end) = (stream.start.get(), stream.end);
        let after = |chunk: &Chunk| Some(chunk.end.get().max(start)).filter(|it| *it < end.get());
        let (mut written, mut ahead) = (0, None);
        while let Some(from) = after(&stream.last_chunk) {
            let (mut chunk, body) = match ahead.take() {
                Some(fetched) => fetched,
                None => self.fetch(from.into(), end).await?,
            };
            let earlier_losses = stream.last_chunk.lost.iter().filter(|it| it.first.get() >= start);
            chunk.lost.splice(0..0, earlier_losses.copied());
            let name = chunk_name(&self.directory, stream.end_chunk);
            let next = OptionFuture::from(after(&chunk).map(|it| self.fetch(it.into(), end)));
            let (is_new, next) = tokio::join!(self.repository.create(&name, &chunk, &body), next);
            if is_new? {
                (stream.end_chunk, stream.last_chunk, ahead) =
                    (stream.end_chunk + 1, chunk, next.transpose()?);
                written += body.bytes().len() as u64;
                share.add(body.bytes().len() as u64);
                continue;
            }
            while let Some(found) =
                self.repository.find_chunk(&chunk_name(&self.directory, stream.end_chunk)).await?
            {
                (stream.end_chunk, stream.last_chunk) = (stream.end_chunk + 1, found);
            }
        }
        if earlier.is_none_or(|it| it.start != stream.start) {
            stream.first_chunk = self.repository.chunk_after(&self.directory, stream, start).await?;
        }
        share.finish();
        Ok(written)
    }

    async fn fetch(&self, start: StoredPosition, end: StoredPosition) -> Result<(Chunk, Body)> {
        let read = Read { start, end, ..self.read };
        persist(|| exchange(self.client, (Method::POST, self.topic), &read)).await
    }
}
