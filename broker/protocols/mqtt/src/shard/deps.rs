//! The dependencies that all shards and connections of a broker share.

use crate::attempt::Attempt;
use crate::log::{LogError, MessageLogs};
use crate::metrics::Metrics;
use crate::packet::encode;
use crate::reason::Reason;
use crate::wire::Output;
use geminga_broker_catalog::Changes;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::table::ShardId;
use geminga_common::clock::Mono;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::NamespaceName;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::sync::Arc;

/// The most refused connections that are logged in ten seconds. The next line counts the others.
const REFUSALS_LOGGED_MAX: u32 = 200;

pub(crate) struct Deps {
    pub(crate) core: Arc<Core>,
    pub(crate) logs: Arc<MessageLogs>,
    pub(crate) metrics: Metrics,
    /// The namespaces whose shards may have to be loaded.
    pub(super) unloaded: Arc<Changes<NamespaceName>>,
    /// The local shards whose shared subscriptions may have lost members.
    pub(super) unchecked: Changes<ShardId>,
    rng: Mutex<Rng>,
    started: Mono,
    warnings: LogLimiter,
    denials: LogLimiter,
    refusals: LogLimiter,
    /// A separate limit, so that unauthenticated clients cannot use up the log lines of authenticated ones.
    refusals_before_login: LogLimiter,
}

impl Deps {
    pub(super) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: core.clone(),
            logs: MessageLogs::start(core),
            metrics: Metrics::default(),
            unloaded: MessageLogs::changes(core),
            unchecked: Changes::default(),
            rng: Mutex::new(Rng::from_system()),
            started: core.clock().mono(),
            warnings: LogLimiter::default(),
            denials: LogLimiter::with_burst(10),
            refusals: LogLimiter::with_burst(REFUSALS_LOGGED_MAX),
            refusals_before_login: LogLimiter::with_burst(REFUSALS_LOGGED_MAX),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.core.clock().wall_ms()
    }

    pub(crate) fn uptime_secs(&self) -> u64 {
        self.core.clock().mono().saturating_sub(self.started).as_secs()
    }

    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    /// Logs an error at a limited rate, because clients see only its reason code.
    pub(crate) fn warn(&self, namespace: &NamespaceName, error: &dyn std::fmt::Display) {
        if let Some(suppressed) = self.warnings.admit(self.core.clock().mono()) {
            tracing::warn!(%namespace, error = ?error.to_string(), suppressed, "an MQTT operation failed");
        }
    }

    /// Counts and logs a denied publish that is dropped.
    pub(crate) fn report_denied(&self, namespace: &NamespaceName, client_id: &str, topic: &str) {
        self.metrics.refused.inc();
        self.metrics.denied.inc();
        if let Some(suppressed) = self.denials.admit(self.core.clock().mono()) {
            tracing::warn!(%namespace, ?client_id, ?topic, suppressed, "dropped an MQTT message that its client may not publish");
        }
    }

    /// Queues the CONNACK that refuses a client, and logs it. A client that has left by itself gets neither.
    pub(crate) fn refuse(&self, attempt: &Attempt, output: &Output, reason: Reason) {
        if reason == Reason::Closed {
            return;
        }
        output.push(|out| encode::refuse(out, attempt.version, reason));
        let Attempt { address, client_id, will_topic, namespace, .. } = attempt;
        let limiter = if namespace.is_some() { &self.refusals } else { &self.refusals_before_login };
        if let Some(suppressed) = limiter.admit(self.core.clock().mono()) {
            tracing::warn!(
                %address,
                namespace = namespace.as_ref().map(tracing::field::display),
                client_id,
                will_topic,
                ?reason,
                suppressed,
                "an MQTT connection was refused"
            );
        }
    }

    /// Logs an error of the log, and returns its reason code.
    pub(crate) fn report(&self, namespace: &NamespaceName, error: LogError) -> Reason {
        if !matches!(error, LogError::Unavailable | LogError::Deleted) {
            self.warn(namespace, &error);
        }
        error.into()
    }
}
