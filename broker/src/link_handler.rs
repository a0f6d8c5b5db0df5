//! Passes the requests of other brokers to the part of this broker that serves them.

use crate::peer_streams::LinkStreams;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_admin::{ForwardedRequests, RemoteClients};
use geminga_broker_core::Core;
use geminga_broker_core::quota_exchange::QuotaExchange;
use geminga_broker_pulsar::PulsarServer;
use geminga_broker_rpc::{Handler, Service};
use geminga_common::tls::Stream;
use std::sync::Arc;

pub(crate) struct LinkHandler {
    pub(crate) core: Arc<Core>,
    pub(crate) quotas: Arc<QuotaExchange>,
    pub(crate) admin: ForwardedRequests,
    pub(crate) gateway: RemoteClients,
    pub(crate) pulsar: PulsarServer,
    pub(crate) streams: LinkStreams,
}

impl Handler for LinkHandler {
    fn request(&self, service: Service, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            match service {
                Service::Control => Some(self.core.handle_peer_request(request).await),
                Service::Quota => self.quotas.answer(&request),
                Service::Admin => self.admin.answer(request).await,
                Service::Relay | Service::Gateway | Service::Protocol => None,
            }
        })
    }

    fn stream(&self, service: Service, header: Bytes, stream: Stream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match service {
                Service::Gateway => self.gateway.serve(&header, stream).await,
                Service::Protocol => {
                    let admitted = self.streams.admit(stream);
                    if let Some(serve) =
                        admitted.and_then(|stream| self.core.streams().serve(&header, stream))
                    {
                        serve.await;
                    }
                }
                _ => self.pulsar.serve_relayed(&header, stream).await,
            }
        })
    }
}
