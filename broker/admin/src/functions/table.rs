//! Operations on the table of functions, with the errors of the REST API.

use crate::function_table::row::Row;
use crate::function_table::{FunctionRefusal, FunctionRequest, Operation};
use crate::response::{RestError, RestResult, Retry};
use crate::state::{Rest, require_level};
use axum::http::StatusCode;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_topic::table::ShardId;
use geminga_common::error::Code;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::NamespaceName;

/// The shard that holds the rows of a key, or of a prefix that must be listed at once.
pub(crate) fn shard(namespace: &NamespaceName, key: &str) -> ShardId {
    ShardId::of(namespace, Table::Functions, key)
}

/// Fails while the cluster can be rolled back to a release without functions.
pub(super) async fn check_level(rest: &Rest) -> RestResult<()> {
    require_level(rest, Level::FUNCTIONS, "functions and packages").await
}

/// Runs an operation. It is repeated while the shard moves, unless it adds to a counter.
pub(crate) async fn call(
    rest: &Rest,
    shard: &ShardId,
    key: &str,
    operation: Operation,
) -> RestResult<Vec<(String, Row)>> {
    check_level(rest).await?;
    rest.namespaces.live_policies(&shard.namespace)?;
    let is_repeatable = !matches!(operation, Operation::Add(_));
    let request = FunctionRequest { key: key.to_owned(), operation };
    let attempt = || rest.function_table.call(shard, &request);
    let answer = rest.forwarder.retry(|_| is_repeatable, attempt).await;
    answer.map_err(|error| RestError::unavailable(Retry::Never, error.to_string()))?.map_err(|refusal| {
        match refusal {
            FunctionRefusal::Full => RestError::new(
                StatusCode::INSUFFICIENT_STORAGE,
                format!(
                    "{}: the function state of {} is full, or its tenant has reached its storage quota",
                    Code::TENANT_STORAGE_QUOTA,
                    shard.namespace
                ),
            ),
            FunctionRefusal::NotACounter => {
                RestError::conflict(format!("{}: the key has a value that is not a counter", Code::CONFLICT))
            }
        }
    })
}

/// Like [`call`], for an operation that answers with at most one row.
pub(crate) async fn one(
    rest: &Rest,
    shard: &ShardId,
    key: &str,
    operation: Operation,
) -> RestResult<Option<Row>> {
    Ok(call(rest, shard, key, operation).await?.pop().map(|(_, row)| row))
}
