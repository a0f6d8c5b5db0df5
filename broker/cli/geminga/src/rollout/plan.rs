//! Decides which pod of a StatefulSet is replaced next. Pure.

use serde_json::Value;
use std::fmt;
use std::time::{Duration, SystemTime};

/// A pod's state, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum State {
    /// Missing or terminating.
    Absent,
    /// No container runs.
    Stopped,
    /// Running, but not ready. Such a bookie may still serve reads.
    Running,
    Ready,
    /// Ready for at least `minReadySeconds`.
    Available,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    revision: String,
    is_outdated: bool,
    state: State,
}

impl Pod {
    /// `pod` and `set` are objects of the Kubernetes API. `pod` is null if it does not exist.
    pub(super) fn parse(name: String, pod: &Value, set: &Value, now_ms: u64) -> Self {
        let metadata = &pod["metadata"];
        let list = |key: &str| pod["status"][key].as_array().into_iter().flatten();
        let min_ready = Duration::from_secs(set["spec"]["minReadySeconds"].as_u64().unwrap_or(0));
        let age = |condition: &Value| {
            let since = humantime::parse_rfc3339(condition["lastTransitionTime"].as_str()?).ok()?;
            (SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms)).duration_since(since).ok()
        };
        let state = match list("conditions").find(|it| it["type"] == "Ready" && it["status"] == "True") {
            _ if pod.is_null() || !metadata["deletionTimestamp"].is_null() => State::Absent,
            Some(ready) if age(ready).unwrap_or_default() >= min_ready => State::Available,
            Some(_) => State::Ready,
            None if list("containerStatuses").any(|it| it["state"]["running"].is_object()) => State::Running,
            None => State::Stopped,
        };
        let revision = metadata["labels"]["controller-revision-hash"].as_str().unwrap_or_default().to_owned();
        let is_outdated = state != State::Absent && set["status"]["updateRevision"] != revision;
        Self {
            name,
            uid: metadata["uid"].as_str().unwrap_or_default().to_owned(),
            revision,
            is_outdated,
            state,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// An eviction respects the disruption budget, so it cannot coincide with the drain of a node.
    Evict(Pod),
    /// A pod that does not run is replaced whatever the budget, because the update may be its repair.
    Delete(Pod),
    WaitFor(Pod),
    WaitForController,
    Done,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Evict(pod) | Self::Delete(pod) => write!(f, "replacing {}", pod.name),
            Self::WaitFor(Pod { name, state: State::Ready, .. }) => {
                write!(f, "waiting until {name} has been ready for minReadySeconds")
            }
            Self::WaitFor(pod) => write!(f, "waiting until {} is ready", pod.name),
            Self::WaitForController => f.write_str("waiting for the StatefulSet controller"),
            Self::Done => f.write_str("all pods are up to date and ready"),
        }
    }
}

/// An update with a pod that is not available yet. It may be broken, or fit only some of the nodes.
pub(super) struct Trial<'a> {
    updated: &'a Pod,
    /// Kubernetes creates missing pods from this revision.
    pub(super) working_revision: &'a str,
}

pub(super) fn trial(pods: &[Pod]) -> Option<Trial<'_>> {
    let present = || pods.iter().filter(|pod| pod.state != State::Absent);
    let unproven = || present().filter(|pod| !pod.is_outdated && pod.state != State::Available);
    let updated = unproven().max_by_key(|pod| pod.state)?;
    let outdated = present().filter(|pod| pod.is_outdated).max_by_key(|pod| pod.state)?;
    // If only updated pods run, the update is a repair. An etcd member cannot become ready until others follow.
    let is_repair = outdated.state == State::Stopped && unproven().all(|pod| pod.state > State::Stopped);
    (!is_repair).then_some(Trial { updated, working_revision: &outdated.revision })
}

/// The outdated pod in the worst state goes first, and among equals the one with the highest number.
pub(super) fn next(pods: &[Pod]) -> Step {
    if let Some(trial) = trial(pods) {
        // Pods that were created together all got the update. One is enough to try it.
        let can_return = pods.iter().any(|pod| pod.is_outdated && pod.state > State::Stopped);
        let is_surplus =
            |pod: &&Pod| !pod.is_outdated && pod.state == State::Stopped && *pod != trial.updated;
        return match pods.iter().find(is_surplus) {
            Some(surplus) if can_return => Step::Delete(surplus.clone()),
            _ => Step::WaitFor(trial.updated.clone()),
        };
    }
    let Some(next) = pods.iter().rev().filter(|pod| pod.is_outdated).min_by_key(|pod| pod.state) else {
        return pods.iter().find(|pod| pod.state < State::Ready).cloned().map_or(Step::Done, Step::WaitFor);
    };
    match pods.iter().find(|other| other.name != next.name && other.state != State::Available) {
        _ if next.state == State::Stopped => Step::Delete(next.clone()),
        Some(other) => Step::WaitFor(other.clone()),
        None => Step::Evict(next.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use super::*;

    #[test]
    fn a_running_pod_is_replaced_only_while_all_others_are_available() {
        let old = |state| (true, state);
        let new = |state| (false, state);
        for (states, expected) in [
            ([old(Available); 3], "replacing 2"),
            ([old(Running), old(Available), old(Available)], "replacing 0"),
            ([old(Running), old(Running), old(Available)], "waiting until 0 is ready"),
            ([new(Absent), old(Available), old(Available)], "waiting until 0 is ready"),
            ([old(Available), old(Available), new(Ready)], "waiting until 2 has been ready"),
            ([old(Stopped), old(Stopped), new(Running)], "replacing 1"),
            ([new(Running), new(Available), new(Available)], "waiting until 0 is ready"),
            ([old(Stopped), old(Available), new(Stopped)], "waiting until 2 is ready"),
            ([old(Stopped), old(Running), new(Running)], "waiting until 2 is ready"),
            ([old(Stopped), old(Stopped), new(Stopped)], "waiting until 2 is ready"),
            ([old(Stopped), old(Available), new(Available)], "replacing 0"),
            ([old(Stopped), new(Stopped), new(Available)], "waiting until 1 is ready"),
            ([old(Stopped), new(Running), new(Running)], "replacing 0"),
            ([old(Available), new(Available), new(Available)], "replacing 0"),
            ([new(Stopped), old(Available), new(Stopped)], "replacing 0"),
            ([new(Stopped), old(Stopped), new(Stopped)], "waiting until 2 is ready"),
            ([new(Ready); 3], "all pods"),
        ] {
            let pod = |at: usize| Pod {
                name: at.to_string(),
                uid: String::new(),
                revision: String::new(),
                is_outdated: states[at].0,
                state: states[at].1,
            };
            let step = next(&[0, 1, 2].map(pod));
            assert!(step.to_string().starts_with(expected), "{states:?}: {step}");
        }
    }
}
