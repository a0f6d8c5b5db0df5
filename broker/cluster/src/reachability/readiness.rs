//! Whether the running brokers reach a bookie.

use super::Report;
use super::probe::SILENCE;
use geminga_broker_catalog::decode;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};
use std::time::Duration;

/// The time after a bookie's start within which a broker that does not reach it has reported that.
const REPORT_DELAY: Duration = SILENCE.saturating_mul(2);

/// Whether all running brokers, if any, reach a bookie that registered `age` ago.
pub async fn brokers_reach_bookie(
    store: &dyn MetadataStore,
    keys: &Keys,
    bookie: &str,
    age: Duration,
) -> Result<bool, MetaError> {
    if age < REPORT_DELAY {
        return Ok(list_all(store, &keys.broker_links_prefix()).await?.is_empty());
    }
    let stored = list_all(store, &keys.reachability("")).await?;
    let mut reports = stored.iter().filter_map(|record| decode::<Report>(&record.value).ok());
    Ok(reports.all(|report| report.is_isolated || !report.unreachable_bookies.contains(bookie)))
}
