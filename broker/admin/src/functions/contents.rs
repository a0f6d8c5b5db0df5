//! The bytes of a package. Each upload has a system topic of its own, whose messages are the parts of the file.
//!
//! They are thus repaired, offloaded, backed up and counted like any topic.

use crate::api::ApiError;
use crate::fan_out::FanOut;
use crate::response::{RestError, RestResult};
use crate::state::Rest;
use aws_lc_rs::digest::{Context, SHA256};
use axum::body::Body;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::{self, FuturesOrdered};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use geminga_broker_catalog::reserved::PACKAGE_PREFIX;
use geminga_broker_gateway::{Fetch, GatewayError, Message, PublishOptions, Published, Publisher, Reader};
use geminga_broker_rules::{BrokerClient, Client};
use geminga_common::error::Code;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};
use geminga_common::rng::Rng;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const PART_BYTES: usize = 256 << 10;
const PARTS_IN_FLIGHT: usize = 16;

/// Names a stored file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// Unique, and sorted by the time at which the upload began.
    pub(crate) id: String,
    pub(crate) size: u64,
    /// In base64. A tenant's administrators can replace the topic, but not this.
    pub(crate) sha256: String,
}

/// Sorts before the ids of the uploads that began at this time or later.
pub(crate) fn id_at(time_ms: u64) -> String {
    format!("{time_ms:013}")
}

fn topic(namespace: &NamespaceName, id: &str) -> RestResult<TopicName> {
    Ok(TopicName::new(Domain::Persistent, namespace.clone(), &format!("{PACKAGE_PREFIX}{id}"))?)
}

fn client(rest: &Rest) -> Arc<dyn Client> {
    Arc::new(BrokerClient::new(rest.forwarder.core.next_id(), "", "packages"))
}

fn failure(error: GatewayError) -> RestError {
    let reason = format!("cannot access the contents of the package: {error}");
    match error {
        GatewayError::TopicNotFound(_) => {
            ApiError::Conflict("the contents of the package were deleted. Upload it again".to_owned())
        }
        GatewayError::Quota(_) => ApiError::TenantLimit(reason),
        GatewayError::Unavailable(_) => ApiError::Unavailable(reason),
        _ => ApiError::Internal(reason),
    }
    .into()
}

/// Stores a file part by part.
pub(super) struct Writer {
    id: String,
    size: u64,
    digest: Context,
    publisher: Publisher,
    part: BytesMut,
    part_bytes: usize,
    parts: u32,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<Published, GatewayError>>>,
}

impl Writer {
    pub(super) fn new_id(rest: &Rest) -> String {
        format!("{}-{:016x}", id_at(rest.clock.wall_ms()), Rng::from_system().next_u64())
    }

    pub(super) async fn create(rest: &Rest, namespace: &NamespaceName, id: &str) -> RestResult<Self> {
        super::table::check_level(rest).await?;
        let topic = topic(namespace, id)?;
        FanOut::new(rest).create_topic(&topic).await?;
        Ok(Self {
            id: id.to_owned(),
            size: 0,
            digest: Context::new(&SHA256),
            publisher: rest.session.topic(&topic).publisher(&client(rest), false).await.map_err(failure)?,
            part: BytesMut::new(),
            part_bytes: PART_BYTES.min(rest.forwarder.core.config().max_message() / 2),
            parts: 0,
            in_flight: FuturesOrdered::new(),
        })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> RestResult<()> {
        self.part.extend_from_slice(bytes);
        while self.part.len() >= self.part_bytes {
            self.publish().await?;
        }
        Ok(())
    }

    async fn publish(&mut self) -> RestResult<()> {
        if self.in_flight.len() == PARTS_IN_FLIGHT {
            self.in_flight.try_next().await.map_err(failure)?;
        }
        let payload = self.part.split_to(self.part_bytes.min(self.part.len())).freeze();
        self.digest.update(&payload);
        self.size += payload.len() as u64;
        // With a sequence number, a part that is sent again after a crash is stored once.
        let options = PublishOptions { sequence: Some((1, self.parts)), ..PublishOptions::default() };
        let published = self.publisher.publish(&[Message { payload, ..Message::default() }], options);
        self.in_flight.push_back(published.boxed());
        self.parts += 1;
        tokio::task::yield_now().await;
        Ok(())
    }

    pub(super) async fn finish(mut self) -> RestResult<Contents> {
        if !self.part.is_empty() {
            self.publish().await?;
        }
        while self.in_flight.try_next().await.map_err(failure)?.is_some() {}
        Ok(Contents { id: self.id, size: self.size, sha256: BASE64_STANDARD.encode(self.digest.finish()) })
    }
}

struct Download {
    contents: Contents,
    reader: Reader,
    next: u64,
    missing: u64,
    digest: Context,
}

impl Download {
    /// The last part is withheld unless the whole file is right.
    async fn next_part(&mut self) -> RestResult<Option<Bytes>> {
        if self.missing == 0 {
            return Ok(None);
        }
        let fetch = Fetch { from: self.next, messages_max: 1, bytes_max: PART_BYTES, ..Fetch::default() };
        let mut fetched = self.reader.fetch(0, fetch).await.map_err(failure)?;
        let corrupt = || {
            let code = Code::CHECKSUM;
            ApiError::Internal(format!("{code}: the stored package differs from its upload. Upload it again"))
        };
        let part = fetched.deliveries.pop().ok_or_else(corrupt)?.message.payload;
        self.next = fetched.next;
        self.digest.update(&part);
        self.missing = self.missing.checked_sub(part.len() as u64).ok_or_else(corrupt)?;
        if self.missing == 0 && BASE64_STANDARD.encode(self.digest.clone().finish()) != self.contents.sha256 {
            return Err(corrupt().into());
        }
        Ok(Some(part))
    }
}

/// Streams a file. An error after the first part breaks the connection.
pub(crate) async fn read(rest: &Rest, namespace: &NamespaceName, contents: Contents) -> RestResult<Body> {
    let topic = rest.session.topic(&topic(namespace, &contents.id)?);
    let reader =
        topic.reader(&client(rest), Some(SubscriptionName::parse("download")?)).await.map_err(failure)?;
    let next = reader.bounds(0).await.map_err(failure)?.start;
    let mut download =
        Download { missing: contents.size, contents, reader, next, digest: Context::new(&SHA256) };
    let first = download.next_part().await?;
    let others = stream::try_unfold(download, |mut download| async {
        let part = download.next_part().await.map_err(|error| {
            tracing::warn!(id = download.contents.id, reason = error.reason, "cannot send a package");
            error.reason
        });
        part.map(|part| part.map(|part| (part, download)))
    });
    Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(others)))
}

/// Deletes a file that no package names. After a failure, the next upload to the namespace tries again.
pub(crate) async fn discard(rest: &Rest, namespace: &NamespaceName, id: &str) {
    let Ok(topic) = topic(namespace, id) else { return };
    match FanOut::new(rest).delete_topic(&topic, true).await {
        Ok(()) | Err(ApiError::TopicNotFound(_)) => {}
        Err(error) => tracing::warn!(%topic, %error, "cannot delete the contents of a package"),
    }
}
