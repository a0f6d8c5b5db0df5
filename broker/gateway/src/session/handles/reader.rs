//! Reads partitions by index, for clients that keep their own position.

use super::partitions::Handle;
use crate::error::{GatewayError, Result};
use crate::link::{CursorRequest, ReadRequest, Request, Response};
use crate::types::{Fetch, Fetched};
use std::ops::Range;

/// Reads for one subscription, whose cursor stores the committed index. Without one, it can only find indexes.
pub struct Reader(pub(super) Handle);

impl Reader {
    async fn call(&self, partition: u32, request: ReadRequest) -> Result<Response> {
        let call = {
            let mut partitions = self.0.authorized()?;
            if partition >= partitions.count() {
                return Err(GatewayError::Refused(format!("the topic has no partition {partition}")));
            }
            partitions.get(partition).channel.call(Request::Read(request))
        };
        call.await
    }

    async fn fetched(&self, partition: u32, request: ReadRequest) -> Result<Fetched> {
        let Response::Fetched(fetched) = self.call(partition, request).await? else {
            return Err(GatewayError::not_ready());
        };
        // The permission may have been revoked during the wait.
        self.0.access.check().map(|()| fetched)
    }

    async fn number(&self, partition: u32, request: ReadRequest) -> Result<Option<u64>> {
        let Response::Number(number) = self.call(partition, request).await? else {
            return Err(GatewayError::not_ready());
        };
        Ok(number)
    }

    /// Reads committed messages. Entries that cannot be decoded are set aside.
    pub async fn fetch(&self, partition: u32, fetch: Fetch) -> Result<Fetched> {
        self.fetched(partition, ReadRequest::Fetch(fetch)).await
    }

    /// The indexes of the stored messages.
    pub async fn bounds(&self, partition: u32) -> Result<Range<u64>> {
        self.fetched(partition, ReadRequest::Bounds).await.map(|it| it.first..it.end)
    }

    /// The index of the first message that was stored at this time or later, or the end.
    pub async fn index_at(&self, partition: u32, time_ms: u64) -> Result<u64> {
        self.number(partition, ReadRequest::IndexAt(time_ms)).await?.ok_or_else(GatewayError::not_ready)
    }

    /// The index of the first unacknowledged message. `None` if the subscription does not exist.
    pub async fn committed(&self, partition: u32) -> Result<Option<u64>> {
        self.number(partition, ReadRequest::Cursor(CursorRequest::Committed)).await
    }

    /// Creates the subscription at an index unless it exists.
    pub async fn start_at(&self, partition: u32, index: u64) -> Result<()> {
        self.number(partition, ReadRequest::Cursor(CursorRequest::StartAt(index))).await.map(drop)
    }

    /// Creates the subscription at an index, or moves it there in either direction. Waits until that is durable.
    pub async fn commit(&self, partition: u32, index: u64) -> Result<()> {
        self.number(partition, ReadRequest::Cursor(CursorRequest::Commit(index))).await.map(drop)
    }
}
