//! `geminga admin accept-metadata`: reports which bookies have detected a metadata rollback, and lets them
//! resume.

use crate::cli::AcceptMetadataArgs;
use crate::failure;
use geminga_bookie_client::registry::seen::{self, Waiting};
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::TaskGroup;
use geminga_recovery::older;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{Duration, SystemTime};

/// Reports the rollback, and accepts it if `--yes` was given.
pub(crate) async fn main(args: AcceptMetadataArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let storage = crate::broker::storage(args.config.as_deref(), &tasks).await?;
    let (meta, keys) = (&*storage.metadata, Keys::new(&storage.cluster));
    let failed = |error: geminga_common::metadata::MetaError| {
        let doing = format!("looking at the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    };
    let all = seen::waiting(meta, &keys).await.map_err(failed)?;
    let mut out = std::io::stdout();
    if all.is_empty() {
        writeln!(out, "no bookie of cluster {} waits for newer metadata", storage.cluster)?;
        return Ok(());
    }
    write!(out, "{}", told(&all))?;
    if !args.yes {
        return Err(failure::coded(
            Code::PRECONDITION_FAILED,
            "nothing was changed; put newer metadata back if there are any, or go on with these by --yes",
        ));
    }
    older::accept(meta, &keys, &all).await.map_err(|error| {
        let doing = format!("going on with the metadata of cluster {}", storage.cluster);
        failure::coded(error.code(), format_args!("{doing}: {error}"))
    })?;
    tasks.stop();
    writeln!(out, "accepted: bookies go on within seconds, also those that start later")?;
    Ok(())
}

fn told(all: &[Waiting]) -> String {
    let mut text = String::from("the metadata are older than what these bookies have seen of them:\n");
    for Waiting { bookie, saw, known } in all {
        let since = |ms| httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        let known =
            if *known == 0 { "do not know it yet".to_owned() } else { format!("are of {}", since(*known)) };
        let _infallible = writeln!(text, "  {bookie} saw those of {}; these {known}", since(saw.count));
    }
    text.push_str(
        "Going on with them gives up what was changed since. Topics, subscriptions and ledgers that were made later are not known; bookies keep \
         the bytes. Messages that were acknowledged or moved to other bookies since may be lost. A subscription that stands in a ledger which \
         was deleted since waits until you have it skip; a topic whose open ledger was offloaded since stays shut. Every topic gets the subscription `lost-cursors`, which keeps all messages until \
         you delete it.\n",
    );
    text
}
