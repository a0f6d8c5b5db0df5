//! The state of functions, for the workers' state provider. Pulsar keeps it in another service.

use super::FunctionName;
use crate::function_table::Operation;
use crate::function_table::row::{Row, state_prefix};
use crate::functions::table;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::resources::inventory::required;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_api::functions::StateValue;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_topic::table::ShardId;

const KEY: Query = Query::new("key", QueryKind::Text, "The key. Required.");
const KEY_BYTES_MAX: usize = 4 << 10;
const VALUE_BYTES_MAX: usize = 512 << 10;

pub(super) fn routes() -> Vec<Route> {
    let all = "/admin/v3/functionState/{tenant}/{namespace}/{name}";
    let one = format!("{all}/value");
    let of_key = [
        Route::new(GET, &one, SuperUser, get).doc("Get a value, or null (Geminga extension)"),
        Route::new(PUT, &one, SuperUser, put).doc("Set a value to the bytes of the body (Geminga extension)"),
        Route::new(POST, &one, SuperUser, add)
            .not_idempotent()
            .body::<i64>()
            .doc("Add to a counter (Geminga extension)"),
        Route::new(DELETE, &one, SuperUser, delete).doc("Delete a value (Geminga extension)"),
    ];
    let clear =
        Route::new(DELETE, all, SuperUser, clear).doc("Delete a function's state (Geminga extension)");
    of_key.into_iter().map(|route| route.query(&[KEY]).unaudited()).chain([clear]).collect()
}

async fn run(
    rest: &Rest,
    req: &Request,
    function: &FunctionName,
    operation: Operation,
) -> RestResult<Option<Row>> {
    let key = required(req, KEY)?;
    if key.len() > KEY_BYTES_MAX {
        return Err(RestError::invalid(format_args!("the key exceeds the limit of {KEY_BYTES_MAX} bytes")));
    }
    let key = state_prefix(&function.name) + key;
    table::one(rest, &table::shard(&function.namespace, &key), &key, operation).await
}

async fn get(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult<Json<Option<StateValue>>> {
    let row = run(rest, req, function, Operation::Get).await?;
    Ok(Json(row.map(|Row { value, version, is_counter }| StateValue {
        value: BASE64_STANDARD.encode(value),
        version,
        is_counter,
    })))
}

async fn put(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult {
    if req.body().len() > VALUE_BYTES_MAX {
        return Err(RestError::invalid(format_args!(
            "the value exceeds the limit of {VALUE_BYTES_MAX} bytes"
        )));
    }
    run(rest, req, function, Operation::Put(req.body().to_vec())).await.map(|_| NoContent)
}

async fn add(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult {
    run(rest, req, function, Operation::Add(req.integer()?)).await.map(|_| NoContent)
}

async fn delete(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult {
    run(rest, req, function, Operation::Delete).await.map(|_| NoContent)
}

async fn clear(rest: &Rest, _: &Request, function: &FunctionName) -> RestResult {
    for shard in ShardId::all(&function.namespace, Table::Functions) {
        table::call(rest, &shard, &state_prefix(&function.name), Operation::Clear).await?;
    }
    Ok(NoContent)
}
