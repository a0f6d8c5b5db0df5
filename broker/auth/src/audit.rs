//! The audit log: administrative changes, failed authentications and denied requests.

use crate::authenticator::AuthError;
use crate::permission::{Permission, Resource};
use crate::principal::Principal;
use geminga_common::clock::Mono;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The log target of audit events.
pub const AUDIT_TARGET: &str = "geminga::audit";
/// The most refusals of each kind that are logged per second, so that a client cannot fill the disk.
const REFUSALS_PER_SECOND: u32 = 100;

/// How many requests were refused since the broker started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RefusalCounts {
    /// Missing or invalid credentials.
    pub authentication: u64,
    /// A missing permission.
    pub authorization: u64,
}

/// Counts one kind of refusal and limits how many are logged.
#[derive(Default)]
struct Refusals {
    total: u64,
    window_end: Option<Mono>,
    logged_in_window: u32,
    suppressed: u64,
}

impl Refusals {
    /// Counts a refusal. If it should be logged, returns how many before it were not.
    fn count(&mut self, now: Mono) -> Option<u64> {
        self.total += 1;
        if self.window_end.is_none_or(|end| now >= end) {
            self.window_end = Some(now + Duration::from_secs(1));
            self.logged_in_window = 0;
        }
        if self.logged_in_window == REFUSALS_PER_SECOND {
            self.suppressed += 1;
            return None;
        }
        self.logged_in_window += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// The two kinds have separate limits, so that unauthenticated clients cannot crowd out denials.
#[derive(Default)]
pub(crate) struct Audit {
    authentication: Mutex<Refusals>,
    authorization: Mutex<Refusals>,
}

impl Audit {
    pub(crate) fn authentication_failed(&self, now: Mono, client: &str, error: AuthError) {
        let Some(suppressed) = self.authentication.lock().count(now) else { return };
        tracing::info!(target: AUDIT_TARGET, %client, %error, suppressed, "authentication failed");
    }

    pub(crate) fn denied(
        &self,
        now: Mono,
        client: &str,
        principal: &Principal,
        permission: Permission,
        resource: &Resource,
    ) {
        let Some(suppressed) = self.authorization.lock().count(now) else { return };
        let (role, proxy) = roles(principal);
        let resource = resource.to_string();
        let permission = permission.to_string();
        tracing::info!(target: AUDIT_TARGET, %client, role, proxy, permission, resource, suppressed, "denied");
    }

    pub(crate) fn counts(&self) -> RefusalCounts {
        RefusalCounts {
            authentication: self.authentication.lock().total,
            authorization: self.authorization.lock().total,
        }
    }
}

/// The client's role and the proxy's.
fn roles(principal: &Principal) -> (Option<&str>, Option<&str>) {
    match principal {
        Principal::Unauthenticated => (None, None),
        Principal::Role(role) => (Some(role), None),
        Principal::Proxied { proxy, original } => (Some(original), Some(proxy)),
    }
}

/// An authorized administrative change. It is logged when dropped, so that it is recorded even if the client
/// disconnects before the response.
pub struct AuditedChange {
    /// The client's address.
    pub client: Arc<str>,
    /// Who makes the change.
    pub principal: Principal,
    /// The request, as the log shows it.
    pub request: String,
    /// The response's status code. If it is not set, the change may or may not have been made.
    pub status: Option<u16>,
    /// Set if the request has changed one setting.
    pub values: Option<ChangedValues>,
}

/// A setting before and after a change, as JSON.
pub struct ChangedValues {
    /// The value before the change.
    pub old: String,
    /// The value after it.
    pub new: String,
}

impl Drop for AuditedChange {
    fn drop(&mut self) {
        let (role, proxy) = roles(&self.principal);
        let client = &self.client;
        let request = self.request.as_str();
        let status = self.status;
        let (old, new) =
            self.values.as_ref().map(|values| (values.old.as_str(), values.new.as_str())).unzip();
        tracing::info!(target: AUDIT_TARGET, %client, role, proxy, request, status, old, new, "admin change");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_above_the_limit_are_counted_and_reported_with_the_next_line() {
        let mut refusals = Refusals::default();
        assert_eq!((0..150).filter_map(|_| refusals.count(Mono::ZERO)).count(), 100);
        assert_eq!(refusals.count(Mono::ZERO + Duration::from_secs(1)), Some(50));
        assert_eq!(refusals.total, 151);
    }
}
