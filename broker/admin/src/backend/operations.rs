//! The implementation of [`BrokerApi`] for [`Backend`].

use super::topic_requests::{Backend, api_error};
use super::{backlog_analysis, positions, stats, topic_stats};
use crate::api::{
    ApiError, ApiFuture, BacklogAnalysis, BrokerAddresses, BrokerApi, OffloadState, OffloadStatus,
    OffloadStore, PartialPosition, StatsOptions, StoredEntry, Target,
};
use crate::stats::{InternalStats, TopicStats};
use futures::FutureExt;
use futures::future::BoxFuture;
use geminga_bookie_client::placement::PlacementStats;
use geminga_broker_core::auth::RefusalCounts;
use geminga_broker_core::namespace::ownership::Member;
use geminga_broker_core::quota::TenantUsage;
use geminga_broker_core::topic::AdminRequest as Request;
use geminga_broker_core::topic::DelayedMessages;
use geminga_broker_core::topic::snapshot;
use geminga_broker_core::topic::snapshot::CompactionStatus;
use geminga_broker_core::{TlsUrls, TopicError};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::error::Coded as _;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TenantName, TopicName};
use std::collections::BTreeMap;

fn addresses_of(member: &Member, tls: Option<TlsUrls>) -> BrokerAddresses {
    let (broker_url_tls, http_url_tls) = tls.map(|urls| (urls.pulsar, urls.http)).unzip();
    BrokerAddresses {
        broker_id: member.name().to_owned(),
        broker_url: member.pulsar_url.clone(),
        broker_url_tls,
        http_url: member.http_url.clone(),
        http_url_tls,
    }
}

fn stored(entry: ReadEntry) -> StoredEntry {
    StoredEntry { position: entry.position, bytes: entry.entry.payload }
}

impl BrokerApi for Backend {
    fn this_broker(&self) -> BrokerAddresses {
        addresses_of(self.0.cluster().member(), self.0.cluster().addresses().tls.clone())
    }

    fn addresses<'a>(&'a self, member: &'a Member) -> ApiFuture<'a, BrokerAddresses> {
        async move {
            let tls = self.0.cluster().tls_urls(member).await;
            Ok(addresses_of(member, tls.map_err(|error| ApiError::Unavailable(error.to_string()))?))
        }
        .boxed()
    }

    fn refusals(&self) -> Option<RefusalCounts> {
        self.0.refusals()
    }

