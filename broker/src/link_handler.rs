//! Passes the requests of other brokers to the part of this broker that serves them.

use crate::peer_streams::LinkStreams;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_pulsar::PulsarServer;
use geminga_broker_rpc::{Handler, Service};
use geminga_common::tls::Stream;
use std::sync::Arc;

pub(crate) struct LinkHandler {
    pub(crate) core: Arc<Core>,
    pub(crate) pulsar: PulsarServer,
    pub(crate) streams: LinkStreams,
}

impl Handler for LinkHandler {
    fn request(&self, _: Service, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.core.rpc().answer(request))
    }

    fn stream(&self, service: Service, header: Bytes, stream: Stream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if service == Service::Relay {
                self.pulsar.serve_relayed(&header, stream).await;
            } else if let Some(stream) = self.streams.admit(stream) {
                self.core.rpc().accept(header, stream).await;
            }
        })
    }
}
