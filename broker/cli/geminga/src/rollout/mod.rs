//! `geminga rollout`: updates the Helm chart's bookies and etcd members without taking two of a kind down.
//!
//! Under `podManagementPolicy: Parallel`, Kubernetes replaces a pod even while one with a lower number is down. The
//! chart therefore sets a partition above all pods, which stops Kubernetes from replacing any. Pods below the
//! partition are created from `status.currentRevision`, so this command advances that, and then evicts the pods.
//! While the first updated pod is not available, it sets the field back.
//!
//! It never writes to a specification, which would conflict with Helm. The strategy `OnDelete` would be more direct,
//! but a server-side apply cannot switch an installed StatefulSet to it.

mod plan;

use crate::kubernetes::Api;
use crate::log_format::LogFormat;
use crate::{failure, process};
use anyhow::Result;
use geminga_common::clock::SystemClock;
use plan::{Pod, Step};
use reqwest::Method;
use serde_json::json;
use std::time::Duration;

/// The time between two checks during an update.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks while all pods are up to date and ready.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Flags of `rollout`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The StatefulSets, in the namespace of this pod.
    #[arg(required = true)]
    sets: Vec<String>,
    /// Exit once all their pods are up to date and ready.
    #[arg(long)]
    once: bool,
    /// Format of the log. Default `text`.
    #[arg(long)]
    log_format: Option<LogFormat>,
}

pub(crate) fn main(args: &Args) -> Result<()> {
    process::start_log("info", args.log_format.unwrap_or_default())?;
    process::runtime(1)?.block_on(async {
        let mut signals = process::StopSignals::listen()?;
        let api = Api::of_this_pod()?;
        tokio::select! {
            () = run(&api, args) => Ok(()),
            () = signals.received() => Ok(()),
        }
    })
}

async fn run(api: &Api, args: &Args) {
    let mut logged = vec![None; args.sets.len()];
    loop {
        let mut is_done = true;
        for (set, logged) in args.sets.iter().zip(&mut logged) {
            let outcome = advance(api, set).await.map_err(|error| failure::line(&error));
            is_done &= outcome == Ok(Step::Done);
            match &outcome {
                _ if logged.as_ref() == Some(&outcome) => {}
                Ok(step) => tracing::info!(set, "{step}"),
                Err(error) => tracing::warn!(set, "{error}; will retry"),
            }
            *logged = Some(outcome);
        }
        if is_done && args.once {
            return;
        }
        tokio::time::sleep(if is_done { IDLE_INTERVAL } else { BUSY_INTERVAL }).await;
    }
}

/// Takes the next step for one StatefulSet. All state is in Kubernetes, so the command can restart at any time.
async fn advance(api: &Api, name: &str) -> Result<Step> {
    let set = api.get(&api.stateful_set(name)).await?;
    let spec = &set["spec"];
    let status = &set["status"];
    if set.is_null() || status["observedGeneration"] != set["metadata"]["generation"] {
        return Ok(Step::WaitForController);
    }
    let now_ms = SystemClock::shared().wall_ms();
    let mut pods = Vec::new();
    for ordinal in 0..spec["replicas"].as_u64().unwrap_or(0) {
        let name = format!("{name}-{ordinal}");
        let pod = api.get(&api.pod(&name)).await?;
        pods.push(Pod::parse(name, &pod, &set, now_ms));
    }
    let revision =
        plan::trial(&pods).map_or_else(|| status["updateRevision"].clone(), |it| it.working_revision.into());
    if status["currentRevision"] != revision {
        let patch = json!({
            "metadata": { "resourceVersion": set["metadata"]["resourceVersion"] },
            "status": { "currentRevision": revision },
        });
        api.change(Method::PATCH, &format!("{}/status", api.stateful_set(name)), &patch).await?;
        return Ok(Step::WaitForController);
    }
    let step = plan::next(&pods);
    let options = |pod: &Pod| json!({ "preconditions": { "uid": pod.uid } });
    match &step {
        Step::Delete(pod) => api.change(Method::DELETE, &api.pod(&pod.name), &options(pod)).await?,
        Step::Evict(pod) => {
            let eviction = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": { "name": pod.name },
                "deleteOptions": options(pod),
            });
            api.change(Method::POST, &format!("{}/eviction", api.pod(&pod.name)), &eviction).await?;
        }
        Step::WaitForController | Step::WaitFor(_) | Step::Done => {}
    }
    Ok(step)
}
