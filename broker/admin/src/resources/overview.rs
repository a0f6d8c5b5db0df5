//! Summaries of the cluster, of the topics of a namespace and of the ledgers of a topic. Pulsar has none of
//! them.

use super::topics::{or_unused, refuse_partitioned};
use super::{namespace_path, topic_path};
use crate::backend::make_exact;
use crate::concurrent::{join_all, try_buffered};
use crate::every_broker::{self, LOCAL, TIMEOUT};
use crate::extract::{KnownNamespace, KnownTopic};
use crate::group_load::{self, GroupLoad};
use crate::maps::CollectMap as _;
use crate::paths;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::{Activity, BrokerOverview, ClusterOverview, TopicPage, TopicSummary};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::DomainMode;
use geminga_broker_gateway::session::Admin;
use geminga_broker_storage::managed_ledger::LedgerWindow;
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::unloaded_stats::UnloadedTopic;
use geminga_common::ids::LedgerId;
use geminga_common::names::{NamespaceName, TopicName};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

const SEARCH: Query =
    Query::new("search", QueryKind::Text, "Only topics whose local name contains this text.");
const OFFSET: Query = Query::new("offset", QueryKind::Integer, "The number of items to skip.");
const LIMIT: Query =
    Query::new("limit", QueryKind::Integer, "The most topics: 100 by default, at most 100000.");
const FIRST: Query = Query::new("first", QueryKind::Text, "The lowest full name of a topic.");
const LAST: Query = Query::new("last", QueryKind::Text, "The highest full name of a topic.");
const TOPICS_MAX: usize = 100_000;
/// The most loaded topics of one page whose entries a broker reads to count messages.
const COUNTED_MAX: usize = 100;
const LEDGERS_PER_PAGE: usize = 50;

pub(crate) fn routes() -> Vec<Route> {
    let list = Permission::Namespace(NamespaceOperation::GetTopics);
    vec![
        Route::new(GET, "/admin/v2/overview", Permission::SuperUser, overview)
            .query(&[LOCAL])
            .doc("Get the traffic and backlog of all brokers (Geminga extension)"),
        Route::new(GET, namespace_path("/topicList"), list, topic_list)
            .query(&[SEARCH, OFFSET, LIMIT])
            .doc("List a page of topics with their activity (Geminga extension)"),
        Route::new(GET, namespace_path("/topicActivity"), list, topic_activity)
            .query(&[SEARCH, FIRST, LAST])
            .doc("Get the activity of the topics that this broker reports (Geminga extension)"),
        Route::new(GET, topic_path("/ledgers"), Permission::Topic(TopicOperation::GetStats), ledgers)
            .query(&[OFFSET])
            .doc("List 50 ledgers of a topic with their locations, newest first (Geminga extension)"),
    ]
}

fn activity(topic: &Snapshot) -> Activity {
    let subscriptions: Vec<_> = topic.user_subscriptions().collect();
    let [rate_in, throughput_in] = topic.publishing.rates;
    Activity {
        topics: 1,
        producers: topic.publishing.publishers.len() as u64,
        subscriptions: subscriptions.len() as u64,
        consumers: subscriptions.iter().map(|sub| sub.consumers.len() as u64).sum(),
        messages_in: topic.publishing.messages_in,
        messages_out: topic.messages_out,
        rate_in,
        rate_out: topic.rates_out[0],
        throughput_in,
        throughput_out: topic.rates_out[1],
        backlog: subscriptions.iter().map(|sub| sub.backlog).sum(),
        storage_bytes: topic.ledger.bytes + topic.compaction.view.map_or(0, |(.., bytes)| bytes),
        backlog_messages: subscriptions.iter().map(|sub| sub.backlog_messages.messages).sum(),
        backlog_is_estimate: subscriptions.iter().any(|sub| !sub.backlog_messages.is_exact),
        connected_consumers: subscriptions.iter().map(|sub| sub.connected).sum(),
        ..Activity::default()
    }
}

fn unloaded_activity(topic: &UnloadedTopic) -> Activity {
    Activity {
        unloaded_topics: 1,
        subscriptions: topic.subscriptions.len() as u64,
        backlog: topic.subscriptions.iter().map(|sub| sub.entries).sum(),
        backlog_messages: topic.subscriptions.iter().map(|sub| sub.messages.messages).sum(),
        backlog_is_estimate: topic.subscriptions.iter().any(|sub| !sub.messages.is_exact),
        storage_bytes: topic.storage_bytes + topic.view_bytes,
        ..Activity::default()
    }
}

fn session_activity(subscribers: u64) -> Activity {
    Activity { connected_consumers: subscribers, mqtt_subscribers: subscribers, ..Activity::default() }
}

