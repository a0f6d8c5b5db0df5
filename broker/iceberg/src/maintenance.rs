//! Starts the maintenance of each table at the time that its record gives. The owner of the topic's bundle does it, whether or
//! not the topic is loaded.

use crate::context::{BACKOFF, Context};
use crate::error::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::{Changes, Scope, TableRecord};
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_topic::unloaded_stats::Schedule;
use geminga_common::names::TopicName;
use geminga_proto_tables::Task;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The longest sleep, because the wall clock can jump.
const SLEEP_MAX_MS: u64 = 60_000;
/// The time between two jobs on a table. Its cached record is current by then.
const PAUSE: Duration = Duration::from_secs(2);

/// It never returns.
pub(crate) async fn run(context: Arc<Context>) {
    let changed = Arc::<Changes<Scope>>::default();
    let records = context.records();
    records.changes().forward(&changed, |topic| Some(Scope::Topic(topic.clone())));
    records.0.changed_scopes().forward(&changed, |scope| Some(scope.clone()));
    changed.extend(records.list(None).into_iter().map(|(topic, _)| Scope::Topic(topic)));
    let mut schedule = Schedule::default();
    let mut running = FuturesUnordered::new();
    let mut busy = HashSet::new();
    loop {
        for scope in changed.take() {
            let topics = match scope {
                Scope::Topic(topic) => vec![topic],
                Scope::Namespace(namespace) => {
                    records.list(Some(&namespace)).into_iter().map(|(topic, _)| topic).collect()
                }
                Scope::Tenant(_) | Scope::Cluster => Vec::new(),
            };
            topics.iter().for_each(|topic| schedule.set(topic, due_ms(&context, topic)));
        }
        let now_ms = context.now_ms();
        let next_ms = loop {
            match schedule.pop(now_ms) {
                Ok(topic) if busy.insert(topic.clone()) => running.push(visit(&context, topic)),
                Ok(_) => {}
                Err(next_ms) => break next_ms,
            }
        };
        let wait = next_ms.map(|ms| Duration::from_millis((ms - now_ms).min(SLEEP_MAX_MS)));
        tokio::select! {
            biased;
            Some(topic) = running.next() => {
                busy.remove(&topic);
                changed.extend([Scope::Topic(topic)]);
            }
            () = changed.wait() => {}
            () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }
}

fn retention_ms(context: &Context, topic: &TopicName) -> Option<u64> {
    context.records().policy(topic).map(|it| it.retention_seconds.saturating_mul(1000)).filter(|ms| *ms > 0)
}

fn due_ms(context: &Context, topic: &TopicName) -> Option<u64> {
    let summary = &context.records().get(topic)?.summary;
    let expiry_ms = summary
        .oldest_ms
        .zip(retention_ms(context, topic))
        .map(|(oldest, age)| oldest.saturating_add(age).saturating_add(1));
    summary.due_ms.into_iter().chain(expiry_ms).min()
}

/// Other brokers only wait, in case the owner fails.
async fn visit(context: &Context, topic: TopicName) -> TopicName {
    let is_owner = matches!(context.topics.bundles.owner(&topic).await, Ok(BundleOwner::Local(_)));
    let mut pause = BACKOFF.max;
    if let Some(record) = context.records().get(&topic).filter(|_| is_owner) {
        let error = maintain(context, &topic, &record).await.err().map(|error| error.to_string());
        match &error {
            None => pause = PAUSE,
            Some(_) if error == record.error => {}
            Some(error) => tracing::warn!(%topic, error, "cannot maintain the table; retrying"),
        }
        let report = |record: &mut TableRecord| {
            record.error.clone_from(&error);
            true
        };
        if error != record.error {
            _ = context.jobs.records.update(&topic, record.id, &report).await;
        }
    }
    sleep(pause).await;
    topic
}

async fn maintain(context: &Context, topic: &TopicName, record: &TableRecord) -> Result<()> {
    let _slot = context.slot(&context.compactions, topic).await;
    // Rows must not be dropped under a retention that has just been raised.
    if retention_ms(context, topic).is_some() {
        context.records().current_policy(topic).await?;
    }
    let task = Task::Maintain { retention_ms: retention_ms(context, topic) };
    context.jobs.run(context.table(topic, record.clone())?, task, None).await.map(drop)
}
