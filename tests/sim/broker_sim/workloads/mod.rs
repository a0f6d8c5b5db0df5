//! The clients and their checks. A message is a number.
//!
//! Each workload publishes until a message that it began after the faults is confirmed. It then waits until its
//! consumers have everything, and checks what is stored.

mod delays;
mod groups;
mod leases;
mod log;
mod mqtt;
pub(crate) mod queue;
mod topic_client;
pub(crate) mod transactions;

use crate::plan::Workload;
use crate::sim::{check, fail, ms, now, sim, sleep_ms};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

/// The time for each stage of a workload after the faults.
const STAGE_MS: u64 = 40_000;

type Client<'a> = LocalBoxFuture<'a, ()>;

/// Creates the topics and subscriptions, before the first fault.
pub(crate) async fn prepare(workload: Workload) {
    match workload {
        Workload::Log => topic_client::create("log", &["s"]).await,
        Workload::History => topic_client::create("history", &["s"]).await,
        Workload::Transactions => transactions::prepare().await,
        Workload::Queue => queue::prepare().await,
        Workload::Leases => leases::prepare().await,
        Workload::Delays => delays::prepare().await,
        Workload::Groups => groups::prepare().await,
        Workload::Mqtt => mqtt::prepare().await,
    }
}

pub(crate) fn run(workload: Workload) -> Client<'static> {
    match workload {
        Workload::Log => log::run("log", 0).boxed_local(),
        Workload::History => log::run("history", 150).boxed_local(),
        Workload::Transactions => transactions::run().boxed_local(),
        Workload::Queue => queue::run().boxed_local(),
        Workload::Leases => leases::run().boxed_local(),
        Workload::Delays => delays::run().boxed_local(),
        Workload::Groups => groups::run().boxed_local(),
        Workload::Mqtt => mqtt::run().boxed_local(),
    }
}

pub(crate) async fn all(clients: impl IntoIterator<Item = Client<'_>>) {
    FuturesUnordered::from_iter(clients).count().await;
}

/// Runs clients until one of them returns. Consumers never do.
async fn first(clients: Vec<Client<'_>>) {
    FuturesUnordered::from_iter(clients).next().await;
}

/// Runs a stage, which must end in time once the faults have.
async fn in_time<T>(name: &str, stage: LocalBoxFuture<'_, T>) -> T {
    let overdue = async {
        sim().healed.cancelled().await;
        sleep_ms(STAGE_MS).await;
        fail(format!("progress: {name} does not finish"));
        std::future::pending().await
    };
    futures::future::select(stage, overdue.boxed_local()).await.factor_first().0
}

/// Waits until there is no defect. One that lasts is a violation.
async fn eventually(defect: impl Fn() -> Option<String>) {
    within(STAGE_MS, &defect).await;
}

pub(crate) async fn within(limit_ms: u64, defect: &dyn Fn() -> Option<String>) {
    let started = now();
    while let Some(defect) = defect() {
        check!(now() < started + ms(limit_ms), "{defect}");
        tokio::time::sleep(ms(100) + (now() - started) / 8).await;
    }
}

fn number(payload: &[u8]) -> u64 {
    str::from_utf8(payload).unwrap().parse().unwrap()
}