/// The topics, groups and sessions that this broker reports.
pub(super) async fn broker_activity(admin: &Admin) -> Activity {
    let mut total = Activity::default();
    let (loaded, unloaded) = admin.reported_topics(None).await;
    let (unanswered, groups) = tokio::join!(
        admin.snapshot_each(loaded, |_, topic| total += activity(&topic)),
        admin.groups().local()
    );
    unloaded.topics.iter().for_each(|topic| total += unloaded_activity(topic));
    groups.iter().flat_map(|(_, groups)| groups).for_each(|group| total += group_load::of_group(group));
    admin.session_consumers().into_iter().for_each(|(_, count)| total += session_activity(count));
    total.backlog_is_estimate |= unanswered > 0 || unloaded.incomplete.is_some();
    total
}

async fn this_broker(rest: &Rest) -> ClusterOverview {
    let admin = &rest.backend.0;
    let total = broker_activity(&rest.backend.0).await;
    rest.history.set_backlog(total.backlog_messages);
    let bucket = |(bound, count): &(f64, u64)| (bound.is_finite().then_some(*bound), *count);
    let broker = BrokerOverview {
        id: admin.cluster().member().name().to_owned(),
        leader: admin.cluster().repairs().is_none_or(|repair| repair.leader),
        error: None,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        bundles: rest.balancing.load().bundles.len() as u64,
        activity: total,
        publish_latency: admin.publish_latency().buckets().iter().map(bucket).collect(),
    };
    ClusterOverview { activity: total, brokers: vec![broker], ..Default::default() }
}

async fn overview(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<ClusterOverview>> {
    if req.flag(LOCAL) {
        return Ok(Json(this_broker(rest).await));
    }
    let mut all = ClusterOverview {
        cluster: rest.namespaces.defaults().cluster.clone(),
        tenants: rest.namespaces.tenants().len() as u64,
        bookies: rest.backend.bookies().await?.len() as u64,
        ..Default::default()
    };
    for (member, answer) in
        every_broker::ask(rest, "/admin/v2/overview?local=true", TIMEOUT, this_broker(rest)).await?
    {
        match answer {
            Ok(part) => {
                all.activity += part.activity;
                all.brokers.extend(part.brokers);
            }
            Err(error) => {
                all.activity.backlog_is_estimate = true;
                let id = member.name().to_owned();
                all.brokers.push(BrokerOverview { id, error: Some(error), ..Default::default() });
            }
        }
    }
    Ok(Json(all))
}

/// The topics of a namespace that a page may show. A partition counts under its partitioned topic's name.
struct TopicRange<'a> {
    namespace: &'a NamespaceName,
    search: &'a str,
    first: &'a str,
    last: Option<&'a str>,
}

pub(super) fn listed_name(rest: &Rest, topic: &TopicName) -> TopicName {
    let is_partition = topic.partition_index().is_some() && rest.namespaces.partition_count(topic).is_some();
    if is_partition { topic.base() } else { topic.clone() }
}

/// Adds a partition's activity to that of its topic. The partitions have the same subscriptions, and
/// usually the same consumers.
fn add_partition(sum: &mut Activity, part: Activity) {
    let subscriptions = sum.subscriptions.max(part.subscriptions);
    let of_partition = |it: &Activity| it.connected_consumers.saturating_sub(it.mqtt_subscribers);
    let consumers = of_partition(sum).max(of_partition(&part));
    *sum += part;
    sum.subscriptions = subscriptions;
    sum.connected_consumers = consumers + sum.mqtt_subscribers;
}

async fn reported_here(rest: &Rest, range: &TopicRange<'_>) -> BTreeMap<String, Activity> {
    let (mut loaded, mut unloaded) = rest.backend.0.reported_topics(Some(range.namespace)).await;
    let is_shown = |topic: &TopicName| {
        let name = listed_name(rest, topic);
        name.local().contains(range.search)
            && range.first <= name.as_str()
            && range.last.is_none_or(|last| name.as_str() <= last)
            && rest.session.allows(Permission::Topic(TopicOperation::GetStats), &Resource::Topic(name))
    };
    loaded.retain(|topic| is_shown(topic.name()));
    unloaded.topics.retain(|topic| is_shown(&topic.name));
    let mut sums = BTreeMap::<_, Activity>::new();
    let mut estimated = Vec::new();
    let mut add = |name: &TopicName, part| {
        add_partition(sums.entry(listed_name(rest, name).to_string()).or_default(), part)
    };
    unloaded.topics.iter().for_each(|topic| add(&topic.name, unloaded_activity(topic)));
    for (topic, count) in rest.backend.0.session_consumers() {
        if topic.namespace() == range.namespace && is_shown(&topic) {
            add(&topic, session_activity(count));
        }
    }
    let unanswered = rest.backend.0.snapshot_each(loaded, |name, topic| match activity(&topic) {
        part if part.backlog_is_estimate && estimated.len() < COUNTED_MAX => {
            estimated.push((name.clone(), topic))
        }
        part => add(name, part),
    });
    let is_incomplete = unanswered.await > 0 || unloaded.incomplete.is_some();
    let counted = estimated.into_iter().map(|(name, mut topic)| async move {
        make_exact(&rest.backend, &name, &mut topic).await;
        (name, activity(&topic))
    });
    join_all(counted).await.into_iter().for_each(|(name, part)| add(&name, part));
    sums.values_mut().for_each(|sum| sum.backlog_is_estimate |= is_incomplete);
    sums
}

