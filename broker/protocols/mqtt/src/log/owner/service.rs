//! Serves the streams of other brokers. It never forwards them.

use super::intake::Intake;
use super::partitions::Partitions;
use crate::log::layout::PartitionId;
use crate::log::wire::{self, Append, Opening};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_core::streams::{FrameReader, FrameSender, PeerStream, StreamHandler, frames};
use prost::Message as _;
use std::sync::Arc;

pub(in crate::log) struct Service(pub(in crate::log) Arc<Partitions>);

impl StreamHandler for Service {
    fn serve(self: Arc<Self>, header: Bytes, stream: PeerStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (sender, reader) = frames(self.0.core().tasks(), stream);
            match serde_json::from_slice(&header) {
                Ok(Opening::Appends(id)) => self.serve_appends(id, sender.clone(), reader).await,
                Ok(Opening::Requests(id)) => self.serve_requests(&id, &sender, reader).await,
                Err(error) => tracing::warn!(%error, "invalid header of an MQTT log stream"),
            }
            sender.close();
        })
    }
}

impl Service {
    /// The writer's window bounds the queue of answers.
    async fn serve_appends(&self, id: PartitionId, sender: FrameSender, mut reader: FrameReader) {
        let answer = move |number, outcome| sender.send_with(|out| wire::put_outcome(out, number, &outcome));
        let (mut intake, failed) = Intake::new(self.0.clone(), id, answer);
        let receive = async {
            while let Some(append) = reader.next().await.and_then(Append::parse) {
                intake.append(append).await;
            }
        };
        failed.run_until_cancelled(receive).await;
    }

    async fn serve_requests(&self, id: &PartitionId, sender: &FrameSender, mut reader: FrameReader) {
        while let Some(request) = reader.next().await.and_then(|frame| serde_json::from_slice(&frame).ok()) {
            let answer = tokio::select! {
                answer = self.0.answer(id, &request) => answer,
                _closed = reader.next() => return,
            };
            let Ok(response) = answer else { return };
            sender.send_with(|out| response.encode(out).expect("the buffer grows"));
        }
    }
}
