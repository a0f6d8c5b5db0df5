//! Chooses the etcd member that receives the calls.
//!
//! All calls go to one member for as long as it is healthy. A member is healthy when it serves a linearizable
//! read, which needs a leader and a quorum. The monitor probes that member periodically, and at once when a
//! call is slow or fails. If the probe is slow or fails too, new calls wait, all members are probed, and the
//! first to respond receives the calls.
//!
//! A follower forwards writes to the leader and does not notice when they are lost there. A slow call is
//! therefore abandoned when the Raft term changes, as well as when the member changes.
//!
//! With a single endpoint there is no choice: no monitor runs and calls never wait here.

use super::failure::Failure;
use super::member::{Member, read_header};
use super::{Config, ConnectError};
use crate::retry::Reminders;
use futures::FutureExt as _;
use futures::future::select_all;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Time between health probes of the etcd member in use while calls succeed. It bounds how long a watch stays
/// on a frozen member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two health probes of one etcd member.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// Minimum time between probes after etcd has rejected the login or the request, because each login attempt
/// costs etcd a password hash.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
/// A call or probe counts as slow after the call timeout divided by this number: 250 ms by default.
const SLOW_DIVISOR: u32 = 8;

/// The etcd member that receives the calls, and the Raft term in which it was last probed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Route {
    /// The etcd member's index in the configured list of endpoints.
    member: usize,
    /// The Raft term that the member reported in its last health probe.
    term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct State {
    route: Route,
    /// When a slow or failed call or health probe first suggested that the etcd member in use is unhealthy.
    /// Cleared once any member passes a probe.
    suspect_since: Option<Instant>,
}

/// The configured etcd members, and which of them receives the calls.
pub(super) struct Members {
    members: Vec<Member>,
    /// For each etcd member, why its last health probe failed; `None` once a probe succeeds.
    failures: Mutex<Vec<Option<Failure>>>,
    state: watch::Sender<State>,
    probe_now: Notify,
    /// Signals that all watches may have missed events.
    pub(super) resync: watch::Sender<()>,
    /// The cluster's key prefix, which health probes read as a key.
    pub(super) prefix: String,
    pub(super) call_timeout: Duration,
}

impl Members {
    /// Waits until any member is healthy, at most for the start timeout.
    pub(super) async fn connect(config: &Config) -> Result<Self, ConnectError> {
        config.check()?;
        let mut members = Vec::new();
        for url in &config.endpoints {
            members.push(Member::new(url, config).await?);
        }
        let this = Self {
            failures: Mutex::new(members.iter().map(|_| None).collect()),
            members,
            state: watch::Sender::default(),
            probe_now: Notify::new(),
            resync: watch::Sender::new(()),
            prefix: config.prefix.clone(),
            call_timeout: config.call_timeout,
        };
        let Ok(route) = timeout(config.start_timeout, this.first_route()).await else {
            return Err(this.start_error(config));
        };
        this.state.send_replace(State { route, suspect_since: None });
        Ok(this)
    }

    async fn first_route(&self) -> Route {
        let begun = Instant::now();
        let mut reminders = Reminders::default();
        let mut found = select_all((0..self.members.len()).map(|member| self.until_healthy(member).boxed()));
        loop {
            let waited = begun.elapsed();
            if let Ok((route, ..)) = timeout(REFUSAL_PAUSE, &mut found).await {
                if reminders.has_logged() {
                    tracing::info!(endpoint = %self.members[route.member].url, ?waited, "etcd is reachable");
                }
                return route;
            }
            let failed = self.failures.lock().iter().any(Option::is_some);
            if failed && reminders.due(waited) {
                tracing::warn!(error = %self.describe_failures(), ?waited, "waiting for etcd");
            }
        }
    }

    fn start_error(&self, config: &Config) -> ConnectError {
        let endpoints = config.endpoints.join(", ");
        let refusal = self.failures.lock().iter().flatten().find(|f| f.is_refusal()).map(Failure::to_string);
        if let Some(error) = refusal {
            return ConnectError::Refused { endpoints, error, prefix: self.prefix.clone() };
        }
        let waited = config.start_timeout.as_secs_f32();
        let last = self.describe_failures();
        let error = format!("waited {waited} s; is it running, and is this its client URL? Details: {last}");
        ConnectError::NoAnswer { endpoints, error }
    }

    fn describe_failures(&self) -> String {
        let failures = self.failures.lock();
        let describe = |(member, failure): (&Member, &Option<Failure>)| match failure {
            Some(failure) => format!("{}: {failure}", member.url),
            None => format!("{}: no response yet", member.url),
        };
        self.members.iter().zip(failures.iter()).map(describe).collect::<Vec<_>>().join("; ")
    }

