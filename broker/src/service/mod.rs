//! The binary protocol's edge: accepts connections, frames, decodes, and hands on. Protobuf structs stop here.
//!
//! | file | thought |
//! |---|---|
//! | [`mod@self`] | the listener |
//! | `connection` | one task per peer: handshake, keep-alive, the read loop |
//! | `alive` | whether the client is still there (pure) |
//! | `arriving` | large frames that are not whole yet: who lets them lie ends (pure) |
//! | `read_ahead` | how much to read next, so that payloads are not moved (pure) |
//! | `produce` | PRODUCER, SEND, CLOSE_PRODUCER |
//! | `rejection` | the answer to a rejected SEND, by client library |
//! | `consume` | SUBSCRIBE, FLOW, ACK, REDELIVER, SEEK and their kin |
//! | `lookup` | LOOKUP, partition metadata, topic lists |
//! | `schemas` | GET_SCHEMA, GET_OR_CREATE_SCHEMA |
//! | `wire_error` | the one mapping of refusals to ServerError |
//! | `respond` | responses as frames |

mod alive;
mod arriving;
mod connection;
mod consume;
mod lookup;
mod produce;
mod read_ahead;
mod rejection;
mod respond;
mod schemas;
#[cfg(test)]
mod tests;
mod wire_error;

pub(crate) use arriving::Unfinished;
pub(crate) use respond::{close_consumer, close_producer, command, refusal, send_error};

use crate::broker::Broker;
use crate::topic::TopicError;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use tokio::net::TcpListener;

/// What a number of a command means; one that is not known is no default.
fn known<T: TryFrom<i32>>(number: i32, what: &str) -> Result<T, TopicError> {
    T::try_from(number).map_err(|_| TopicError::NotAllowed(format!("{what} {number} is unknown")))
}

/// Accepts clients until the broker stops.
pub(crate) async fn accept(broker: Arc<Broker>, listener: TcpListener, limiter: Arc<ConnectionLimiter>) {
    let stop = broker.tasks.token();
    loop {
        let (socket, address, permit) = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = limiter.accept(&listener, &*broker.clock) => accepted,
        };
        let serve = connection::serve(broker.clone(), socket, address);
        broker.tasks.spawn(format!("connection {address}"), OnFailure::Log, async move {
            let _until_it_ends = permit;
            serve.await;
        });
    }
}
