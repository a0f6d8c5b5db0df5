//! The sessions of a shard, indexed by client id, filter and expiry time.

use super::backlog::{Loaded, Position};
use super::rows::{self, Changes, SessionRow, Subscription};
use super::session::{Session, Signal};
use super::subscriptions::envelope;
use super::trie::Trie;
use crate::log::Stored;
use crate::packet::split_shared;
use crate::reason::Reason;
use geminga_api::inventory::MqttSession;
use geminga_broker_gateway::inventory::Page;
use roaring::RoaringTreemap;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// A connection's claim on a session. It is void after a take-over.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(super) key: u64,
    pub(crate) signal: Arc<Signal>,
}

#[derive(Default)]
pub(crate) struct Sessions {
    pub(super) by_key: HashMap<u64, Box<Session>>,
    keys: BTreeMap<String, u64>,
    last_key: u64,
    /// All subscriptions that are not shared.
    trie: Trie<Arc<Subscription>>,
    /// The expiry times and keys of disconnected sessions.
    pub(super) expiries: BTreeSet<(u64, u64)>,
    /// The durable sessions whose flows may differ from their rows.
    pub(super) dirty: BTreeSet<u64>,
    /// The shared subscriptions that have lost a member. The driver tells their shards.
    pub(crate) left_groups: Vec<String>,
}

impl Sessions {
    pub(crate) fn count(&self) -> usize {
        self.keys.len()
    }

    /// The number of connected clients that have a subscription.
    pub(crate) fn subscribers(&self) -> u64 {
        self.by_key
            .values()
            .filter(|it| it.attachment.is_some() && !it.subscriptions.all().is_empty())
            .count() as u64
    }

    /// The numbers of connected clients and of subscriptions.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let add = |sums: (u64, u64), it: &Session| {
            (sums.0 + u64::from(it.attachment.is_some()), sums.1 + it.subscriptions.all().len() as u64)
        };
        self.by_key.values().map(Box::as_ref).fold((0, 0), add)
    }

    pub(super) fn key_of(&self, client_id: &str) -> Option<u64> {
        self.keys.get(client_id).copied()
    }

    pub(crate) fn named(&mut self, client_id: &str) -> Option<&mut Session> {
        self.by_key.get_mut(self.keys.get(client_id)?).map(Box::as_mut)
    }

    /// The session of a connection, or the reason for which the connection lost it.
    pub(crate) fn attached(&mut self, handle: &Handle) -> Result<&mut Session, Reason> {
        match handle.signal.closed.get() {
            Some(reason) => Err(*reason),
            None => self.by_key.get_mut(&handle.key).map(Box::as_mut).ok_or(Reason::TakenOver),
        }
    }

    pub(crate) fn list(&self, page: &Page) -> Vec<MqttSession> {
        self.keys
            .range(page.from.clone()..)
            .take(page.limit)
            .map(|(_, key)| self.by_key[key].describe())
            .collect()
    }

    pub(super) fn insert(&mut self, client_id: &str, row: SessionRow, is_durable: bool) -> u64 {
        self.last_key += 1;
        let SessionRow { role, producer, expiry_secs, disconnected_ms, subscriptions } = row;
        let mut session = Session {
            client_id: client_id.to_owned(),
            role,
            is_durable,
            expiry_secs,
            disconnected_ms,
            ..Session::default()
        };
        session.inbound.producer = producer;
        self.expiries.extend(session.expires_ms().map(|at_ms| (at_ms, self.last_key)));
        self.keys.insert(client_id.to_owned(), self.last_key);
        self.by_key.insert(self.last_key, Box::new(session));
        subscriptions.into_iter().for_each(|subscription| self.subscribe(self.last_key, subscription));
        self.last_key
    }

    pub(super) fn remove(&mut self, key: u64, changes: &mut Changes) {
        let Some(session) = self.by_key.remove(&key) else { return };
        self.keys.remove(&session.client_id);
        self.dirty.remove(&key);
        if let Some(at_ms) = session.expires_ms() {
            self.expiries.remove(&(at_ms, key));
        }
        session.subscriptions.all().iter().for_each(|it| self.trie.remove(&it.filter, key));
        self.left_groups.extend(
            session.subscriptions.all().iter().filter(|it| it.is_shared()).map(|it| it.filter.clone()),
        );
        if session.is_durable {
            for letter in [rows::SESSION, rows::FLOWS, rows::BACKLOG] {
                changes.delete(letter, &session.client_id);
            }
            session.subscriptions.delete_own_rows(&session.client_id, changes);
        }
    }

    pub(super) fn subscribe(&mut self, key: u64, subscription: Subscription) {
        let Some(session) = self.by_key.get_mut(&key) else { return };
        let subscription = Arc::new(subscription);
        if !subscription.is_shared() {
            self.trie.insert(&subscription.filter, key, subscription.clone());
        }
        session.subscriptions.insert(subscription);
    }

    /// Returns whether the subscription existed.
    pub(crate) fn unsubscribe(&mut self, handle: &Handle, filter: &str) -> bool {
        let Ok(session) = self.attached(handle) else { return false };
        let existed = session.subscriptions.remove(filter);
        if existed {
            session.scans.cancel(filter);
            self.trie.remove(filter, handle.key);
            self.left_groups.extend(split_shared(filter).map(|_| filter.to_owned()));
        }
        existed
    }

    /// Adds messages from the tail of the log to the backlogs of the sessions that match.
    pub(super) fn offer(&mut self, partition: u32, messages: &[Arc<Stored>]) {
        let mut found = Vec::new();
        for stored in messages {
            self.trie.find(&stored.message.topic, &mut found);
            for matches in found.chunk_by(|a, b| a.0 == b.0) {
                let Some(session) = self.by_key.get_mut(&matches[0].0) else { continue };
                let accepting = matches
                    .iter()
                    .map(|it| &**it.1)
                    .filter(|it| it.accepts(&session.client_id, partition, stored));
                let Some(envelope) = envelope(&stored.message, accepting) else { continue };
                session.is_backlog_dirty |=
                    session.backlog.offer(Loaded { partition, stored: stored.clone(), envelope });
                if let Some(attachment) = &session.attachment {
                    attachment.signal.work.notify_one();
                }
            }
        }
    }

    /// Removes the messages below a position from the sessions of a page, unless they are parked.
    pub(super) fn drop_below(&mut self, page: &Page, floor: Position, parked: &RoaringTreemap) {
        for (_, key) in self.keys.range(page.from.clone()..).take(page.limit) {
            if let Some(session) = self.by_key.get_mut(key) {
                session.is_backlog_dirty |= session.backlog.drop_below(floor, parked);
            }
        }
    }

    pub(super) fn uses_log(&self) -> bool {
        !self.trie.is_empty() || self.by_key.values().any(|session| session.uses_log())
    }
}
