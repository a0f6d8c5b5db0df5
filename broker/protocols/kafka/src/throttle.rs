//! Enforces client quotas as Kafka does: a response tells the client how long to pause, and the connection reads no
//! request during that time.

use crate::client_rates::{Direction, SharedRate};
use crate::context::Context;
use geminga_broker_auth::user_of_role;
use geminga_common::clock::Mono;
use std::time::Duration;

/// How long a connection uses a quota before it looks it up again.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// Kafka's name for a client that has not authenticated.
const ANONYMOUS: &str = "ANONYMOUS";

/// The quota of one connection in one direction.
pub(crate) struct Throttle {
    direction: Direction,
    /// The rate, with its bytes per second.
    rate: Option<(SharedRate, u64)>,
    refresh_at: Mono,
}

impl Throttle {
    pub(crate) fn new(direction: Direction) -> Self {
        Self { direction, rate: None, refresh_at: Mono::ZERO }
    }

    /// Counts bytes, and returns how long the client must pause.
    pub(crate) fn charge(&mut self, cx: &Context, bytes: usize) -> Duration {
        let now = cx.shared.core.clock().mono();
        if now >= self.refresh_at {
            self.rate = self.resolve(cx, now);
            self.refresh_at = now + REFRESH_INTERVAL;
        }
        self.rate.as_ref().map_or(Duration::ZERO, |(rate, _)| rate.lock().charge(bytes, now))
    }

    /// The bytes of one second, as of the last [`Self::charge`].
    pub(crate) fn burst(&self) -> i32 {
        self.rate.as_ref().and_then(|(_, bytes)| i32::try_from(*bytes).ok()).unwrap_or(i32::MAX)
    }

    fn resolve(&self, cx: &Context, now: Mono) -> Option<(SharedRate, u64)> {
        let policies =
            cx.shared.core.catalog().policies(&cx.namespace).filter(|it| !it.client_quotas.is_empty())?;
        let role = cx.session.principal().role();
        let user = match user_of_role(&role) {
            Some((tenant, name)) if tenant == cx.namespace.tenant().as_str() => name,
            _ if role.is_empty() => ANONYMOUS,
            _ => &role,
        };
        let (entity, bytes) = policies.client_quotas.resolve(user, &cx.client_id, self.direction as usize)?;
        let rate = cx.ports.client_rates.get((cx.namespace.clone(), entity, self.direction), now);
        rate.lock().configure(bytes.get(), now);
        Some((rate, bytes.get()))
    }
}

/// A pause as the field `throttle_time_ms`.
pub(crate) fn millis(pause: Duration) -> i32 {
    i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
}
