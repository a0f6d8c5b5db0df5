//! `geminga admin accept-metadata`: reports which bookies have detected a metadata rollback, and lets them
//! resume.

use crate::cli::AcceptMetadataArgs;
use crate::failure;
use geminga_bookie_client::registry::rollback_detection::{self, Waiting};
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::TaskGroup;
use geminga_recovery::rollback;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{Duration, SystemTime};

/// Reports the metadata rollback that bookies detected, and accepts it if `--yes` was given.
pub(crate) async fn main(args: AcceptMetadataArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let storage = crate::storage::of_cluster(args.config.as_deref(), &tasks).await?;
    let (meta, keys) = (&*storage.metadata, Keys::new(&storage.cluster));
    let failed = |error: geminga_common::metadata::MetaError| {
        let doing = format!("reading the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    };
    let all = rollback_detection::waiting(meta, &keys).await.map_err(failed)?;
    let mut out = std::io::stdout();
    if all.is_empty() {
        writeln!(out, "no bookie of cluster {} has detected a metadata rollback", storage.cluster)?;
        return Ok(());
    }
    write!(out, "{}", report(&all))?;
    if !args.yes {
        return Err(failure::coded(
            Code::PRECONDITION_FAILED,
            "nothing was changed. Restore newer metadata if you have it, or pass --yes to accept the \
             rollback",
        ));
    }
    rollback::accept(meta, &keys, &all).await.map_err(|error| {
        let doing = format!("accepting the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    })?;
    tasks.stop();
    writeln!(out, "accepted: running bookies resume within seconds, and stopped ones when they start")?;
    Ok(())
}

fn report(all: &[Waiting]) -> String {
    let mut text = String::from("the metadata is older than the version that these bookies have seen:\n");
    for Waiting { bookie, saw, known } in all {
        let since = |ms| httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        let known = if *known == 0 {
            "has no record of this bookie".to_owned()
        } else {
            format!("is from {}", since(*known))
        };
        let _infallible = writeln!(
            text,
            "  {bookie} saw the version of {}; the current metadata {known}",
            since(saw.count)
        );
    }
    text.push_str(
        "Accepting it discards all metadata changes made since then:\n\
         - Topics, subscriptions and ledgers created later are forgotten. Bookies keep their data.\n\
         - Messages that were acknowledged or re-replicated since then may be lost.\n\
         - A subscription positioned in a ledger that was deleted since then waits until you skip it ahead.\n\
         - A topic whose open ledger was offloaded since then cannot be opened.\n\
         - Every topic gets the subscription `lost-cursors`, which retains all messages until deleted.\n",
    );
    text
}
