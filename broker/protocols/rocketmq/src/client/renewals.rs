//! Renews the leases of a push consumer, which has no invisible time of its own, until it answers or leaves.

use super::topics::Group;
use futures::future::join_all;
use geminga_broker_gateway::{Consumer, GatewayError, Receipt};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// If the consumer's broker crashes, its messages return after at most this time.
pub(crate) const RENEWED_LEASE: Duration = Duration::from_secs(30);
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Three hours, as in RocketMQ.
const RENEWALS_MAX: u64 = 3 * 3600 / RENEW_INTERVAL.as_secs();
/// Leaves time for acknowledgements that arrive on a new connection.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
const HELD_MAX: usize = 16 << 10;

struct Held {
    subscription: Arc<Consumer>,
    /// A checksum of the attempt id of the request that received the message.
    attempt: u32,
    renewals: u64,
}

pub(crate) struct Renewals {
    /// By the group's scope and the receipt.
    held: Mutex<HashMap<(u32, Receipt), Held>>,
    tasks: TaskGroup,
}

impl Renewals {
    pub(super) fn new(tasks: TaskGroup) -> Self {
        Self { held: Mutex::default(), tasks }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.lock().is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.held.lock().len() >= HELD_MAX
    }

    pub(crate) fn add(&self, group: &Group, receipts: Vec<Receipt>, attempt: u32) {
        let held = || Held { subscription: group.subscription.clone(), attempt, renewals: 0 };
        self.held.lock().extend(receipts.into_iter().map(|receipt| ((group.scope, receipt), held())));
    }

    pub(crate) fn remove(&self, group: &Group, receipt: Receipt) {
        self.held.lock().remove(&(group.scope, receipt));
    }

    pub(super) async fn renew(&self) {
        let mut extensions = Vec::new();
        self.held.lock().retain(|&key, held| {
            let subscription = held.subscription.clone();
            extensions.push(async move {
                // One unreachable partition must not delay the next renewal of the others.
                let extended =
                    tokio::time::timeout(RENEW_INTERVAL, subscription.extend(key.1, RENEWED_LEASE));
                if !matches!(extended.await, Err(_) | Ok(Ok(()) | Err(GatewayError::Unavailable(_)))) {
                    self.held.lock().remove(&key);
                }
            });
            held.renewals += 1;
            held.renewals < RENEWALS_MAX
        });
        join_all(extensions).await;
    }

    /// Returns the messages of the selected attempts to their groups. If that fails, their leases expire.
    pub(crate) fn release(&self, is_selected: impl Fn(u32) -> bool) {
        let released: Vec<_> = self.held.lock().extract_if(|_, held| is_selected(held.attempt)).collect();
        if !released.is_empty() {
            self.spawn_release(released);
        }
    }

    fn spawn_release(&self, released: Vec<((u32, Receipt), Held)>) {
        let releases = released.into_iter().map(|((_, receipt), held)| async move {
            held.subscription.release(receipt, RELEASE_DELAY).await
        });
        let all = join_all(releases);
        let stop = self.tasks.token();
        self.tasks.spawn("RocketMQ release", OnFailure::Log, async move {
            stop.run_until_cancelled(all).await;
        });
    }
}

impl Drop for Renewals {
    fn drop(&mut self) {
        self.release(|_| true);
    }
}
