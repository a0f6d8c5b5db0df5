//! Asks every live broker for its own part of an answer.

use crate::forward::{self, Call};
use crate::query::Query;
use crate::response::RestResult;
use crate::state::Rest;
use axum::http::Method;
use futures::future::join_all;
use geminga_broker_core::namespace::ownership::Member;
use serde::de::DeserializeOwned;
use std::time::Duration;

pub(crate) const LOCAL: Query = Query::flag("local", "Answer for this broker only.");
/// The time that one broker has to answer.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Runs `local` on this broker, and sends `GET target` to the others. Returns each broker's answer or the
/// reason why there is none, sorted by broker.
pub(crate) async fn ask<T: DeserializeOwned>(
    rest: &Rest,
    target: &str,
    local: impl Future<Output = T>,
) -> RestResult<Vec<(Member, Result<T, String>)>> {
    let cluster = rest.backend.0.cluster();
    let mut others = cluster.live_members().await?;
    others.retain(|member| member != cluster.member());
    let call = &Call::new(Method::GET, target.to_owned(), None);
    let remote = others.into_iter().map(async |member| {
        let answer = tokio::time::timeout(TIMEOUT, ask_one(rest, &member, call)).await;
        (member, answer.unwrap_or_else(|_| Err(format!("no answer within {} s", TIMEOUT.as_secs()))))
    });
    let (own, mut answers) = tokio::join!(local, join_all(remote));
    answers.push((cluster.member().clone(), Ok(own)));
    answers.sort_by(|(a, _), (b, _)| a.name().cmp(b.name()));
    Ok(answers)
}

async fn ask_one<T: DeserializeOwned>(rest: &Rest, member: &Member, call: &Call) -> Result<T, String> {
    let response = rest.forwarder.send(member, &rest.session, call).await.map_err(|error| error.reason)?;
    match response.status().as_u16() {
        200 => serde_json::from_slice(response.body()).map_err(|error| format!("invalid response: {error}")),
        404 | 405 => Err("it runs an older release that lacks this request".to_owned()),
        _ => Err(forward::reason(&response)),
    }
}
