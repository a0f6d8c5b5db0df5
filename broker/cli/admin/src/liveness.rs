//! Notices that a broker has stopped answering during a long request, and finds another broker for the next one.
//!
//! A timeout cannot tell a frozen broker from a slow request, so a second, trivial request shows whether the broker runs.

use futures::future::select_ok;
use reqwest::Url;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a probe doubles with each failure, so that a broker that is only slow can finish its work.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Liveness {
    http: reqwest::Client,
    state: Mutex<State>,
}

struct State {
    /// The URL to which requests go first.
    entry: String,
    /// The origins of all known brokers.
    brokers: BTreeSet<String>,
    probe_timeout: Duration,
}

fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

impl Liveness {
    pub(crate) fn new(http: reqwest::Client, entry: String) -> Self {
        Self {
            http,
            state: Mutex::new(State { entry, brokers: BTreeSet::new(), probe_timeout: PROBE_TIMEOUT_MIN }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn entry(&self) -> String {
        self.state().entry.clone()
    }

    /// Remembers a broker that can replace the entry.
    pub(crate) fn add_broker(&self, url: &Url) {
        self.state().brokers.insert(origin(url));
    }

    /// Returns when the broker at `url` has not answered a probe.
    pub(crate) async fn until_silent(&self, url: &Url) {
        let origin = origin(url);
        let timeout = self.state().probe_timeout;
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            // A broker that shuts down refuses connections, but finishes its requests.
            if self.probe(&origin, timeout).await.is_err_and(|error| error.is_timeout()) {
                break;
            }
        }
        self.state().probe_timeout = PROBE_TIMEOUT_MAX.min(timeout * 2);
    }

    /// If `failed` belongs to the entry, replaces that with the first other broker that answers.
    pub(crate) async fn avoid(&self, failed: &Url) {
        let failed = origin(failed);
        let mut others = self.state().brokers.clone();
        others.remove(&failed);
        if others.is_empty() || !Url::parse(&self.entry()).is_ok_and(|entry| origin(&entry) == failed) {
            return;
        }
        let probe = async |other: String| {
            self.probe(&other, PROBE_TIMEOUT_MIN).await?.error_for_status().map(|_| other)
        };
        if let Ok((other, _)) = select_ok(others.into_iter().map(|other| Box::pin(probe(other)))).await {
            self.state().entry = other;
        }
    }

    async fn probe(&self, origin: &str, timeout: Duration) -> reqwest::Result<reqwest::Response> {
        self.http.get(format!("{origin}/status.html")).timeout(timeout).send().await
    }
}
