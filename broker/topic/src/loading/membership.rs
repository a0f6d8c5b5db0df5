//! Tells the RPC layer which brokers run.

use futures::future::BoxFuture;
use geminga_broker_cluster::{Directory, Peer};
use geminga_broker_rpc::Membership;

pub(crate) struct Members(pub(crate) Directory);

impl Members {
    fn until_none<'a>(&'a self, matches: impl Fn(&Peer) -> bool + Send + Sync + 'a) -> BoxFuture<'a, ()> {
        let has_left = move || !self.0.all().iter().any(|peer| matches(peer));
        let mut changes = self.0.changes();
        Box::pin(async move { while !has_left() && changes.changed().await.is_ok() {} })
    }
}

impl Membership for Members {
    fn find(&self, broker: &str) -> Option<(String, u64)> {
        self.0.get(broker).map(|peer| (peer.link.clone(), peer.process))
    }

    fn departed(&self, process: u64) -> BoxFuture<'_, ()> {
        self.until_none(move |peer| peer.process == process)
    }

    fn vacated<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ()> {
        self.until_none(move |peer| peer.link == address)
    }
}
