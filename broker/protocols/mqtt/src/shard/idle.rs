//! Decides whether a shard without clients can leave memory. Its holds stay, and new messages in the log load it again.

use super::coordinator::Coordinator;
use super::parking;
use geminga_broker_gateway::state_table::Idle;
use std::sync::atomic::Ordering::SeqCst;

/// Parking has finished when the state was not used for this many of its intervals.
const PARKING_INTERVALS: u32 = 3;

/// The summary is the number of sessions.
pub(super) fn check(shard: &Coordinator) -> Option<Idle<usize>> {
    let deps = &shard.deps;
    let uses = &shard.uses;
    // A closed connection may have left appends, which would end with the shard.
    if deps.logs.has_appends(shard.namespace()) {
        return None;
    }
    let has_log = deps.logs.exists(shard.namespace());
    let hold_ms = parking::limits(shard).time_ms;
    let (idle, _) = shard.maintain(|state| {
        state.flush();
        let reads = has_log && (state.is_bound() || state.uses_log());
        let parks = reads && state.holds_messages();
        let is_checkpointed = state.uses_log()
            && shard.tail.borrow().log_id.is_some()
            && uses.checkpointed.load(SeqCst) == uses.count();
        let is_parked = uses.quiet_for(deps.core.clock().mono()) >= PARKING_INTERVALS * parking::INTERVAL;
        let parking_ms =
            (parks && hold_ms < u64::MAX).then(|| deps.now_ms() + hold_ms / parking::CHECKS_PER_HOLD);
        (state.wills.is_idle() && (!reads || is_checkpointed) && (!parks || is_parked)).then(|| Idle {
            due_ms: state.next_timer_ms().into_iter().chain(parking_ms).min(),
            summary: state.sessions.count(),
        })
    });
    idle
}
