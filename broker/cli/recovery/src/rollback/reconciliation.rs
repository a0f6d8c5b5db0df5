//! Compares all topics and cursor logs with what the bookies, the write-ahead logs and the object stores hold.

use super::context::{Context, Reconciliation};
use super::error::ReconcileError;
use super::inventory::Inventory;
use super::table::TableChange;
use super::topic::TopicChanges;
use super::{cursor_log, table, topic};
use geminga_common::metadata::cluster_level::{self, Level};
use geminga_common::metadata::keys::Keys;
use std::collections::BTreeMap;

/// What a reconciliation has done.
#[derive(Debug, Default)]
pub struct Report {
    /// The locations of the object stores that were first used after the backup.
    pub adopted: Vec<String>,
    /// The changed topics.
    pub topics: BTreeMap<String, TopicChanges>,
    /// The changed Iceberg tables, by topic.
    pub tables: BTreeMap<String, TableChange>,
    /// Cursor logs that continue in a ledger from after the backup.
    pub continued_logs: usize,
    /// Cursor logs that were deleted, and have no successor.
    pub lost_logs: usize,
    /// The topics and bundles that could not be corrected.
    pub failures: Vec<(String, ReconcileError)>,
}

impl Reconciliation<'_> {
    /// Corrects what it can. A topic or cursor log that fails does not stop the others.
    ///
    /// # Errors
    /// The metadata, a bookie or a store cannot be listed.
    pub async fn run(&self) -> Result<Report, ReconcileError> {
        let keys = Keys::new(self.cluster);
        let context = Context {
            of: self,
            inventory: Inventory::take(self.meta, self.cluster, self.stores, self.locator).await?,
            may_page: cluster_level::read(self.meta, &keys).await? >= Level::MINIMUM,
            keys,
        };
        let mut report = Report { adopted: context.inventory.adopted.clone(), ..Report::default() };
        let topics = context
            .each(&context.keys.all_topics_prefix(), async |it| topic::reconcile(&context, it).await)
            .await?;
        for (key, result) in topics {
            let name = context.keys.topic_of_key(&key).map_or(key, |name| name.to_string());
            match result {
                Ok(changes) => drop(report.topics.insert(name, changes)),
                Err(error) => report.failures.push((name, error)),
            }
        }
        let prefix = context.keys.all_tables_prefix();
        for (key, result) in context.each(&prefix, async |it| table::reconcile(&context, it).await).await? {
            let name = context.keys.table_of_key(&key).map_or(key, |name| name.to_string());
            match result {
                Ok(change) => drop(report.tables.insert(name, change)),
                Err(error) => report.failures.push((name, error)),
            }
        }
        let prefix = context.keys.all_cursor_logs_prefix();
        for (key, result) in
            context.each(&prefix, async |it| cursor_log::reconcile(&context, it).await).await?
        {
            match result {
                Ok(cursor_log::Outcome::Continued) => report.continued_logs += 1,
                Ok(cursor_log::Outcome::Lost) => report.lost_logs += 1,
                Err(error) => {
                    let name =
                        context.keys.bundle_of_cursor_log_key(&key).map_or(key, |bundle| bundle.to_string());
                    report.failures.push((name, error));
                }
            }
        }
        // The open ledger of a topic that has failed may be in the object store.
        if report.failures.is_empty() {
            let closed = context
                .each(&context.keys.ledgers_prefix(), async |it| context.close_if_deleted(it).await)
                .await?;
            report.failures.extend(closed.into_iter().filter_map(|(key, result)| Some((key, result.err()?))));
        }
        Ok(report)
    }
}
