//! Identifies the broker that keeps state in memory, for [`geminga_broker_rpc::Key::Home`].
//!
//! Another broker starts that state again when its home leaves the cluster, so the old copy must not return.
//! A home is therefore one registration of a broker. Without a cluster it is a process.

use crate::core::Core;

/// This broker as a home.
#[derive(Clone, Copy)]
pub struct Home<'a>(pub &'a Core);

impl Home<'_> {
    fn registration(self) -> Option<u64> {
        let peers = self.0.peers();
        peers.registration(&*peers.get(&self.0.cluster.member().id)?)
    }

    /// The home of new state.
    #[must_use]
    pub fn id(self) -> u64 {
        self.registration().unwrap_or(self.0.process())
    }

    /// Whether this broker is the home `id`.
    #[must_use]
    pub fn is(self, id: u64) -> bool {
        id == self.0.process() || self.registration() == Some(id)
    }

    /// Whether any running broker is the home `id`.
    #[must_use]
    pub fn is_listed(self, id: u64) -> bool {
        let peers = self.0.peers();
        self.is(id)
            || peers.all().iter().any(|peer| peer.process == id || peers.registration(peer) == Some(id))
    }

    /// Like [`Self::is`], but also asks the metadata store, because a broker that was frozen has an old view.
    pub async fn is_still(self, id: u64) -> bool {
        let is_outdated = self.0.peers().is_outdated(&self.0.cluster.member().id);
        id == self.0.process() || (!is_outdated.await.unwrap_or(false) && self.is(id))
    }

    /// Completes when this broker stops being the home `id`.
    pub async fn ended(self, id: u64) {
        let mut members = self.0.peers().changes();
        let mut isolation = self.0.isolation();
        while id == self.0.process() || (self.is(id) && !*isolation.borrow()) {
            tokio::select! {
                Ok(()) = members.changed() => {}
                Ok(()) = isolation.changed() => {}
                else => return,
            }
        }
    }
}
