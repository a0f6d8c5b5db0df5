//! Runs one seed: the start of the cluster, workloads under faults, the end of all faults, and the final checks.

use crate::cluster::{self, running};
use crate::metadata::{KEYS, STORE, owners};
use crate::plan::{Plan, Script};
use crate::shared::child::{Case, Report, Trace};
use crate::shared::remote_store::now;
use crate::sim::{self, Seen, check, counted, fail, note, plan, sim, sleep_ms};
use crate::workloads::{self, queue, within};
use crate::{faults, outages, steps};
use futures::future::join_all;
use geminga_broker_cluster::ownership::orphans::unused_cursor_logs;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A run that takes more simulated time than this hangs.
const END_MS: u64 = 400_000;
/// Covers two scans for orphans, and the longest wait of an isolated broker.
const CLEANUP_MS: u64 = 90_000;

pub(crate) fn run(case: Case, trace: Trace) -> Report {
    #[cfg(feature = "museum")]
    let _bug = crate::injected_bugs::inject(&case.variant);
    // A broker survives the panics of some tasks, but each is a bug.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let report = runtime.block_on(async {
        sim::start(Plan::new(&case), trace);
        note!("{:?}", plan());
        tokio::select! {
            biased;
            () = sim().failed.cancelled() => {}
            () = sleep_ms(END_MS) => fail("progress: the run does not end".to_owned()),
            () = Box::pin(phases()) => {}
        }
        sim::report()
    });
    // The process ends now, so the brokers need no teardown.
    std::mem::forget(runtime);
    report
}

async fn phases() {
    cluster::start(Arc::<queue::Sink>::downgrade(&queue::SINK)).await;
    join_all(plan().workloads.iter().map(|it| workloads::prepare(*it))).await;
    let faults = async {
        match plan().script {
            Some(Script::Steps(operation)) => steps::run(operation).await,
            Some(Script::Outage(outage)) => outages::run(outage).await,
            None => faults::inject_all().await,
        }
        note!("healed");
        sim().healed.cancel();
    };
    workloads::all(plan().workloads.iter().map(|it| workloads::run(*it)).chain([Box::pin(faults) as _]))
        .await;
    within(CLEANUP_MS, &ownership_defect).await;
    let left = [Seen::Isolated, Seen::LeaseLost].map(counted);
    check!(plan().has_stale_owners() || left == [0, 0], "ownership: a healthy broker has left the cluster");
    let outsider = || {
        running()
            .into_iter()
            .find(|it| it.core.peers().get(&it.id).is_none() || *it.core.isolation().borrow())
    };
    within(CLEANUP_MS, &|| Some(format!("progress: {} does not rejoin the cluster", outsider()?.id))).await;
}

/// Each broker may serve only current bundles that the store gives it, and splits must leave nothing behind.
fn ownership_defect() -> Option<String> {
    for broker in running() {
        let stored: BTreeSet<_> =
            owners().into_iter().filter(|it| it.1.process == broker.process.id).map(|it| it.0).collect();
        let served: BTreeSet<_> =
            broker.node.balancing().load().bundles.into_iter().map(|it| it.bundle).collect();
        let is_current = |bundle| broker.admin.namespaces().boundaries().contains(bundle);
        if !served.is_subset(&stored) || !stored.iter().all(is_current) {
            return Some(format!("ownership: {} serves {served:?}, and owns {stored:?}", broker.id));
        }
    }
    let unused = now(unused_cursor_logs(&**STORE, &KEYS, None)).unwrap();
    unused.first().map(|it| format!("ownership: the cursor log of {it} is left over"))
}
