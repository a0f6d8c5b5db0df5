//! Lets a session open streams and channels to the owners of topics and shards.

use super::Session;
use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_rpc::{Caller, Key, Router, Rpc};
use geminga_broker_rules::TopicError;
use std::sync::Arc;

impl Router for Session {
    type Error = TopicError;

    fn rpc(&self) -> &Arc<Rpc> {
        self.core.rpc()
    }

    fn caller(&self) -> Option<Caller> {
        self.scope.is_none().then(|| self.to_caller())
    }

    fn remote_owner<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Option<String>, TopicError>> {
        Box::pin(async move {
            let unless_own = |id: &String| (*id != self.core.cluster.member().id).then(|| id.clone());
            let topic = match key {
                Key::Broker(id) => return Ok(unless_own(id)),
                Key::Home(id, topic) => {
                    let peers = self.core.peers();
                    match peers
                        .all()
                        .iter()
                        .find(|it| it.process == *id || peers.registration(it) == Some(*id))
                    {
                        Some(home) => return Ok(unless_own(&home.member.id)),
                        None => topic,
                    }
                }
                Key::Topic(topic) => topic,
            };
            Ok(match self.core.topics.bundles.owner(topic).await? {
                BundleOwner::Local(_) => None,
                BundleOwner::Remote(member) => Some(member.id),
            })
        })
    }
}
