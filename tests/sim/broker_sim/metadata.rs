//! The cluster's metadata store, and a broker's connection to it.

use crate::network::{Request, Step, transit};
use crate::process::{Node, Process};
use crate::shared::remote_store::{self, Call, Route};
use crate::sim::{Seen, SimClock, count, note, now, plan, spawn};
use geminga_broker_cluster::ownership::Owner;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetaError, MetaFuture, WatchEvent, WatchStream, list_all};
use geminga_common::names::{Bundle, TopicName, topic_hash};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// The timeout of the etcd client.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) static STORE: LazyLock<Arc<MemoryStore>> =
    LazyLock::new(|| Arc::new(MemoryStore::new(Arc::new(SimClock))));
pub(crate) static KEYS: LazyLock<Keys> = LazyLock::new(|| Keys::new(&plan().config.cluster));

/// The owner keys that the store has now.
pub(crate) fn owners() -> Vec<(Bundle, Owner)> {
    let stored = remote_store::now(list_all(&**STORE, &KEYS.all_owners_prefix())).unwrap();
    stored
        .iter()
        .map(|it| (KEYS.bundle_of_owner_key(&it.key).unwrap(), Owner::decode(&it.value).unwrap()))
        .collect()
}

pub(crate) fn owner_of(topic: &TopicName) -> Option<(Bundle, Owner)> {
    owners()
        .into_iter()
        .find(|(it, _)| it.namespace == *topic.namespace() && it.range.contains(topic_hash(topic)))
}

fn is_page(key: &str) -> bool {
    key.contains("/ts/")
}

/// Adds every change of the store to the trace.
pub(crate) async fn observe(mut changes: WatchStream) {
    let eviction = KEYS.eviction();
    while let Some(change) = changes.recv().await {
        match change {
            WatchEvent::Put(record) => {
                let owner =
                    KEYS.bundle_of_owner_key(&record.key).and_then(|_| Owner::decode(&record.value).ok());
                note!("put {} {}", record.key, owner.as_ref().map_or("", |it| &it.member.id));
                if owner.is_some() {
                    count(Seen::Acquired);
                } else if is_page(&record.key) {
                    count(Seen::PageWritten);
                } else if record.key == eviction {
                    count(Seen::Evicted);
                }
            }
            WatchEvent::Deleted(key, _) => note!("delete {key}"),
            WatchEvent::Resync => {}
        }
    }
}

impl Route for Arc<Process> {
    fn carry<T: Send + 'static>(&self, is_txn: bool, call: Call<T>) -> MetaFuture<'_, T> {
        Box::pin(async move {
            let step = is_txn.then_some(Step::Control);
            let request = Request { from: self, to: Node::Metadata, timeout: CALL_TIMEOUT, step, lane: None };
            let error = if is_txn { MetaError::Unknown } else { MetaError::Unavailable };
            let response = request.send(Box::pin(async { call() })).await;
            response.unwrap_or_else(|| Err(error("no answer".to_owned())))
        })
    }

    /// After a long partition, the watch has missed events.
    fn carry_events(&self, mut events: WatchStream) -> WatchStream {
        let (forward, forwarded) = tokio::sync::mpsc::channel(16);
        let node = self.node;
        let mut batch = Vec::new();
        spawn(async move {
            while !forward.is_closed() && events.recv_many(&mut batch, 1024).await > 0 {
                let sent = now();
                transit((Node::Metadata, node)).await;
                if now() > sent + 2 * CALL_TIMEOUT {
                    while events.try_recv().is_ok() {}
                    batch = vec![WatchEvent::Resync];
                }
                for event in batch.drain(..) {
                    let _watcher_may_have_left = forward.send(event).await;
                }
            }
        });
        forwarded
    }

    fn reads(&self, key: &str) {
        if is_page(key) {
            count(Seen::PageRead);
        }
    }
}