    fn brokers(&self) -> ApiFuture<'_, Vec<String>> {
        async {
            let live = self
                .0
                .cluster()
                .live_members()
                .await
                .map_err(|error| ApiError::Unavailable(error.to_string()))?;
            Ok(live.iter().map(|member| member.name().to_owned()).collect())
        }
        .boxed()
    }

    fn leader(&self) -> ApiFuture<'_, BrokerAddresses> {
        async {
            let leader =
                self.0.cluster().leader().await.map_err(|error| ApiError::Unavailable(error.to_string()))?;
            let no_leader =
                || ApiError::Unavailable("the brokers are electing a leader; try again".to_owned());
            self.addresses(&leader.ok_or_else(no_leader)?).await
        }
        .boxed()
    }

    fn bookies(&self) -> ApiFuture<'_, Vec<String>> {
        let ids = self.0.cluster().bookies();
        ids.map(|ids| ids.map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code()))))
            .boxed()
    }

    fn bookie_admin(&self) -> Option<&geminga_broker_core::bookies::BookieAdmin> {
        self.0.cluster().bookie_admin()
    }

    fn health(&self) -> ApiFuture<'_, ()> {
        async { self.0.health().await.map_err(|error| ApiError::Unavailable(error.to_string())) }.boxed()
    }

    fn max_message_size(&self) -> usize {
        self.0.max_message_size()
    }

    fn request_shutdown(&self) {
        self.0.request_shutdown();
    }

    fn scan_unloaded_topics(&self) -> ApiFuture<'_, ()> {
        let scanned = self.0.scan_unloaded_topics();
        scanned
            .map(|result| result.map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code()))))
            .boxed()
    }

    fn lookup<'a>(
        &'a self,
        topic: &'a TopicName,
        listener: Option<&'a str>,
    ) -> ApiFuture<'a, BrokerAddresses> {
        async move {
            let owner = self.0.owner(topic).await.map_err(|error| api_error(topic, None, error))?;
            let addresses = self.addresses(&owner).await?;
            let Some(name) = listener.filter(|name| !name.is_empty()) else { return Ok(addresses) };
            let urls =
                self.0.listener(&owner, name).map_err(|error| ApiError::Unavailable(error.to_string()))?;
            Ok(BrokerAddresses {
                broker_url: urls.service_url().unwrap_or(addresses.broker_url),
                broker_url_tls: urls.pulsar_tls,
                http_url: urls.http.or_else(|| urls.https.clone()).unwrap_or(addresses.http_url),
                http_url_tls: urls.https,
                ..addresses
            })
        }
        .boxed()
    }

    fn tenant_usage<'a>(&'a self, tenant: &'a TenantName) -> ApiFuture<'a, TenantUsage> {
        async move {
            let usage = self.0.tenant_usage(tenant).await;
            usage.map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code())))
        }
        .boxed()
    }

    fn tenant_usage_on_broker(&self) -> BTreeMap<TenantName, TenantUsage> {
        self.0.tenant_usage_on_broker()
    }

    fn repair_stats(&self) -> Option<geminga_broker_storage::repair::RepairStats> {
        self.0.cluster().repairs()
    }

    fn audit_repairs(&self) -> BoxFuture<'_, Option<geminga_broker_storage::repair::RepairStats>> {
        Box::pin(self.0.cluster().audit_repairs())
    }

    fn publish_latency(&self) -> Option<geminga_common::metrics::HistogramSnapshot> {
        Some(self.0.publish_latency())
    }

    fn add_metrics(
        &self,
        page: &mut geminga_common::metrics::Page,
        labels: &geminga_common::metrics::Labels,
    ) {
        self.0.add_metrics(page, labels);
    }

    fn placement(&self) -> Option<PlacementStats> {
        self.0.cluster().placement()
    }

    fn snapshot(&self) -> BoxFuture<'_, Vec<(TopicName, TopicStats)>> {
        async move {
            let mut all = Vec::new();
            self.0
                .snapshot_all(|name, snapshot| {
                    all.push((name.clone(), stats::topic_stats(&self.0, &snapshot)))
                })
                .await;
            all
        }
        .boxed()
    }

    fn create_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        async move {
            self.0.create_topic(topic).await.map(drop).map_err(|error| api_error(topic, None, error))
        }
        .boxed()
    }

    fn delete_topic<'a>(&'a self, topic: &'a TopicName, force: bool) -> ApiFuture<'a, ()> {
        async move { self.request(topic, None, |reply| Request::Delete(force, reply)).await }.boxed()
    }

    fn unload_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        async move {
            match self.0.loaded_topic(topic) {
                Some(handle) => handle.unload().await,
                None => drop(self.topic(topic).await?),
            }
            Ok(())
        }
        .boxed()
    }

    fn terminate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition> {
        async move {
            Ok(self
                .request(topic, None, Request::Terminate)
                .await?
                .map(PartialPosition::from)
                .unwrap_or_default())
        }
        .boxed()
    }

    fn truncate_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        async move { self.request(topic, None, Request::Truncate).await }.boxed()
    }

    fn trim_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        async move { self.request(topic, None, Request::Trim).await }.boxed()
    }

    fn offload_throttle_stats(&self) -> Option<geminga_offload::blob::ThrottleStats> {
        self.0.tier().map(|tier| tier.throttled())
    }

    fn offload_read_stats(&self) -> Option<geminga_offload::reader::ReaderStats> {
        self.0.tier().map(|tier| tier.reader.stats())
    }

    fn offload_stats_of_unloaded_topics(&self) -> Option<geminga_offload::meters::OffloadStats> {
        self.0.tier().map(|tier| tier.meters.unloaded_topic_stats())
    }

    fn offload_usage_by_tenant(&self) -> Vec<(String, geminga_offload::cost::Usage)> {
        self.0.tier().map(|tier| tier.meters.usage_by_tenant()).unwrap_or_default()
    }

    fn require_topic_state<'a>(&'a self, feature: &'a str) -> ApiFuture<'a, ()> {
        let refusal = |error: TopicError| match error {
            TopicError::Precondition(text) => ApiError::Precondition(text),
            other => ApiError::Unavailable(other.to_string()),
        };
        async move { self.0.require_topic_state(feature).await.map_err(refusal) }.boxed()
    }

    fn compact_topic<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, ()> {
        self.request(topic, None, Request::Compact).boxed()
    }

    fn compaction_status<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, CompactionStatus> {
        async move { Ok(self.snapshot_of(topic).await?.compaction.status) }.boxed()
    }

    fn delayed_messages<'a>(
        &'a self,
        topic: &'a TopicName,
        name: &'a SubscriptionName,
        limit: usize,
    ) -> ApiFuture<'a, DelayedMessages> {
        self.request(topic, Some(name), move |reply| Request::ListDelayed(name.clone(), limit, reply)).boxed()
    }

    fn cancel_delayed<'a>(
        &'a self,
        topic: &'a TopicName,
        name: &'a SubscriptionName,
        at: Position,
    ) -> ApiFuture<'a, bool> {
        self.request(topic, Some(name), move |reply| Request::CancelDelayed(name.clone(), at, reply)).boxed()
    }

    fn offload_store(&self) -> Option<OffloadStore> {
        let tier = self.0.tier()?;
        let (bucket, endpoint) = tier.bucket();
        Some(OffloadStore { driver: tier.driver(), bucket: bucket.to_owned(), endpoint: endpoint.to_owned() })
    }

    fn offload_topic<'a>(&'a self, topic: &'a TopicName, before: Position) -> ApiFuture<'a, ()> {
        async move { self.request(topic, None, |reply| Request::Offload(before, reply)).await }.boxed()
    }

    fn offload_status<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, OffloadStatus> {
        async move {
            let (status, progress) = self.request(topic, None, Request::OffloadStatus).await?;
            let state = match status {
                snapshot::OffloadStatus::NotRun => OffloadState::NotRun,
                snapshot::OffloadStatus::Running => OffloadState::Running,
                snapshot::OffloadStatus::Success(first) => OffloadState::Success(first),
                snapshot::OffloadStatus::Error(error) => OffloadState::Error(error),
            };
            let snapshot::OffloadProgress { requested, left, wait } = progress;
            Ok(OffloadStatus {
                state,
                ledgers: requested.ledgers,
                bytes: requested.bytes,
                ledgers_done: requested.ledgers.saturating_sub(left.ledgers),
                bytes_done: requested.bytes.saturating_sub(left.bytes),
                wait,
            })
        }
        .boxed()
    }

    fn topic_stats<'a>(&'a self, topic: &'a TopicName, options: StatsOptions) -> ApiFuture<'a, TopicStats> {
        topic_stats::collect(self, topic, options).boxed()
    }

    fn internal_stats<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, InternalStats> {
        async move { Ok(stats::internal_stats(&self.snapshot_of(topic).await?)) }.boxed()
    }

    fn last_message_id<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, PartialPosition> {
        async move {
            let last = self.request(topic, None, Request::LastMessage).await?;
            Ok(last.position.map(PartialPosition::from).unwrap_or_default())
        }
        .boxed()
    }

    fn find_by_time<'a>(&'a self, topic: &'a TopicName, since_ms: u64) -> ApiFuture<'a, PartialPosition> {
        async move { Ok(self.request(topic, None, |reply| Request::FindTime(since_ms, reply)).await?.into()) }
            .boxed()
    }

    fn find_by_index<'a>(&'a self, topic: &'a TopicName, index: u64) -> ApiFuture<'a, Position> {
        async move {
            let found = self.request(topic, None, |reply| Request::FindIndex(index, reply)).await?;
            found.ok_or_else(|| ApiError::MessageNotFound(format!("Message not found for index {index}")))
        }
        .boxed()
    }

    fn read_entry<'a>(&'a self, topic: &'a TopicName, at: Position) -> ApiFuture<'a, StoredEntry> {
        async move {
            let entry = self.committed_entry(topic, at).await?;
            entry.map(stored).ok_or_else(|| ApiError::MessageNotFound(format!("Message {at} not found")))
        }
        .boxed()
    }

    fn examine<'a>(
        &'a self,
        topic: &'a TopicName,
        from_start: bool,
        nth: u64,
    ) -> ApiFuture<'a, Option<StoredEntry>> {
        async move {
            match self.nth(topic, from_start, nth).await? {
                Some(at) => Ok(self.committed_entry(topic, at).await?.map(stored)),
                None => Ok(None),
            }
        }
        .boxed()
    }

    fn backlog_bytes_from<'a>(&'a self, topic: &'a TopicName, from: PartialPosition) -> ApiFuture<'a, u64> {
        async move {
            let ledgers = self.snapshot_of(topic).await?.ledger.ledgers;
            let first = from.ledger.unwrap_or_default();
            let size = |ledger: &geminga_broker_storage::managed_ledger::LedgerStats| {
                let skipped = if ledger.id == first {
                    from.entry.map_or(0, |entry| entry.0.saturating_add(1))
                } else {
                    0
                };
                let left = ledger.entries.saturating_sub(skipped);
                // Estimate the size of the remaining entries from the ledger's average entry size.
                ledger.bytes.checked_div(ledger.entries).unwrap_or(0) * left
            };
            Ok(ledgers.iter().filter(|ledger| ledger.id >= first).map(size).sum())
        }
        .boxed()
    }

    fn subscriptions<'a>(&'a self, topic: &'a TopicName) -> ApiFuture<'a, Vec<String>> {
        async move {
            let snapshot = self.snapshot_of(topic).await?;
            let listed = snapshot.user_subscriptions().filter(|sub| sub.durable || !topic.is_persistent());
            Ok(listed.map(|sub| sub.name.to_string()).collect())
        }
        .boxed()
    }

    fn create_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        at: Target,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()> {
        async move {
            // As in Pulsar, a missing topic is created if auto-creation is allowed.
            let handle =
                self.0.topic_or_auto_create(topic).await.map_err(|error| api_error(topic, None, error))?;
            let (name, at) = (subscription.clone(), positions::entry_target(&at));
            let request = |reply| Request::CreateSubscription(name, at, properties, reply);
            handle.admin(request).await.map_err(|error| api_error(topic, Some(subscription), error))
        }
        .boxed()
    }

    fn delete_subscription<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        force: bool,
    ) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            self.request(topic, Some(subscription), |reply| Request::DeleteSubscription(name, force, reply))
                .await
        }
        .boxed()
    }

    fn skip_all<'a>(&'a self, topic: &'a TopicName, subscription: &'a SubscriptionName) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            self.request(topic, Some(subscription), |reply| Request::Skip(name, None, reply)).await
        }
        .boxed()
    }

    fn skip<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        count: u64,
    ) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            self.request(topic, Some(subscription), |reply| Request::Skip(name, Some(count), reply)).await
        }
        .boxed()
    }

    fn expire_by_age<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        seconds: u64,
    ) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            let expired = self
                .request(topic, Some(subscription), |reply| Request::Expire(name, seconds, reply))
                .await?;
            if expired == 0 && seconds > 0 {
                return Err(ApiError::NothingToDo("no message is old enough to expire".to_owned()));
            }
            Ok(())
        }
        .boxed()
    }

    fn expire_to<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        end: Target,
    ) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            self.request(topic, Some(subscription), |reply| {
                Request::ExpireTo(name, positions::expire_limit(&end), reply)
            })
            .await
            .map(drop)
        }
        .boxed()
    }

    fn reset_cursor<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        to: Target,
    ) -> ApiFuture<'a, ()> {
        async move {
            let handle = self.topic(topic).await?;
            let to = match to {
                Target::At { position, batch_index: Some(index), exclusive } => {
                    let size =
                        self.entry(topic, position).await?.map_or(0, |read| read.entry.header.messages);
                    positions::batch_target(position, index, exclusive, size)
                }
                other => positions::entry_target(&other),
            };
            let name = subscription.clone();
            let sought = handle.admin(|reply| Request::Seek(name, to, reply)).await;
            sought.map_err(|error| api_error(topic, Some(subscription), error))
        }
        .boxed()
    }

    fn peek<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        nth: u64,
    ) -> ApiFuture<'a, StoredEntry> {
        async move {
            let name = subscription.clone();
            let entry =
                self.request(topic, Some(subscription), |reply| Request::Peek(name, nth, reply)).await?;
            entry.map(stored).ok_or_else(|| ApiError::MessageNotFound("Message not found".to_owned()))
        }
        .boxed()
    }

    fn count_messages<'a>(
        &'a self,
        topic: &'a TopicName,
        backlog: Option<(&'a SubscriptionName, geminga_broker_core::topic::BacklogRange)>,
    ) -> ApiFuture<'a, crate::api::MessageCount> {
        super::message_count::count(self, topic, backlog).boxed()
    }

    fn analyze_backlog<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        from: Option<Position>,
    ) -> ApiFuture<'a, BacklogAnalysis> {
        backlog_analysis::analyze(self, topic, subscription, from).boxed()
    }

    fn subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
    ) -> ApiFuture<'a, BTreeMap<String, String>> {
        async move {
            let snapshot = self.snapshot_of(topic).await?;
            let sub = snapshot.subscriptions.into_iter().find(|sub| sub.name == *subscription);
            sub.map(|sub| sub.properties).ok_or_else(|| ApiError::SubscriptionNotFound {
                topic: topic.clone(),
                subscription: subscription.clone(),
            })
        }
        .boxed()
    }

    fn set_subscription_properties<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
        properties: BTreeMap<String, String>,
    ) -> ApiFuture<'a, ()> {
        async move {
            let name = subscription.clone();
            self.request(topic, Some(subscription), |reply| {
                Request::SetSubscriptionProperties(name, properties, reply)
            })
            .await
        }
        .boxed()
    }
}
