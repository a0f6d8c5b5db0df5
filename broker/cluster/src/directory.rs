//! The running brokers that have a link. Each registers a [`Peer`] as `link/{broker}` under its lease.
//!

use crate::ownership::Member;
use crate::{Addresses, AdvertisedListeners, ListenerUrls, TlsUrls, UnknownListener};
use bytes::Bytes;
use geminga_broker_catalog::{RecordCache, encode};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};
use geminga_common::tasks::TaskGroup;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::watch;

/// A running broker, as other brokers know it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// The broker's id and URLs.
    #[serde(flatten)]
    pub member: Member,
    /// The `host:port` of its link.
    pub link: String,
    /// The random id of its process.
    pub process: u64,
    /// The URLs of its TLS ports, if it has any.
    #[serde(default)]
    pub tls: Option<TlsUrls>,
    /// Its named listeners.
    #[serde(default)]
    pub listeners: AdvertisedListeners,
    /// Its availability zone, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

impl Peer {
    /// The record of the broker with these addresses.
    #[must_use]
    pub fn new(addresses: &Addresses, link: String, process: u64) -> Self {
        let tls = addresses.tls.clone();
        let listeners = addresses.listeners.clone();
        Self { member: addresses.member(), link, process, tls, listeners, zone: addresses.zone.clone() }
    }

    /// Encodes the record that is stored under `link/{broker}`.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(self)
    }
}

/// An in-memory list of the running brokers that have a link, including this one. Cheap to clone.
#[derive(Clone)]
pub struct Directory {
    store: Arc<dyn MetadataStore>,
    pub(crate) keys: Arc<Keys>,
    peers: Arc<RecordCache<Peer>>,
    changes: watch::Receiver<()>,
}

impl Directory {
    /// Loads the list, and follows its changes.
    pub async fn start(
        store: &Arc<dyn MetadataStore>,
        keys: Arc<Keys>,
        tasks: &TaskGroup,
    ) -> Result<Self, MetaError> {
        let peers = RecordCache::new(keys.broker_links_prefix());
        let (changed, changes) = watch::channel(());
        peers.start(store, tasks, move || changed.send_replace(())).await?;
        Ok(Self { store: store.clone(), keys, peers, changes })
    }

    /// The broker with this id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<Peer>> {
        self.peers.get(&self.keys.broker_link(id))
    }

    /// Identifies a broker's current registration. It changes with each new lease.
    #[must_use]
    pub fn registration(&self, peer: &Peer) -> Option<u64> {
        Some(peer.process ^ (self.peers.revision(&self.keys.broker_link(&peer.member.id))?.0 << 16))
    }

    /// Whether the metadata store has a change of this broker's record that the list lacks.
    pub async fn is_outdated(&self, id: &str) -> Result<bool, MetaError> {
        let key = self.keys.broker_link(id);
        Ok(self.store.get(&key).await?.map(|record| record.mod_revision) != self.peers.revision(&key))
    }

    /// Whether the list has every registration that the metadata store has.
    pub async fn is_current(&self) -> Result<bool, MetaError> {
        let records = list_all(&*self.store, &self.keys.broker_links_prefix()).await?;
        Ok(records.iter().all(|record| self.peers.revision(&record.key) == Some(record.mod_revision)))
    }

    /// The URLs of a broker's named listener.
    pub fn listener(&self, id: &str, name: &str) -> Result<ListenerUrls, UnknownListener> {
        let urls = self.get(id).and_then(|peer| peer.listeners.get(name).cloned());
        urls.ok_or_else(|| UnknownListener { name: name.to_owned(), broker: id.to_owned() })
    }

    /// All brokers, in the same order on every broker.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Peer>> {
        self.peers.collect_under("", |_, peer| Some(peer.clone()))
    }

    /// The zone of the broker whose link has this address.
    #[must_use]
    pub fn zone_at(&self, link: &str) -> Option<String> {
        self.peers.collect_under("", |_, peer| (peer.link == link).then(|| peer.zone.clone())).pop()
    }

    /// A receiver that is notified when a broker joins or leaves.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.clone()
    }
}
