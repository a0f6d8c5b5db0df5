//! The data of the pages about topics: the list, one topic, its messages and its dead letters.

use super::render::Outcome;
use super::visit::{PAGE_ROWS, Visit, section};
use crate::paths;
use crate::response::RestResult;
use geminga_api::REDRIVE_SUBSCRIPTION;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource};
use geminga_broker_catalog::TableRecords;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use serde_json::{Value, json};

/// The most namespaces that the list offers. Others can be typed.
const SUGGESTIONS_MAX: usize = 1000;
/// The part of a value that a list of messages shows, and that the page of a single message shows.
const VALUE_BYTES: [&str; 2] = ["2048", "1048576"];

/// The namespaces that a list offers, and the one that it shows.
pub(super) fn choose_namespace(visit: &Visit<'_>) -> RestResult<(Vec<NamespaceName>, Option<NamespaceName>)> {
    let may_list = |name: &NamespaceName| {
        let permission = Permission::Namespace(NamespaceOperation::GetTopics);
        visit.session.allows(permission, &Resource::Namespace(name.clone()))
    };
    let all = visit.metadata()?.namespaces().all_namespaces();
    let known: Vec<_> = all.into_iter().filter(may_list).take(SUGGESTIONS_MAX).collect();
    let namespace = match visit.field("namespace") {
        Some(name) => Some(NamespaceName::parse(name)?),
        None => {
            known.iter().find(|name| **name == NamespaceName::public_default()).or(known.first()).cloned()
        }
    };
    Ok((known, namespace))
}

pub(super) async fn list(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (known, namespace) = choose_namespace(visit)?;
    let mut page = json!({ "error": "You may not list any namespace. Open a topic by its name." });
    if let Some(namespace) = &namespace {
        let offset = visit.offset().to_string();
        let limit = PAGE_ROWS.to_string();
        let query = paths::query([
            ("search", visit.field("search")),
            ("offset", Some(&*offset)),
            ("limit", Some(&*limit)),
        ]);
        page = section(visit.get(&format!("{}/topicList{query}", paths::namespace(namespace))).await);
    }
    let namespaces: Vec<_> = known.iter().map(NamespaceName::as_str).collect();
    let namespace = namespace.as_ref().map_or("", NamespaceName::as_str);
    Ok(Outcome::Page("topics", json!({ "namespaces": namespaces, "namespace": namespace, "list": page })))
}

/// The topic that the request names, with the data of its pages' common heading. Fails if it does not exist.
async fn heading(visit: &Visit<'_>) -> RestResult<(TopicName, Value)> {
    let topic = visit.topic()?;
    let properties = visit.get(&format!("{}/properties", paths::topic(&topic))).await?;
    let partitions = visit.metadata()?.namespaces().partition_count(&topic).unwrap_or(0);
    let heading = json!({
        "name": topic.as_str(),
        "local": topic.local(),
        "namespace": topic.namespace().as_str(),
        "base": topic.base().as_str(),
        "partitions": partitions,
        "partition": topic.partition_index(),
        "properties": properties,
    });
    Ok((topic, heading))
}

pub(super) async fn detail(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (topic, heading) = heading(visit).await?;
    let is_partitioned = heading["partitions"] != 0 && topic.partition_index().is_none();
    let get = async |suffix: &str| section(visit.get(&format!("{}/{suffix}", paths::topic(&topic))).await);
    let ledgers = async {
        if is_partitioned { Value::Null } else { get(&format!("ledgers?offset={}", visit.offset())).await }
    };
    let stats = get(if is_partitioned { "partitioned-stats?extended=true" } else { "stats?extended=true" });
    let metadata = visit.metadata()?;
    let records = TableRecords(metadata.namespaces());
    let has_table = records.get(&topic).is_some() || records.policy(&topic).is_some_and(|it| it.enabled);
    let table = async {
        if has_table && topic.partition_index().is_none() { get("icebergTable").await } else { Value::Null }
    };
    let (stats, explain, ledgers, groups, table) =
        tokio::join!(stats, get("explain"), ledgers, get("groups"), table);
    Ok(Outcome::Page(
        "topic",
        json!({ "topic": heading, "stats": stats, "explain": explain, "ledgers": ledgers, "groups": groups, "table": table }),
    ))
}

/// The query of a page of messages, from the fields of the search form.
fn page_query(visit: &Visit<'_>, default_start: &str) -> RestResult<String> {
    let id = visit.field("id").map(str::trim);
    let since = visit.time("since")?.map(|ms| ms.to_string());
    let start = if since.is_some() { "earliest" } else { visit.field("start").unwrap_or(default_start) };
    let partition = visit.field("partition");
    let offset = visit.field("at");
    let at =
        partition.or(offset).map(|_| format!("{}@{}", partition.unwrap_or_default(), offset.unwrap_or("0")));
    Ok(paths::query([
        ("from", id.or(at.as_deref()).or(visit.field("from")).or(Some(start))),
        ("since", since.as_deref()),
        ("key", visit.field("key")),
        ("filter", visit.field("filter")),
        ("limit", Some(if id.is_some() { "1" } else { "25" })),
        ("decode", Some("true")),
        ("maxValueBytes", Some(VALUE_BYTES[usize::from(id.is_some())])),
    ]))
}

pub(super) async fn messages(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (topic, heading) = heading(visit).await?;
    let page = visit.get(&format!("{}/messages{}", paths::topic(&topic), page_query(visit, "latest")?)).await;
    Ok(Outcome::Page("messages", json!({ "topic": heading, "page": section(page) })))
}

pub(super) async fn publish_form(visit: &Visit<'_>) -> RestResult<Outcome> {
    Ok(Outcome::Page("publish", json!({ "topic": heading(visit).await?.1 })))
}

/// The path of the subscription that records redrives.
pub(super) fn redrive_path(topic: &TopicName) -> RestResult<String> {
    Ok(paths::topic(topic) + &paths::subscription(&SubscriptionName::parse(REDRIVE_SUBSCRIPTION)?))
}

/// `result` is that of the redrive that the request has run.
pub(super) async fn dead_letters(visit: &Visit<'_>, result: Option<Value>) -> RestResult<Outcome> {
    let (topic, heading) = heading(visit).await?;
    let page =
        visit.get(&format!("{}/deadLetters{}", redrive_path(&topic)?, page_query(visit, "earliest")?)).await;
    Ok(Outcome::Page("dead-letters", json!({ "topic": heading, "page": section(page), "result": result })))
}
