//! Turns the events of a producer into commands.
//!
//! If the topic closes a producer whose PRODUCER command is not answered yet, the client gets an ERROR for that request
//! and nothing else: CLOSE_PRODUCER would name a producer that it does not have, and leave the request open. A slot
//! that the client has already reused for another producer is left alone.

use crate::peer::{Attached, Peer, ProducerSlot, Slots};
use crate::rejection::{Reason, reject};
use crate::respond;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::Producer;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::{Activation, NewOwner, ProducerSink, Rejection, SequenceIds};
use geminga_common::clock::Clock;
use geminga_common::ids::{Position, ProducerId, RequestId};
use geminga_proto::encode;
use geminga_proto::pulsar::ServerError;
use std::sync::{Arc, OnceLock};

pub(crate) struct PulsarProducerSink {
    peer: Arc<Peer>,
    clock: Arc<dyn Clock>,
    sink_id: u64,
    id: ProducerId,
    /// The request id of the PRODUCER command that created this producer.
    request: RequestId,
    /// Set if a waiting producer got exclusive access before [`Self::register`] ran. Used only
    /// under the lock of `Peer::slots`.
    activated_early: OnceLock<Activation>,
}

/// The state of a producer on its client's connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unanswered,
    Waiting,
    Ready,
    /// The client has closed the producer, or the connection no longer has it for another reason.
    Gone,
}

impl PulsarProducerSink {
    pub(crate) fn new(core: &Core, peer: Arc<Peer>, id: ProducerId, request: RequestId) -> Arc<Self> {
        let clock = core.clock().clone();
        let sink_id = core.next_id();
        Arc::new(Self { peer, clock, sink_id, id, request, activated_early: OnceLock::new() })
    }

    fn state(&self, slots: &Slots) -> State {
        match slots.producers.get(&self.id) {
            Some(ProducerSlot::Pending(request)) if *request == self.request => State::Unanswered,
            Some(ProducerSlot::Waiting(attached)) if attached.sink_id == self.sink_id => State::Waiting,
            Some(ProducerSlot::Ready(attached)) if attached.sink_id == self.sink_id => State::Ready,
            _ => State::Gone,
        }
    }

    /// Adds the new producer to its connection and answers its PRODUCER command, unless the producer has been
    /// closed in the meantime.
    pub(crate) fn register(&self, mut producer: Producer) {
        let mut slots = self.peer.slots();
        if self.state(&slots) != State::Unanswered {
            drop(slots);
            return producer.close(None);
        }
        if let Some(activation) = self.activated_early.get() {
            producer.activate(*activation);
        }
        self.answer(&mut slots, producer);
    }

    fn answer(&self, slots: &mut Slots, producer: Producer) {
        respond::producer_success(&self.peer, self.request, &producer);
        let slot = if producer.is_waiting { ProducerSlot::Waiting } else { ProducerSlot::Ready };
        slots.producers.insert(self.id, slot(Attached { sink_id: self.sink_id, producer }));
    }

    fn close(&self, reason: &TopicError, owner: Option<&NewOwner>) {
        let is_fenced = *reason == TopicError::ProducerFenced;
        let state = {
            let mut slots = self.peer.slots();
            let state = self.state(&slots);
            match state {
                State::Gone => return,
                State::Waiting | State::Ready if !is_fenced => {
                    slots.producers.insert(self.id, ProducerSlot::ClosedByBroker(self.clock.mono()))
                }
                _ => slots.producers.remove(&self.id),
            };
            state
        };
        match (state, is_fenced) {
            (State::Unanswered, _) | (State::Waiting, true) => {
                respond::refusal(&self.peer, self.request, reason)
            }
            // As on Pulsar, a fenced producer is not notified. Its next SEND ends the connection.
            (_, true) => {}
            (_, false) if self.peer.ignores_close_commands() => self.peer.close(),
            (_, false) => respond::close_producer(&self.peer, self.id, owner),
        }
    }
}

impl ProducerSink for PulsarProducerSink {
    fn rejection(&self, send: SequenceIds, reason: &str) -> Option<Rejection> {
        let sequence_id = send.first.max(send.highest.unwrap_or(0));
        Some(reject(self.peer.clone(), self.id, sequence_id, Reason::NotAllowed, reason.to_owned()))
    }

    fn receipts(&self, first: Position, sends: &[SequenceIds]) {
        let mut push = self.peer.outbox.push();
        for (ids, entry) in sends.iter().zip(first.entry.0..) {
            push.frame(|out| {
                encode::send_receipt(self.id.0, ids.first, ids.highest, first.ledger.0, entry, out)
            });
        }
    }

    fn duplicates(&self, sends: &[SequenceIds]) {
        let mut push = self.peer.outbox.push();
        for ids in sends {
            // The message id is (-1, -1).
            push.frame(|out| {
                encode::send_receipt(self.id.0, ids.first, ids.highest, u64::MAX, u64::MAX, out)
            });
        }
    }

    fn failed(&self, sends: &[SequenceIds], reason: &str) {
        for ids in sends {
            // A batch has a first and a highest sequence id. Clients expect the higher one in the receipt.
            let sequence_id = ids.first.max(ids.highest.unwrap_or(0));
            respond::send_error(&self.peer, self.id, sequence_id, ServerError::PersistenceError, reason);
        }
    }

    fn activated(&self, activation: Activation) {
        let mut slots = self.peer.slots();
        match slots.producers.get(&self.id) {
            Some(ProducerSlot::Waiting(attached)) if attached.sink_id == self.sink_id => {
                let mut producer = attached.producer.clone();
                producer.activate(activation);
                self.answer(&mut slots, producer);
            }
            // The producer got exclusive access before `register` ran, so keep this for it. Or the
            // client has closed the producer, and the topic is about to remove it.
            _ => drop(self.activated_early.set(activation)),
        }
    }

    fn closed(&self, reason: &TopicError) {
        self.close(reason, None);
    }

    fn moved(&self, owner: &NewOwner) {
        self.close(&TopicError::NotReady, Some(owner));
    }
}
