//! Removes dropped tables from the external catalog at once, and deletes their files after `offload.removal_grace_s`.

use crate::context::Context;
use crate::error::Result;
use crate::job::Table;
use geminga_broker_catalog::{Changes, DroppedTable};
use geminga_proto_tables::files::version;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time for the record of a dropped table to reach the cache, and the shortest time between two passes.
const PAUSE: Duration = Duration::from_secs(1);

/// A dropped table as this broker has seen it.
struct Seen {
    since: Instant,
    is_unlisted: bool,
}

/// Acts while `is_leader` holds. It never returns.
pub(crate) async fn run(context: Arc<Context>, is_leader: impl Fn() -> bool) {
    let Ok(tier) = context.tier() else { return };
    let grace = Duration::from_secs(tier.config.removal_grace_s);
    let changed = Arc::<Changes<()>>::default();
    context.records().changes().forward(&changed, |_| Some(()));
    let mut seen = HashMap::new();
    let mut failed_at = None::<Instant>;
    loop {
        _ = timeout(tier.config.sweep_interval(), changed.wait()).await;
        sleep(PAUSE).await;
        changed.take();
        let dropped = context.records().dropped();
        let mut earlier = std::mem::take(&mut seen);
        let may_act = is_leader() && failed_at.is_none_or(|at| at.elapsed() >= tier.config.sweep_interval());
        for table in dropped {
            let mut state =
                earlier.remove(&table.table.id).unwrap_or(Seen { since: Instant::now(), is_unlisted: false });
            if may_act && let Err(error) = delete(&context, &table, &mut state, grace).await {
                tracing::warn!(topic = %table.topic, %error, "cannot delete a dropped table; retrying");
                failed_at = Some(Instant::now());
            }
            seen.insert(table.table.id, state);
        }
    }
}

async fn delete(context: &Context, dropped: &DroppedTable, state: &mut Seen, grace: Duration) -> Result<()> {
    let DroppedTable { topic, table: record } = dropped;
    let is_due = state.since.elapsed() >= grace;
    // A job that was under way may have created the table after the first attempt.
    if record.is_external && (is_due || !state.is_unlisted) {
        context.jobs.external.drop(topic, &record.location).await?;
        state.is_unlisted = true;
    }
    if is_due {
        let table = Table { topic, record: record.clone(), blobs: context.store_of(record)?.0 };
        let files = context.jobs.files(&table);
        // After a rollback of etcd, a table with a metadata file counts as whole.
        files.sweep(&|name| version(name).is_some()).await?;
        files.sweep(&|_| true).await?;
        context.jobs.records.forget(record.id).await?;
    }
    Ok(())
}
