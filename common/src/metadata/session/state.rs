//! The state of a session's lease, judged by the local clock. Does no I/O.
//!
//! A renewal counts from when it was requested, not from its response, so the store never expires the lease
//! earlier than this process expects. A generation is never reused.

use super::super::LeaseId;
use crate::clock::Mono;
use std::time::Duration;

/// The status of a process's lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseStatus {
    /// The lease is alive.
    Held,
    /// The lease was not renewed for two thirds of its TTL and may expire. Start nothing that depends on it.
    Doubtful,
    /// The lease and all its keys are gone.
    Lost,
}

/// What the process knows about its lease.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    ttl: Duration,
    lease: Option<LeaseId>,
    renewed: Mono,
    generation: u64,
}

impl State {
    /// The state before the first lease is granted.
    #[must_use]
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, lease: None, renewed: Mono::ZERO, generation: 0 }
    }

    /// Records a new lease that was requested at `asked`.
    pub fn granted(&mut self, lease: LeaseId, asked: Mono) {
        self.lease = Some(lease);
        self.renewed = asked;
        self.generation += 1;
    }

    /// Records a renewal that was requested at `asked`.
    pub fn renewed(&mut self, lease: LeaseId, asked: Mono) {
        if self.lease == Some(lease) {
            self.renewed = self.renewed.max(asked);
        }
    }

    /// Records that the store reported the lease as gone.
    pub fn gone(&mut self, lease: LeaseId) {
        if self.lease == Some(lease) {
            self.lease = None;
        }
    }

    /// The id of the current lease, even if its renewal is overdue. `None` if there is no lease.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseId> {
        self.lease
    }

    /// Number of leases granted so far. When it changes, everything tied to the previous lease is invalid.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The status of the lease at `now`.
    #[must_use]
    pub fn lease_status(&self, now: Mono) -> LeaseStatus {
        match self.lease {
            None => LeaseStatus::Lost,
            Some(_) if now.saturating_sub(self.renewed) * 3 >= self.ttl * 2 => LeaseStatus::Doubtful,
            Some(_) => LeaseStatus::Held,
        }
    }

    /// When to renew the lease next: after a quarter of its TTL, which leaves time for retries before its
    /// status becomes `Doubtful`.
    #[must_use]
    pub fn renew_at(&self) -> Mono {
        self.renewed + self.ttl / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(12);
    const LEASE: LeaseId = LeaseId(7);

    fn at(seconds: u64) -> Mono {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_lease_is_doubtful_two_thirds_of_its_ttl_after_the_request() {
        let mut state = State::new(TTL);
        assert_eq!(state.lease_status(at(0)), LeaseStatus::Lost);
        state.granted(LEASE, at(10));
        assert_eq!(state.lease_status(at(17)), LeaseStatus::Held);
        assert_eq!(state.lease_status(at(18)), LeaseStatus::Doubtful);
        state.renewed(LEASE, at(14));
        assert_eq!(
            (state.lease_status(at(21)), state.lease_status(at(22))),
            (LeaseStatus::Held, LeaseStatus::Doubtful)
        );
        state.renewed(LEASE, at(12));
        assert_eq!(
            state.lease_status(at(21)),
            LeaseStatus::Held,
            "a late response does not shorten the lease"
        );
    }

    #[test]
    fn events_for_an_old_lease_do_not_affect_the_new_one() {
        let mut state = State::new(TTL);
        state.granted(LEASE, at(0));
        state.gone(LEASE);
        assert_eq!(state.lease_status(at(1)), LeaseStatus::Lost);
        state.granted(LeaseId(8), at(2));
        state.gone(LEASE);
        state.renewed(LEASE, at(100));
        assert_eq!(
            (state.lease_status(at(3)), state.lease_status(at(50))),
            (LeaseStatus::Held, LeaseStatus::Doubtful)
        );
        assert_eq!(state.generation(), 2);
    }
}
