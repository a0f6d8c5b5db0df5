//! The QoS 2 messages that a client has published and not yet released.
//!
//! Each packet id gets a sequence number, which is stored before the append. If the outcome of the append is
//! lost, the client's retransmission is appended under the same number, and the log drops it if it is a duplicate.

use super::rows::FlowsRow;
use crate::log::Once;
use std::collections::BTreeMap;

/// A packet id that is still in doubt after this many later messages is forgotten, because clients retransmit
/// before they publish anything new. It exceeds a connection's pipeline, and is within the log's window.
const IN_DOUBT_SPAN: u64 = 4000;

pub(crate) enum Admission {
    New(Once),
    /// A retransmission of a message that may be in the log.
    InDoubt(Once),
    /// A retransmission of a message that is in the log.
    Appended,
}

#[derive(Default)]
pub(crate) struct Inbound {
    pub(super) producer: u64,
    /// Packet ids, with their sequence numbers while in doubt.
    received: BTreeMap<u16, Option<u64>>,
    in_doubt: BTreeMap<u64, u16>,
    next_sequence: u64,
}

impl Inbound {
    pub(crate) fn count(&self) -> usize {
        self.received.len()
    }

    pub(crate) fn admit(&mut self, id: u16) -> Admission {
        if let Some(known) = self.received.get(&id) {
            return known.map_or(Admission::Appended, |sequence| Admission::InDoubt(self.once(sequence)));
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        if let Some(abandoned) = sequence.checked_sub(IN_DOUBT_SPAN) {
            self.settle(abandoned, false);
        }
        self.received.insert(id, Some(sequence));
        self.in_doubt.insert(sequence, id);
        Admission::New(self.once(sequence))
    }

    fn once(&self, sequence: u64) -> Once {
        Once {
            producer: self.producer,
            sequence,
            settled: self.in_doubt.keys().next().copied().unwrap_or(sequence),
        }
    }

    /// Records the outcome of an append. A refusal frees the packet id.
    pub(crate) fn settle(&mut self, sequence: u64, is_appended: bool) {
        let Some(id) = self.in_doubt.remove(&sequence) else { return };
        if is_appended {
            self.received.insert(id, None);
        } else {
            self.received.remove(&id);
        }
    }

    /// Handles PUBREL, and returns whether the packet id was in use.
    pub(crate) fn release(&mut self, id: u16) -> bool {
        let known = self.received.remove(&id);
        if let Some(Some(sequence)) = known {
            self.in_doubt.remove(&sequence);
        }
        known.is_some()
    }

    pub(super) fn save(&self, row: &mut FlowsRow) {
        row.received = self.received.keys().map(|id| u32::from(*id)).collect();
        row.in_doubt = self.in_doubt.iter().map(|(sequence, id)| (*sequence, u32::from(*id))).collect();
        row.next_sequence = self.next_sequence;
    }

    pub(super) fn restore(&mut self, row: &FlowsRow) {
        self.in_doubt = row.in_doubt.iter().map(|(sequence, id)| (*sequence, *id as u16)).collect();
        self.received = row.received.iter().map(|id| (*id as u16, None)).collect();
        self.received.extend(self.in_doubt.iter().map(|(sequence, id)| (*id, Some(*sequence))));
        self.next_sequence = row.next_sequence;
    }
}
