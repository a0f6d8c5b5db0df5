//! The keys of bookies and brokers: their registrations, addresses and levels.

use super::Keys;
use crate::ids::BookieId;
use crate::names::{percent_decode, percent_encode};

impl Keys {
    /// The key of a bookie's registration record, which stays while the bookie is down.
    #[must_use]
    pub fn bookie(&self, id: &BookieId) -> String {
        self.at(format_args!("b/{id}"))
    }

    /// The key prefix of all bookies' registration records.
    #[must_use]
    pub fn bookies_prefix(&self) -> String {
        self.at(format_args!("b/"))
    }

    /// Parses the bookie id from a [`Self::bookie`] key.
    #[must_use]
    pub fn bookie_of_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("b", key)?;
        BookieId::new(id)
    }

    /// The key of a counter that a bookie also keeps on its disk. Comparing the two shows whether older
    /// metadata was restored (a rollback).
    #[must_use]
    pub fn seen(&self, id: &BookieId) -> String {
        self.at(format_args!("seen/{id}"))
    }

    /// The key prefix of all bookies' counters for detecting restored metadata; see [`Self::seen`].
    #[must_use]
    pub fn seen_prefix(&self) -> String {
        self.at(format_args!("seen/"))
    }

    /// Parses the bookie id from a [`Self::seen`] key.
    #[must_use]
    pub fn bookie_of_seen_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("seen", key)?;
        BookieId::new(id)
    }

    /// The key that exists while a bookie is running and holds its lease.
    #[must_use]
    pub fn live_bookie(&self, id: &BookieId) -> String {
        self.at(format_args!("live/b/{id}"))
    }

    /// The prefix of the leased keys that show which bookies are running.
    #[must_use]
    pub fn live_bookies_prefix(&self) -> String {
        self.at(format_args!("live/b/"))
    }

    /// Parses the bookie id from a [`Self::live_bookie`] key.
    #[must_use]
    pub fn live_bookie_of_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("live/b", key)?;
        BookieId::new(id)
    }

    /// The key that exists while a broker is running and holds its lease. `broker` is its `host:port`.
    #[must_use]
    pub fn live_broker(&self, broker: &str) -> String {
        self.at(format_args!("live/r/{}", percent_encode(broker)))
    }

    /// The leased key with the URLs of a broker's TLS ports.
    #[must_use]
    pub fn broker_tls_urls(&self, broker: &str) -> String {
        self.at(format_args!("tls/{}", percent_encode(broker)))
    }

    /// The leased key with the addresses of a broker's Kafka ports.
    #[must_use]
    pub fn broker_kafka(&self, broker: &str) -> String {
        self.at(format_args!("kafka/{}", percent_encode(broker)))
    }

    /// The key with the node id that Kafka clients see for each broker.
    #[must_use]
    pub fn kafka_node_ids(&self) -> String {
        self.at(format_args!("kafka_ids"))
    }

    /// The leased key with the address at which other brokers reach a broker.
    #[must_use]
    pub fn broker_link(&self, broker: &str) -> String {
        self.at(format_args!("link/{}", percent_encode(broker)))
    }

    /// The prefix of all [`Self::broker_link`] keys.
    #[must_use]
    pub fn broker_links_prefix(&self) -> String {
        self.at(format_args!("link/"))
    }

    /// The key that exists for one lease period after a broker has revoked a peer's lease.
    #[must_use]
    pub fn eviction(&self) -> String {
        self.at(format_args!("evicted"))
    }

    /// The leased key with a broker's report on broken links. An empty `broker` gives the prefix of all.
    #[must_use]
    pub fn reachability(&self, broker: &str) -> String {
        self.at(format_args!("reach/{}", percent_encode(broker)))
    }

    /// The key of an operator's request to empty a bookie.
    #[must_use]
    pub fn drain(&self, id: &BookieId) -> String {
        self.at(format_args!("drain/{id}"))
    }

    /// The prefix of all [`Self::drain`] keys.
    #[must_use]
    pub fn drains_prefix(&self) -> String {
        self.at(format_args!("drain/"))
    }

    /// Parses the bookie id from a [`Self::drain`] key.
    #[must_use]
    pub fn bookie_of_drain_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("drain", key)?;
        BookieId::new(id)
    }

    /// The prefix of the leased keys that show which brokers are running.
    #[must_use]
    pub fn live_brokers_prefix(&self) -> String {
        self.at(format_args!("live/r/"))
    }

    /// Parses the broker's `host:port` from a [`Self::live_broker`] key.
    #[must_use]
    pub fn live_broker_of_key(&self, key: &str) -> Option<String> {
        let [broker] = self.segments("live/r", key)?;
        percent_decode(broker)
    }

    /// The leased key that names the broker that runs repair.
    #[must_use]
    pub fn repair_leader(&self) -> String {
        self.at(format_args!("leader/repair"))
    }

    /// The key of the cluster level.
    #[must_use]
    pub fn cluster_level(&self) -> String {
        self.at(format_args!("level/cluster"))
    }

    /// The key of the highest cluster level that a bookie supports.
    #[must_use]
    pub fn bookie_level(&self, id: &BookieId) -> String {
        self.at(format_args!("level/b/{id}"))
    }

    /// The key of the highest cluster level that a broker supports. `broker` is its `host:port`.
    #[must_use]
    pub fn broker_level(&self, broker: &str) -> String {
        self.at(format_args!("level/r/{}", percent_encode(broker)))
    }

    /// The key that every node rewrites when it starts, so that a concurrent raise of the cluster level
    /// fails.
    #[must_use]
    pub fn level_joined(&self) -> String {
        self.at(format_args!("level/joined"))
    }

    /// The key prefix of the cluster level and of the levels that the nodes support.
    #[must_use]
    pub fn levels_prefix(&self) -> String {
        self.at(format_args!("level/"))
    }
}
