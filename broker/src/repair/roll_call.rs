//! Whether the stores that repair counts on are there at this moment.
//!
//! A round goes by the registry, where a bookie that has died stands until its lease ends, and one that only etcd can reach for ever.
//! Repair can wait for that; whoever is about to take another disk away cannot.

use super::{Figures, Status};
use futures::future::join_all;
use geminga_bookie_client::rpc::{BookieRef, BookieRpc, ControlError};
use geminga_common::ids::LedgerId;
use std::time::Duration;

/// A store that takes longer counts as away.
const PATIENCE: Duration = Duration::from_secs(2);
/// Any would do: the answer comes from that very incarnation, and only once its journal has what was admitted before.
const ASKED_FOR: LedgerId = LedgerId(0);

/// The figures now, in which every store that does not answer now is away.
pub(crate) async fn roll_call(status: &Status, rpc: &dyn BookieRpc) -> Figures {
    let asked = status.figures().sound;
    let answers = join_all(asked.iter().map(|store| answers(rpc, store))).await;
    // Taken anew: a round that began meanwhile may know of a loss, or count on stores that were not asked.
    let mut figures = status.figures();
    figures.looking |= figures.sound != asked;
    let silent = asked.into_iter().zip(answers).filter(|(_, answered)| !answered);
    figures.away.extend(silent.map(|(store, _)| store.id));
    figures.away.sort_unstable();
    figures.away.dedup();
    figures
}

async fn answers(rpc: &dyn BookieRpc, store: &BookieRef) -> bool {
    let answer = tokio::time::timeout(PATIENCE, rpc.stat(store, ASKED_FOR)).await;
    matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))
}