async fn topic_activity(
    rest: &Rest,
    req: &Request,
    KnownNamespace { name, .. }: &KnownNamespace,
) -> RestResult<Json<BTreeMap<String, Activity>>> {
    let [search, first] = [SEARCH, FIRST].map(|parameter| req.query(parameter).unwrap_or(""));
    Ok(Json(reported_here(rest, &TopicRange { namespace: name, search, first, last: req.query(LAST) }).await))
}

async fn topic_list(
    rest: &Rest,
    req: &Request,
    KnownNamespace { name: namespace, .. }: &KnownNamespace,
) -> RestResult<Json<TopicPage>> {
    let search = req.query(SEARCH).unwrap_or("");
    let offset = req.number_up_to(OFFSET, usize::MAX)?.unwrap_or(0);
    let limit = req.number_up_to(LIMIT, TOPICS_MAX)?.unwrap_or(100);
    let stored = rest.namespaces.topics(namespace, DomainMode::All).await?;
    let plain = stored.iter().map(|topic| (listed_name(rest, topic), 0));
    // The partitioned topics come last, so that their counts replace those of their partitions.
    let all = plain.chain(rest.namespaces.partitioned_topics(namespace));
    let matching: BTreeMap<String, u32> = all
        .filter(|(name, _)| name.local().contains(search))
        .map(|(name, count)| (name.to_string(), count))
        .collect_map();
    let mut page = TopicPage { total: matching.len() as u64, ..Default::default() };
    let summary = |(name, partitions)| TopicSummary { name, partitions, activity: None };
    page.topics = matching.into_iter().skip(offset).take(limit).map(summary).collect();
    let Some((first, last)) = page.topics.first().zip(page.topics.last()) else { return Ok(Json(page)) };
    let range = TopicRange { namespace, search, first: &first.name, last: Some(&last.name) };
    let query =
        paths::query([(SEARCH.name, Some(search)), (FIRST.name, Some(range.first)), (LAST.name, range.last)]);
    let target = format!("{}/topicActivity{query}", paths::namespace(namespace));
    let answers = every_broker::ask(rest, &target, TIMEOUT, reported_here(rest, &range)).await?;
    // This may assign bundles, so it must not run while the brokers report their topics.
    let groups = GroupLoad::query(&rest.backend, namespace, None).await;
    for (member, answer) in answers {
        let Ok(parts) = answer else {
            page.unreachable_brokers.push(member.name().to_owned());
            continue;
        };
        for (name, part) in parts {
            if let Ok(index) = page.topics.binary_search_by(|topic| topic.name.cmp(&name)) {
                add_partition(page.topics[index].activity.get_or_insert_default(), part);
            }
        }
    }
    for topic in &mut page.topics {
        if let Some(sum) = &mut topic.activity {
            *sum += groups.of(&TopicName::parse(&topic.name)?);
        }
    }
    Ok(Json(page))
}

/// Some ledgers of a topic.
#[derive(Serialize, JsonSchema)]
struct LedgerPage {
    /// The number of the topic's ledgers.
    total: usize,
    ledgers: Vec<LedgerLocation>,
}

/// A ledger, and where it is stored.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LedgerLocation {
    ledger_id: u64,
    entries: u64,
    size: u64,
    /// When the ledger was closed, in milliseconds since 1970; null while it is open.
    closed_at: Option<u64>,
    /// The bookies that hold parts of it. Empty once only the object store has it.
    bookies: Vec<String>,
    offloaded: bool,
    under_replicated: bool,
}

async fn ledgers(rest: &Rest, req: &Request, KnownTopic(topic): &KnownTopic) -> RestResult<Json<LedgerPage>> {
    refuse_partitioned(rest, topic, "a partitioned topic has no ledgers of its own. Name a partition")?;
    let offset = req.number_up_to(OFFSET, usize::MAX)?.unwrap_or(0);
    let window =
        LedgerWindow { through: LedgerId(u64::MAX), skip: offset as u64, count: LEDGERS_PER_PAGE as u64 };
    let read = async {
        let total = rest.backend.snapshot_of(topic).await?.ledger.ledger_count as usize;
        Ok((total, rest.backend.ledgers(topic, window).await?))
    };
    let (total, page) = or_unused(rest, topic, read.await, Default::default)?;
    let locate = page.into_iter().rev().map(async |ledger| {
        let bookies = rest.backend.0.bookies_of(topic, ledger.id).await;
        RestResult::Ok(LedgerLocation {
            ledger_id: ledger.id.0,
            entries: ledger.entries,
            size: ledger.bytes,
            closed_at: ledger.closed_ms,
            bookies: bookies.map_err(|error| crate::backend::api_error(topic, None, error))?,
            offloaded: ledger.offloaded,
            under_replicated: ledger.under_replicated,
        })
    });
    let locate: Vec<_> = locate.collect();
    Ok(Json(LedgerPage { total, ledgers: try_buffered(10, locate).await? }))
}
