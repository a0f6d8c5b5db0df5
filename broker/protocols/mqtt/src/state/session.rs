//! One session: chooses the next messages for its client, and writes its rows.

use super::backlog::{Backlog, Fetched, Wanted};
use super::inbound::Inbound;
use super::outbound::{Outbound, Source};
use super::retained::Scans;
use super::rows::{self, Changes, Flight, FlowsRow, Scan, SessionRow};
use super::subscriptions::{Subscriptions, envelope};
use crate::log::Stored;
use crate::message::Message;
use crate::packet::Ack;
use crate::packet::encode::Envelope;
use crate::reason::Reason;
use geminga_api::acls::Operation;
use geminga_api::inventory::MqttSession;
use geminga_broker_auth::Rules;
use std::sync::Arc;
use tokio::sync::{Notify, SetOnce};

/// About the most bytes that one call of [`Session::take`] returns.
const TAKE_BYTES: usize = 64 << 10;

/// Wakes the task of a connection.
#[derive(Default)]
pub(crate) struct Signal {
    /// There may be something to send.
    pub(crate) work: Notify,
    /// The connection has lost its session.
    pub(crate) closed: SetOnce<Reason>,
    /// Another connection waits until this one has stored what it has received.
    pub(crate) is_replaced: SetOnce<()>,
}

pub(super) struct Attachment {
    pub(super) signal: Arc<Signal>,
    pub(super) address: String,
}

/// A message to send.
pub(crate) type Delivery = (Arc<Stored>, Envelope);

/// The step that a session needs before it can send more.
pub(crate) enum Need {
    Nothing,
    /// A new message or an acknowledgement.
    Signal,
    Retransmission(Flight),
    Backlog(Vec<Wanted>),
    Retained(Scan),
}

#[derive(Default)]
pub(crate) struct Session {
    pub(super) client_id: String,
    pub(super) role: String,
    /// Whether it has rows. It is set if the first connection asked for an expiry interval.
    pub(crate) is_durable: bool,
    pub(crate) expiry_secs: u32,
    pub(super) disconnected_ms: Option<u64>,
    pub(super) attachment: Option<Attachment>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) inbound: Inbound,
    pub(crate) outbound: Outbound,
    pub(crate) scans: Scans,
    pub(super) backlog: Backlog,
    /// Whether the backlog has changed since the last checkpoint.
    pub(super) is_backlog_dirty: bool,
    pub(super) has_backlog_row: bool,
    /// Set by a step of QoS 2, so that the flows are written at once.
    pub(crate) must_save: bool,
}

impl Session {
    /// Returns the messages that can be sent now, and puts them in flight. It skips those that `rules` do not allow.
    pub(crate) fn take(&mut self, now_ms: u64, rules: Option<&Rules>) -> (Vec<Delivery>, Need) {
        let is_wanted = |it: &Message| {
            !it.is_expired(now_ms) && rules.is_none_or(|rules| rules.allows(Operation::Read, &it.topic))
        };
        let mut deliveries = Vec::new();
        let mut bytes = 0;
        while bytes < TAKE_BYTES {
            match self.next(&is_wanted) {
                Ok(Some((stored, envelope))) => {
                    bytes += stored.message.size();
                    self.must_save |= envelope.qos == 2;
                    deliveries.push((stored, envelope));
                }
                Ok(None) => {}
                Err(need) => return (deliveries, need),
            }
        }
        (deliveries, Need::Nothing)
    }

    /// `None` if a message was skipped. Retained messages go before the messages that follow their subscription.
    fn next(&mut self, is_wanted: &impl Fn(&Message) -> bool) -> Result<Option<Delivery>, Need> {
        if let Some(flight) = self.outbound.next_retransmission() {
            return Err(Need::Retransmission(flight.clone()));
        }
        if self.scans.queue.front().is_some_and(|scan| !self.backlog.continues_below(&scan.below)) {
            return self.next_retained(is_wanted);
        }
        if self.backlog.front().is_some_and(|next| !self.outbound.has_room(next.envelope.qos)) {
            return Err(Need::Signal);
        }
        let mut next =
            self.backlog.pop().ok_or_else(|| self.backlog.wanted().map_or(Need::Signal, Need::Backlog))?;
        self.is_backlog_dirty = true;
        if !is_wanted(&next.stored.message) {
            return Ok(None);
        }
        let source = Source::Log(next.position());
        self.outbound.start(&mut next.envelope, &source);
        Ok(Some((next.stored, next.envelope)))
    }

    fn next_retained(&mut self, is_wanted: &impl Fn(&Message) -> bool) -> Result<Option<Delivery>, Need> {
        let scan = self.scans.queue.front().ok_or(Need::Nothing)?;
        let stored = self.scans.front().ok_or_else(|| Need::Retained(scan.clone()))?.clone();
        let message = &stored.message;
        let subscription = self
            .subscriptions
            .get(&scan.filter)
            .filter(|it| !it.no_local || message.client_id != self.client_id);
        let mut envelope = envelope(message, subscription).filter(|_| is_wanted(message));
        if let Some(envelope) = &mut envelope {
            if !self.outbound.has_room(envelope.qos) {
                return Err(Need::Signal);
            }
            envelope.retain = true;
            self.outbound.start(envelope, &Source::Retained((scan.partition, stored.index), &message.topic));
        }
        self.scans.advance();
        Ok(envelope.map(|envelope| (stored, envelope)))
    }

