//! Lists the open ledgers of all cursor logs, for a broker that starts on metadata restored from a backup.

use super::ledger_list::Chain;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};
use std::collections::BTreeSet;

/// The cursor log ledgers that the metadata lists as open. After metadata is restored from a backup, such a
/// ledger may already have been deleted from all bookies.
///
/// # Errors
/// The metadata store failed. Records that cannot be decoded are skipped.
pub async fn open_cursor_logs(
    meta: &dyn MetadataStore,
    keys: &Keys,
) -> Result<BTreeSet<LedgerId>, MetaError> {
    let all = list_all(meta, &keys.all_cursor_logs_prefix()).await?;
    Ok(all.iter().filter_map(|stored| Chain::decode(&stored.value).ok()?.open).collect())
}
