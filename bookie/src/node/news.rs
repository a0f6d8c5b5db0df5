//! Publishes status changes in the bookie's record `b/{id}`: corruption, which triggers repair, and disk
//! usage, which steers placement.

use super::NodeError;
use super::registration::{BACKOFF, amend};
use crate::{Bookie, Room};
use geminga_bookie_client::registry::record::BookieRecord;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct News {
    damage: u64,
    room: Room,
}

/// Keeps the record up to date until the group stops.
pub(super) fn keep_told(meta: Arc<dyn MetadataStore>, keys: Keys, bookie: &Bookie, tasks: &TaskGroup) {
    let (mut damage, mut room) = (bookie.damage(), bookie.room());
    let (bookie, stop) = (bookie.clone(), tasks.token());
    tasks.spawn("bookie-news", OnFailure::Log, async move {
        let telling = async {
            // Report before waiting for a change: the status may have changed since registration.
            loop {
                let news = News { damage: *damage.borrow_and_update(), room: *room.borrow_and_update() };
                patiently(&*meta, &keys, &bookie, news).await;
                let over = tokio::select! {
                    changed = damage.changed() => changed.is_err(),
                    changed = room.changed() => changed.is_err(),
                };
                if over {
                    return;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = telling => {}
        }
    });
}

async fn patiently(meta: &dyn MetadataStore, keys: &Keys, bookie: &Bookie, news: News) {
    let (mut rng, mut failures) = (Rng::from_system(), 0);
    loop {
        match tell(meta, keys, bookie, news).await {
            Ok(Some(())) => return,
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, ?news, "cannot publish the bookie's status; will retry");
                failures += 1;
            }
        }
        tokio::time::sleep(BACKOFF.delay(failures, &mut rng)).await;
    }
}

/// Returns `None` if the record was changed concurrently.
async fn tell(
    meta: &dyn MetadataStore,
    keys: &Keys,
    bookie: &Bookie,
    news: News,
) -> Result<Option<()>, NodeError> {
    let change = |record: BookieRecord| {
        let known = News { damage: record.damage, room: record.room };
        (known != news).then_some(BookieRecord { damage: news.damage, room: news.room, ..record })
    };
    amend(meta, keys, (bookie.id(), bookie.incarnation()), change).await
}
