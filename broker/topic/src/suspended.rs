//! The clients of topics that were closed for a hand-over or a split.
//!
//! They stay connected, and their sends and acknowledgements are dropped, until the next owner is ready. A
//! client that was closed earlier would find no owner and back off.

use super::sink::{ConsumerClosed, ConsumerSink, NewOwner, ProducerSink};
use geminga_broker_rules::TopicError;
use std::sync::Arc;

/// Clients that must still be closed. Dropping them closes them without naming a new owner.
#[derive(Default)]
pub struct SuspendedClients {
    pub(crate) producers: Vec<Arc<dyn ProducerSink>>,
    pub(crate) consumers: Vec<Arc<dyn ConsumerSink>>,
}

impl SuspendedClients {
    /// Closes the clients and sends them to the topic's new owner.
    pub fn redirect(mut self, owner: &NewOwner) {
        self.producers.drain(..).for_each(|sink| sink.moved(owner));
        self.consumers.drain(..).for_each(|sink| sink.moved(owner));
    }
}

impl Drop for SuspendedClients {
    fn drop(&mut self) {
        self.producers.drain(..).for_each(|sink| sink.closed(&TopicError::NotReady));
        self.consumers.drain(..).for_each(|sink| sink.closed(ConsumerClosed::ByBroker));
    }
}
