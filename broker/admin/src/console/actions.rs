//! What the console's forms do.

use super::message_pages;
use super::render::Outcome;
use super::visit::Visit;
use crate::browse::Cursor;
use crate::paths;
use crate::response::{RestError, RestResult};
use axum::http::Method;
use geminga_api::{RedriveRequest, RedriveResult};
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName, percent_encode};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// After this time, a redrive shows its result and offers to continue.
const REDRIVE_TIME: Duration = Duration::from_secs(15);

/// Shows a page of a topic with one of the notices in `base.html`.
pub(super) fn done(page: &str, topic: &TopicName, notice: &str) -> Outcome {
    let query = paths::query([("topic", Some(topic.as_str())), ("done", Some(notice))]);
    Outcome::redirect(format!("/console/{page}{query}"))
}

pub(super) async fn create_topic(visit: &Visit<'_>) -> RestResult<Outcome> {
    let namespace = NamespaceName::parse(visit.required("namespace")?)?;
    let topic = TopicName::new(Domain::Persistent, namespace, visit.required("name")?)?;
    let invalid = |_| RestError::bad_request("The number of partitions must be a whole number.");
    match visit.field("partitions").map_or(Ok(0), str::parse::<u32>).map_err(invalid)? {
        0 => visit.call(Method::PUT, &paths::topic(&topic), None).await?,
        count => {
            visit
                .call(Method::PUT, &format!("{}/partitions", paths::topic(&topic)), Some(json!(count)))
                .await?
        }
    };
    Ok(done("topic", &topic, "created"))
}

pub(super) async fn seek(visit: &Visit<'_>) -> RestResult<Outcome> {
    let topic = visit.topic()?;
    let name = SubscriptionName::parse(visit.required("subscription")?)?;
    let mut target = topic.clone();
    let mut body = None;
    let suffix = match visit.required("to")? {
        "earliest" => "resetcursor/0".to_owned(),
        "latest" => "skip_all".to_owned(),
        "time" => format!(
            "resetcursor/{}",
            visit.time("time")?.ok_or_else(|| RestError::bad_request("Choose a time."))?
        ),
        _ => {
            let count = visit.metadata()?.namespaces().partitioned(&topic).map(|record| record.partitions);
            let Cursor { partition, position, index } =
                Cursor::in_topic(visit.required("id")?, &topic, count)?;
            target = partition.map_or(target, |index| topic.base().partition(index));
            let batch_index = (index > 0).then_some(index);
            body = Some(
                json!({ "ledgerId": position.ledger.0, "entryId": position.entry.0, "batchIndex": batch_index }),
            );
            "resetcursor?mustExist=true".to_owned()
        }
    };
    let path = format!("{}{}/{suffix}", paths::topic(&target), paths::subscription(&name));
    visit.call(Method::POST, &path, body).await?;
    Ok(done("topic", &topic, "moved"))
}

pub(super) async fn redrive(visit: &Visit<'_>) -> RestResult<Outcome> {
    let path = message_pages::redrive_path(&visit.topic()?)? + "/redrive";
    let started = Instant::now();
    let field = |name| visit.field(name).map(str::to_owned);
    let mut request = RedriveRequest {
        filter: field("filter"),
        key: field("key"),
        id: field("only"),
        to: field("to"),
        to_subscription: field("toSubscription"),
        dry_run: visit.field("run").or(visit.field("only")).is_none(),
        ..Default::default()
    };
    let mut total = RedriveResult::default();
    loop {
        let answer = visit.call(Method::POST, &path, Some(json!(request))).await?;
        let part: RedriveResult = crate::request::typed(answer)?;
        for (sums, counts) in [(&mut total.redriven, part.redriven), (&mut total.skipped, part.skipped)] {
            counts.into_iter().for_each(|(name, count)| *sums.entry(name).or_default() += count);
        }
        request.from = part.next;
        if request.from.is_none() || started.elapsed() >= REDRIVE_TIME {
            let mut result = json!(total);
            result["dryRun"] = Value::from(request.dry_run);
            result["more"] = Value::from(request.from.is_some());
            if request.dry_run {
                return message_pages::dead_letters(visit, Some(result)).await;
            }
            return Ok(visit.show_result(
                "dead-letters",
                &["topic", "key", "filter", "to", "toSubscription"],
                result,
            ));
        }
    }
}

pub(super) async fn drain(visit: &Visit<'_>) -> RestResult<Outcome> {
    let method = if visit.field("stop").is_some() { Method::DELETE } else { Method::PUT };
    visit
        .call(method, &format!("/admin/v2/bookies/drain/{}", percent_encode(visit.required("bookie")?)), None)
        .await?;
    Ok(Outcome::redirect("/console/bookies".to_owned()))
}
