//! A bookie as the destination of a repair. It runs the production `pull` in its own simulated process.

use crate::calls::Outcome;
use crate::rpc::{Calls, Own};
use crate::world::{Cx, World};
use geminga_bookie_client::repair::pull;
use geminga_bookie_client::rpc::Replicate;

/// A repair request (`Replicate`) that asks a bookie to copy entries from other bookies.
pub(crate) struct Pull {
    pub(crate) node: usize,
    pub(crate) call: u64,
    pub(crate) caller: usize,
    pub(crate) request: Replicate,
}

impl World {
    /// The id of the process from which a bookie calls other bookies.
    pub(crate) fn store_proc(&self, node: usize) -> usize {
        self.plan.brokers + 2 + node
    }
}

/// Copies the entries of a repair request from other bookies into this bookie's store, then responds.
pub(crate) async fn run(cx: Cx, pull: Pull) {
    let Pull { node, call, caller, request } = pull;
    let me = cx.sim.w.borrow().nodes[node].me.clone();
    let calls = Calls::default();
    let own = Own { me: me.clone(), calls: calls.clone() };
    let answer = calls.carry(&cx, pull::pull(&calls, &own, &request)).await;
    cx.note("pull", request.ledger.0, node as u64, || {
        format!("{me} fetches {:?} of {}: {answer:?}", request.ids, request.ledger)
    });
    if let Ok(done) = &answer {
        cx.check(|c| c.seen.fetched += done.entries);
    }
    cx.sim.w.borrow_mut().reply(node, caller, call, Outcome::Replicated(answer));
}
