//! Continues or ends the ledger that a former owner left open, in place of its recovery. That takes one metadata read and
//! one batched fence, and no metadata write. See "Resuming" in `docs/internals/ledger-protocol.md`.

mod ended;
pub(crate) mod fences;
pub mod state;

use super::slow_bookies::FenceWait;
use crate::ledgers::client::Inner;
use crate::ledgers::{Resumed, WriterEvents};
use crate::ownership::Ownership;
use crate::rpc::ControlError;
use crate::writer::{self, LedgerWriter};
use ended::EndedLedger;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::MetaError;
use state::{State, Verdict};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// See [`crate::ledgers::Ledgers::resume`].
pub(crate) async fn resume(
    inner: Arc<Inner>,
    id: LedgerId,
    owner: Ownership,
    events: WriterEvents,
) -> Result<Option<Resumed>, MetaError> {
    let Some((record, revision)) = inner.record(id).await? else { return Ok(None) };
    let Some(mut state) = State::start(record, &owner) else { return Ok(None) };
    // After an accepted loss, new messages could get ids that cursors have acknowledged.
    if state.members().any(|(_, bookie)| inner.rpc.has_accepted_loss(bookie, id)) {
        return Ok(None);
    }
    Ok(match fence(&inner, &mut state).await {
        Verdict::Resume(last) => {
            let record = state.record().clone();
            let resumed =
                writer::state::State::resumed(record, revision, inner.limits.clone(), state.term(), last);
            Some(Resumed {
                writer: Box::new(LedgerWriter::new(resumed, inner, owner, events)),
                last,
                has_ended: false,
            })
        }
        Verdict::End(last) => {
            let close = inner.plan_close(state.closed(last), revision);
            Some(Resumed { writer: Box::new(EndedLedger(close)), last, has_ended: true })
        }
        Verdict::Recover => None,
    })
}

/// Fences all members, and waits for them as long as a recovery would.
async fn fence(inner: &Inner, state: &mut State) -> Verdict {
    let fence = (state.record().id, state.term());
    let mut calls = FuturesUnordered::new();
    let mut wait = FenceWait::new(&inner.silences, &inner.recovery, Instant::now());
    for (slot, to) in state.members() {
        let call = if inner.silences.is_hanging(&to.id, &inner.recovery, Instant::now()) {
            std::future::ready(Err(ControlError::Unknown("the bookie does not answer"))).left_future()
        } else {
            wait.sent(slot, &to.id);
            inner.fences.fence(to.clone(), fence).right_future()
        };
        calls.push(call.map(move |answer| (slot, answer)));
    }
    loop {
        match timeout_at(wait.until, calls.next()).await {
            Ok(Some((slot, answer))) => {
                wait.ended(slot, answer.is_ok());
                if let Some(verdict) = state.on_end(slot, answer) {
                    return verdict;
                }
            }
            Err(_) if wait.extend(Instant::now()) => {}
            Ok(None) | Err(_) => return state.decide(),
        }
    }
}
