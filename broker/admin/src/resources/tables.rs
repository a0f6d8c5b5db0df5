//! Creates, shows and drops the Iceberg table of a topic. Its policy is a row of `policy_table`.

use super::policy_checks::{check_table_topic, check_tables_ready};
use super::topic_path;
use super::topics::{each_target, or_unused};
use crate::api::StatsOptions;
use crate::extract::PolicyTopic;
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use crate::stats::TopicStats;
use axum::http::StatusCode;
use geminga_api::tables::{TableLag, TableStatus};
use geminga_broker_auth::{Permission, PolicyOperation, TopicOperation};
use geminga_broker_catalog::TableRecords;
use geminga_broker_iceberg::TableError;
use geminga_common::error::Code;

pub(crate) fn routes() -> Vec<Route> {
    let data = topic_path("/icebergTable");
    let write = Permission::TopicPolicy(PolicyOperation::Write("table"));
    let read = Permission::Topic(TopicOperation::GetStats);
    vec![
        Route::new(GET, &data, read, status).doc("Get the state of a topic's Iceberg table"),
        Route::new(PUT, &data, write, create)
            .doc("Create a topic's Iceberg table; the policy table fills it"),
        Route::new(DELETE, &data, write, drop_table).doc("Drop a topic's Iceberg table, with all its rows"),
        Route::other_methods::<PolicyTopic>(&data, read),
    ]
}

impl From<TableError> for RestError {
    fn from(error: TableError) -> Self {
        let is_setup = matches!(error, TableError::Program(_) | TableError::NoStore);
        let status = if is_setup { StatusCode::PRECONDITION_FAILED } else { StatusCode::SERVICE_UNAVAILABLE };
        Self::new(status, error.to_string())
    }
}

async fn create(rest: &Rest, _: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    check_table_topic(topic)?;
    check_tables_ready(rest, true).await?;
    rest.backend.1.tables().create(topic).await?;
    Ok(NoContent)
}

async fn drop_table(rest: &Rest, _: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    let records = TableRecords(&rest.namespaces);
    if records.current_policy(topic).await?.is_some_and(|it| it.enabled) {
        let code = Code::CONFLICT;
        return Err(RestError::conflict(format!(
            "{code}: the policy would create the table again. Disable it first"
        )));
    }
    if records.drop(topic).await? {
        Ok(NoContent)
    } else {
        Err(RestError::not_found(format!("Topic {topic} has no table")))
    }
}

async fn status(rest: &Rest, _: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult<Json<TableStatus>> {
    let policy = TableRecords(&rest.namespaces).policy(topic);
    let mut lag = TableLag::default();
    if policy.is_some_and(|it| it.enabled) {
        let options =
            StatsOptions { exclude_publishers: true, exclude_consumers: true, ..StatsOptions::default() };
        let partitions = each_target(rest, topic, |owners, partition| async move {
            or_unused(rest, &partition, owners.topic_stats(&partition, options).await, TopicStats::unused)
        });
        partitions.await?.iter().filter_map(|it| it.table.as_ref()).for_each(|it| lag.add(it));
    }
    // The record is read last, so that it has every row that the lag does not count.
    let record = rest.backend.1.tables().record(topic).await?.unwrap_or_default();
    Ok(Json(TableStatus {
        policy,
        location: Some(record.location).filter(|it| !it.is_empty()),
        external: record.is_external,
        rows: record.summary.rows,
        files: record.summary.files,
        bytes: record.summary.bytes,
        missed_messages: record.summary.missed,
        last_commit: record.summary.committed_ms,
        maintenance_error: record.error,
        lag,
    }))
}