    /// The etcd member that currently receives the calls, whether or not it is healthy.
    pub(super) fn route(&self) -> Route {
        self.state.borrow().route
    }

    pub(super) fn member(&self, route: Route) -> &Member {
        &self.members[route.member]
    }

    /// Returns the etcd member for a new call. If the current member may be unhealthy, waits up to one call
    /// timeout for a healthy one. Once an outage has lasted two call timeouts, which is longer than a leader
    /// election, it fails without waiting.
    pub(super) async fn healthy_route(&self) -> Result<Route, Failure> {
        let state = *self.state.borrow();
        let Some(since) = state.suspect_since else { return Ok(state.route) };
        let deadline = (Instant::now() + self.call_timeout).min(since + 2 * self.call_timeout);
        match timeout_at(deadline, self.until(|state| state.suspect_since.is_none())).await {
            Ok(()) => Ok(self.route()),
            Err(_) => {
                Err(Failure::NotSent(format!("no etcd member is healthy ({})", self.describe_failures())))
            }
        }
    }

    /// Reports that a call got no usable response from the etcd member of `route`. New calls then wait until
    /// some member passes a health probe.
    pub(super) fn suspect(&self, route: Route) {
        if self.members.len() == 1 {
            return;
        }
        self.state.send_if_modified(|state| {
            let first = state.route == route && state.suspect_since.is_none();
            if first {
                state.suspect_since = Some(Instant::now());
                self.probe_now.notify_one();
            }
            first
        });
    }

    /// Resolves when a call sent on `route` should be abandoned: it is slow, and calls now go to another etcd
    /// member or the Raft term has changed. Poll it concurrently with the call.
    pub(super) async fn outdated(&self, route: Route) {
        sleep(self.slow()).await;
        loop {
            self.probe_now.notify_one();
            if timeout(self.slow(), self.until(|state| state.route != route)).await.is_ok() {
                return;
            }
        }
    }

    /// Resolves when calls go to an etcd member other than that of `route`.
    pub(super) async fn moved_from(&self, route: Route) {
        self.until(|state| state.route.member != route.member).await;
    }

    async fn until(&self, holds: impl FnMut(&State) -> bool) {
        // `wait_for` fails only if the channel's sender is dropped, and `self` owns the sender.
        let _ = self.state.subscribe().wait_for(holds).await;
    }

    fn slow(&self) -> Duration {
        self.call_timeout / SLOW_DIVISOR
    }

    /// Probes the health of the etcd member in use, and switches to another when it is slow or fails. Never
    /// returns.
    pub(super) async fn monitor(&self) {
        if self.members.len() == 1 {
            return std::future::pending().await;
        }
        loop {
            let _timed_out = timeout(PROBE_INTERVAL, self.probe_now.notified()).await;
            let old = self.route();
            let route = self.next_route(old).await;
            if route.member != old.member {
                let from = &self.member(old).url;
                let to = &self.member(route).url;
                tracing::warn!(%from, %to, "etcd member is slow or unreachable; switched to another");
            }
            self.state.send_replace(State { route, suspect_since: None });
            sleep(PROBE_PAUSE).await;
        }
    }

    /// Returns the first etcd member that passes a health probe. It probes the member in use, and all others
    /// too once that member is slow or a call to it has failed.
    async fn next_route(&self, old: Route) -> Route {
        let other = async {
            let _slow = timeout(self.slow(), self.until(|state| state.suspect_since.is_some())).await;
            self.suspect(old);
            let others = (0..self.members.len()).filter(|member| *member != old.member);
            select_all(others.map(|member| self.until_healthy(member).boxed())).await.0
        };
        tokio::select! {
            biased;
            route = self.until_healthy(old.member) => route,
            route = other => route,
        }
    }

    /// Sends health probes to one etcd member until one succeeds.
    async fn until_healthy(&self, member: usize) -> Route {
        let read = |client: &etcd_client::Client| read_header(client, &self.prefix);
        loop {
            let failure = match timeout(self.call_timeout, self.members[member].call(&read)).await {
                Ok(Ok(response)) => {
                    self.failures.lock()[member] = None;
                    return Route { member, term: response.header().map_or(0, |header| header.raft_term()) };
                }
                Ok(Err(failure)) => failure,
                Err(_) => self.timed_out(),
            };
            let pause = if failure.is_refusal() { REFUSAL_PAUSE } else { PROBE_PAUSE };
            self.failures.lock()[member] = Some(failure);
            sleep(pause).await;
        }
    }

    pub(super) fn timed_out(&self) -> Failure {
        Failure::Indeterminate(format!("no answer within {} ms", self.call_timeout.as_millis()))
    }
}
