//! The stream handshake. A client that expects another cluster or bookie is rejected with an error code. The
//! incarnation is sent in the welcome and compared in every batch, because it may change while a stream is
//! open.

use super::{Backend, Shared};
use geminga_bookie_client::grpc::PROTOCOL;
use geminga_common::error::Code;
use geminga_common::ids::Incarnation;
use geminga_proto::bookie as wire;
use std::time::Duration;
use tonic::Status;

/// How long the bookie waits for the client's first message (hello) on a new add or read stream.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// A gRPC status whose message begins with a `GM-` error code.
pub(super) fn refused(code: Code, what: &str) -> Status {
    Status::new(tonic::Code::from_i32(code.catalogue_entry().grpc_status), format!("{code}: {what}"))
}

impl<S: Backend> Shared<S> {
    fn is_me(&self, cluster: &str, bookie: &str) -> Result<(), Status> {
        if cluster != self.cluster {
            let ours = &self.cluster;
            return Err(refused(
                Code::WRONG_CLUSTER,
                &format!("this bookie belongs to cluster {ours}, not {cluster}"),
            ));
        }
        let me = &self.me.id;
        if bookie != me.as_str() {
            return Err(refused(Code::WRONG_BOOKIE, &format!("this is bookie {me}, not {bookie}")));
        }
        Ok(())
    }

    /// Validates the client's first message (hello) and returns the bookie's reply (welcome).
    pub(super) fn welcome(&self, hello: &wire::Hello, credit_bytes: u64) -> Result<wire::Welcome, Status> {
        if !(hello.protocol_min..=hello.protocol_max).contains(&PROTOCOL) {
            let low = hello.protocol_min;
            let high = hello.protocol_max;
            let what = format!("protocol version mismatch: bookie {PROTOCOL}, caller {low} to {high}");
            return Err(refused(Code::WRONG_PROTOCOL, &what));
        }
        self.is_me(&hello.cluster, &hello.bookie)?;
        Ok(wire::Welcome {
            protocol: PROTOCOL,
            cluster: self.cluster.clone(),
            bookie: self.me.id.as_str().to_owned(),
            incarnation: self.me.incarnation.0,
            // No optional features exist yet.
            features: Vec::new(),
            credit_bytes,
            message_bytes_max: self.config.message_bytes_max as u64,
        })
    }

    /// Counts a new gRPC stream against the bookie's limit on open streams, or fails if the limit is reached.
    /// Hold the returned permit until the stream ends.
    pub(super) fn permit(&self) -> Result<tokio::sync::OwnedSemaphorePermit, Status> {
        let permit = self.streams.clone().try_acquire_owned();
        permit.map_err(|_| refused(Code::TOO_MANY_REQUESTS, "too many open streams on this bookie"))
    }

    /// Fails unless a unary RPC is addressed to this cluster and bookie. Returns false if it names another
    /// incarnation.
    pub(super) fn target(&self, target: Option<&wire::Target>) -> Result<bool, Status> {
        let target = target.ok_or_else(|| refused(Code::BAD_REQUEST, "the request names no bookie"))?;
        if target.protocol != PROTOCOL {
            let what = format!("protocol version mismatch: bookie {PROTOCOL}, caller {}", target.protocol);
            return Err(refused(Code::WRONG_PROTOCOL, &what));
        }
        self.is_me(&target.cluster, &target.bookie)?;
        Ok(Incarnation(target.incarnation) == self.me.incarnation)
    }
}
