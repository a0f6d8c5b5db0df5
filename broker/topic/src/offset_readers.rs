//! The consumers that read by message index and commit to a subscription. They bypass its dispatcher, but count as its
//! consumers in stats, for its expiry and for deletions.

use super::Client;
use super::snapshot::ConsumerSnapshot;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::quota::Amount;
use geminga_common::clock::Mono;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::sync::Arc;

struct OffsetReader {
    client: Arc<dyn Client>,
    connected_ms: u64,
    last_consumed_ms: u64,
    traffic: Meter<5>,
}

/// By subscription, which need not exist, and by the client's id.
#[derive(Default)]
pub(crate) struct OffsetReaders(BTreeMap<(SubscriptionName, u64), OffsetReader>);

impl OffsetReaders {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn of(&self, name: &SubscriptionName) -> impl Iterator<Item = (&(SubscriptionName, u64), &OffsetReader)> {
        self.0.range((name.clone(), 0)..=(name.clone(), u64::MAX))
    }

    pub(crate) fn count(&self, name: &SubscriptionName) -> usize {
        if self.is_empty() { 0 } else { self.of(name).count() }
    }

    /// Adds the reader if it is new, and counts what it has read.
    pub(crate) fn report(
        &mut self,
        name: SubscriptionName,
        client: Arc<dyn Client>,
        read: Amount,
        now: (Mono, u64),
    ) {
        let key = (name, client.id());
        let traffic = Meter::new(now.0);
        let reader = self.0.entry(key).or_insert(OffsetReader {
            client,
            connected_ms: now.1,
            last_consumed_ms: 0,
            traffic,
        });
        if read.messages > 0 {
            reader.traffic.add([read.messages, read.bytes, 0, 0, 0], now.0);
            reader.last_consumed_ms = now.1;
        }
    }

    pub(crate) fn remove(&mut self, name: SubscriptionName, client: u64) {
        self.0.remove(&(name, client));
    }

    pub(crate) fn snapshots(
        &self,
        name: &SubscriptionName,
        now: Mono,
    ) -> impl Iterator<Item = ConsumerSnapshot> {
        self.of(name).map(move |((_, id), it)| ConsumerSnapshot {
            key: ConsumerKey(*id),
            name: it.client.address().to_owned(),
            address: it.client.address().to_owned(),
            client_version: it.client.version().to_owned(),
            connected_ms: it.connected_ms,
            last_flow_ms: 0,
            last_acked_ms: 0,
            last_consumed_ms: it.last_consumed_ms,
            first_flow_ms: 0,
            first_consumed_ms: 0,
            drained_hashes: 0,
            chunk_rate: 0.0,
            rates: it.traffic.rates(now),
            metadata: BTreeMap::new(),
            reads_by_offset: true,
        })
    }
}
