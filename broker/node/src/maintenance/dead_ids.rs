//! Raises the dead-id watermark: the ledger id up to which bookies reject all new entries, and so can forget
//! deleted ledgers. Without it, they would keep a tombstone for each deleted ledger forever. Every broker
//! checks about once an hour.

use geminga_bookie_client::ledgers::next_unleased;
use geminga_bookie_client::watermark::{self, LeaseHistory};
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::clock::Mono;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Revision};
use geminga_common::rng::Rng;
use std::sync::Arc;
use std::time::Duration;

/// The minimum time between checks of whether to raise the ledger id up to which bookies reject new entries.
/// A random delay of up to the same length spreads the brokers out.
const INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Raiser {
    leased: LeaseHistory,
    /// The metadata revision of the watermark (the ledger id up to which bookies reject new entries), as of
    /// the last check.
    raised: Option<Revision>,
}

impl Raiser {
    /// Raises the ledger id up to which bookies reject new entries, unless another broker has done so since
    /// the last check.
    async fn check(&mut self, meta: &dyn MetadataStore, keys: &Keys, now: Mono) -> Result<(), MetaError> {
        let dead = self.leased.saw(now, next_unleased(meta, &keys.ids()).await?);
        let raised = async || Ok(meta.get(&keys.wm_create()).await?.map(|stored| stored.mod_revision));
        let before = raised().await?;
        if std::mem::replace(&mut self.raised, before) != before {
            return Ok(());
        }
        let Some(dead) = dead else { return Ok(()) };
        let watermark = watermark::run(meta, keys, dead).await?;
        self.raised = raised().await?;
        tracing::debug!(?watermark, "raised the ledger id up to which bookies may forget deleted ledgers");
        Ok(())
    }
}

pub(super) async fn raise_periodically(storage: Arc<Storage>) {
    let mut raiser = Raiser::default();
    let mut rng = Rng::from_system();
    loop {
        if let Err(error) = raiser.check(&*storage.metadata, &storage.keys, storage.clock.mono()).await {
            tracing::debug!(%error, "cannot raise the ledger id up to which bookies may forget deleted ledgers; retrying later");
        }
        tokio::time::sleep(INTERVAL + Duration::from_secs(rng.below(INTERVAL.as_secs()))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::ledgers::raise_ids;
    use geminga_common::clock::SystemClock;
    use geminga_common::ids::LedgerId;
    use geminga_common::metadata::memory::MemoryStore;

    #[tokio::test]
    async fn one_of_several_brokers_raises_it_past_ids_that_were_leased_long_ago() {
        let meta = MemoryStore::new(SystemClock::shared());
        let keys = Keys::new("c");
        let mut one = Raiser::default();
        let mut other = Raiser::default();
        let hours = |hours: u64| Mono::ZERO + Duration::from_secs(hours * 3600);
        raise_ids(&meta, &keys.ids(), LedgerId(500)).await.unwrap();
        for raiser in [&mut one, &mut other] {
            raiser.check(&meta, &keys, hours(0)).await.unwrap();
        }
        raise_ids(&meta, &keys.ids(), LedgerId(900)).await.unwrap();
        let watermark_now = async || watermark::current(&meta, &keys).await.unwrap();
        one.check(&meta, &keys, hours(1)).await.unwrap();
        assert_eq!(watermark_now().await, None);
        one.check(&meta, &keys, hours(3)).await.unwrap();
        assert_eq!(watermark_now().await, Some(LedgerId(500)));
        let raised = meta.get(&keys.wm_create()).await.unwrap().unwrap().mod_revision;
        other.check(&meta, &keys, hours(9)).await.unwrap();
        assert_eq!(meta.get(&keys.wm_create()).await.unwrap().unwrap().mod_revision, raised, "just raised");
        one.check(&meta, &keys, hours(10)).await.unwrap();
        assert_eq!(watermark_now().await, Some(LedgerId(900)));
    }
}