    /// Handles an acknowledgement of the client, and returns whether its packet id was in use.
    pub(crate) fn acknowledge(&mut self, id: u16, kind: Ack, is_error: bool) -> Result<bool, Reason> {
        let is_known = match kind {
            Ack::Released => self.inbound.release(id),
            _ => self.outbound.acknowledge(id, kind, is_error)?,
        };
        self.must_save |= is_known && matches!(kind, Ack::Received | Ack::Released);
        Ok(is_known)
    }

    /// Answers [`Need::Backlog`].
    pub(crate) fn fill(&mut self, fetched: Vec<Fetched>) {
        self.is_backlog_dirty = true;
        self.backlog.fill(fetched, |partition, stored| {
            self.subscriptions.envelope(&self.client_id, partition, stored)
        });
    }

    pub(super) fn list(&mut self, fetched: Fetched) {
        self.is_backlog_dirty = true;
        self.backlog.list(fetched, |partition, stored| {
            self.subscriptions.envelope(&self.client_id, partition, stored).is_some_and(|it| it.qos > 0)
        });
    }

    pub(super) fn expires_ms(&self) -> Option<u64> {
        self.disconnected_ms
            .filter(|_| self.expiry_secs != u32::MAX)
            .map(|at_ms| at_ms + u64::from(self.expiry_secs) * 1000)
    }

    /// Whether any of its state refers to indexes of the log.
    pub(crate) fn uses_log(&self) -> bool {
        self.subscriptions.all().iter().any(|it| !it.is_shared())
            || self.outbound.positions().chain(self.backlog.oldest()).next().is_some()
    }

    /// Whether a client with this role may use the session.
    pub(super) fn is_open_to(&self, role: &str) -> bool {
        self.role == role || self.role.is_empty() || role.is_empty()
    }

    /// The connection that a client with this role would take the session from.
    pub(crate) fn replaced_by(&self, role: &str) -> Option<Arc<Signal>> {
        self.attachment.as_ref().filter(|_| self.is_open_to(role)).map(|it| it.signal.clone())
    }

    pub(crate) fn unacked(&self) -> u64 {
        self.backlog.count() + self.outbound.count() as u64
    }

    pub(super) fn describe(&self) -> MqttSession {
        MqttSession {
            name: self.client_id.clone(),
            address: self.attachment.as_ref().map(|it| it.address.clone()),
            expiry_seconds: Some(self.expiry_secs).filter(|secs| *secs != u32::MAX),
            subscriptions: self.subscriptions.all().iter().map(|it| it.filter.clone()).collect(),
            pending: self.backlog.count(),
            in_flight: self.outbound.count() as u64,
        }
    }

    /// Writes the session's own row, its flows and its changed subscriptions.
    pub(super) fn save(&mut self, changes: &mut Changes) {
        if self.is_durable {
            let inline = self.subscriptions.all().iter().filter(|it| !it.has_own_row);
            let row = SessionRow {
                role: self.role.clone(),
                producer: self.inbound.producer,
                expiry_secs: self.expiry_secs,
                disconnected_ms: self.disconnected_ms,
                subscriptions: inline.map(|it| (**it).clone()).collect(),
            };
            // Flows go first, so that no crash keeps a subscription without its scan of retained messages.
            self.save_flows(changes);
            changes.put(rows::SESSION, &self.client_id, &row);
            self.subscriptions.save_own_rows(&self.client_id, changes);
        } else {
            self.subscriptions.unsaved = Vec::new();
        }
    }

    pub(super) fn save_flows(&self, changes: &mut Changes) {
        let mut row = FlowsRow {
            sent: self.backlog.sent(),
            scans: self.scans.queue.clone().into(),
            ..FlowsRow::default()
        };
        self.inbound.save(&mut row);
        self.outbound.save(&mut row);
        changes.put(rows::FLOWS, &self.client_id, &row);
    }

    /// The flows must be written first, because they have the messages that left the backlog.
    pub(super) fn save_backlog(&mut self, changes: &mut Changes) {
        if !std::mem::take(&mut self.is_backlog_dirty) || !self.is_durable {
            return;
        }
        let had_row = std::mem::replace(&mut self.has_backlog_row, self.backlog.oldest().next().is_some());
        if self.has_backlog_row {
            changes.put(rows::BACKLOG, &self.client_id, &self.backlog.to_row([]));
        } else if had_row {
            changes.delete(rows::BACKLOG, &self.client_id);
        }
    }

    /// The backlog must be restored first.
    pub(super) fn restore_flows(&mut self, row: FlowsRow) {
        self.inbound.restore(&row);
        self.outbound.restore(&row);
        self.backlog.restore_sent(&row.sent);
        self.scans.queue = row.scans.into();
    }
}
