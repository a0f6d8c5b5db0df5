//! The broker's task that compacts etcd, and its settings.

use geminga_common::clock::Clock;
use geminga_common::metadata::etcd::EtcdStore;
use geminga_common::metadata::etcd::compaction::{Compactor, HISTORY_BYTES, Mode, Obstacle};
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Table `[broker.etcd_compaction]`.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(!default)]
pub(crate) struct Settings {
    /// `auto` compacts only while etcd verifiably holds no keys outside `/geminga/`, `on` always compacts,
    /// and `off` never does.
    mode: Mode,
    /// History to keep, in milliseconds, 1000 to 604800000.
    history_ms: u64,
    /// Size at which the history is compacted whatever its age, in bytes, at least 1048576.
    history_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { mode: Mode::Auto, history_ms: 3_600_000, history_bytes: HISTORY_BYTES }
    }
}

impl Settings {
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            (1_000..=604_800_000).contains(&self.history_ms),
            "GM-6004: etcd_compaction.history_ms is {}; it must be 1000 to 604800000",
            self.history_ms
        );
        anyhow::ensure!(
            self.history_bytes >= 1 << 20,
            "GM-6004: etcd_compaction.history_bytes is {}; it must be at least 1048576",
            self.history_bytes
        );
        Ok(())
    }
}

/// Starts the task that compacts etcd's history. It compacts by age only while this broker (`member`) is
/// the one elected to run the cluster's ledger repair.
pub(crate) fn start(
    settings: &Settings,
    store: Arc<EtcdStore>,
    keys: Keys,
    member: String,
    clock: Arc<dyn Clock>,
    tasks: &TaskGroup,
) {
    if settings.mode == Mode::Off {
        return;
    }
    let mut compactor = Compactor::new(settings.mode, Duration::from_millis(settings.history_ms))
        .with_history_bytes(settings.history_bytes);
    let run = async move {
        // Every broker checks at start-up whether compaction is possible, so that the operator need not wait
        // an hour for a warning.
        let mut reported = None;
        if let Err(obstacle) = compactor.check(&store).await {
            report(obstacle, &mut reported);
        }
        loop {
            let leader = geminga_broker::repair::leader_name(&*store, &keys).await;
            let leads = leader.is_ok_and(|leader| leader.as_ref() == Some(&member));
            match compactor.step(&store, || clock.mono(), leads).await {
                Ok(None) => {}
                Ok(Some(revision)) => {
                    reported = None;
                    tracing::debug!(%revision, "compacted etcd");
                }
                Err(obstacle) => report(obstacle, &mut reported),
            }
            compactor.pause(&store).await;
        }
    };
    let stop = tasks.token();
    tasks.spawn("etcd compaction", OnFailure::StopProcess, async move {
        stop.run_until_cancelled(run).await;
    });
}

/// Logs why etcd cannot be compacted, unless the same reason was logged last.
fn report(obstacle: Obstacle, reported: &mut Option<Obstacle>) {
    let advice = match &obstacle {
        _ if reported.as_ref() == Some(&obstacle) => return,
        Obstacle::Unavailable(error) => return tracing::warn!(%error, "etcd compaction failed; will retry"),
        Obstacle::ForeignKeys | Obstacle::Unverifiable => {
            "or set it to \"on\" if no other application needs etcd's history"
        }
        Obstacle::NotPermitted => "or give the user etcd's root role",
    };
    tracing::warn!(
        "not compacting etcd: {obstacle}. Without compaction etcd fills its quota. Start etcd with \
         --auto-compaction-retention=1h and set broker.etcd_compaction.mode to \"off\", {advice}"
    );
    *reported = Some(obstacle);
}
