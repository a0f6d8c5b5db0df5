//! The operations of [`Backend`] on the cluster, topics, messages and subscriptions.

use super::topic_requests::{Backend, api_error};
use super::{backlog_analysis, positions, stats, topic_stats};
use crate::api::{
    ApiError, BacklogAnalysis, BrokerAddresses, PartialPosition, StatsOptions, StoredEntry, Target,
};
use crate::stats::TopicStats;
use geminga_api::InternalStats;
use geminga_api::quotas::TenantUsage;
use geminga_broker_cluster::TlsUrls;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_broker_topic::snapshot::CompactionStatus;
use geminga_broker_topic::{AdminRequest as Request, DelayedMessages, TopicHandle};
use geminga_common::error::Coded as _;
use geminga_common::ids::{EntryId, Position};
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

impl Backend {
    /// This broker's addresses.
    pub fn this_broker(&self) -> BrokerAddresses {
        addresses_of(self.0.cluster().member(), self.0.cluster().addresses().tls.clone())
    }

    /// The addresses of a broker, including those of its TLS ports.
    pub async fn addresses(&self, member: &Member) -> Result<BrokerAddresses, ApiError> {
        let tls = self.0.cluster().tls_urls(member).await;
        Ok(addresses_of(member, tls.map_err(|error| ApiError::Unavailable(error.to_string()))?))
    }

    /// Ids of the live brokers.
    pub async fn brokers(&self) -> Result<Vec<String>, ApiError> {
        let live = self
            .0
            .cluster()
            .live_members()
            .await
            .map_err(|error| ApiError::Unavailable(error.to_string()))?;
        Ok(live.iter().map(|member| member.name().to_owned()).collect())
    }

    /// The leader, which runs repair and balancing.
    pub async fn leader(&self) -> Result<BrokerAddresses, ApiError> {
        let leader =
            self.0.cluster().leader().await.map_err(|error| ApiError::Unavailable(error.to_string()))?;
        let no_leader = || ApiError::Unavailable("the brokers are electing a leader; try again".to_owned());
        self.addresses(&leader.ok_or_else(no_leader)?).await
    }

    /// Ids of the registered bookies that have not been removed.
    pub async fn bookies(&self) -> Result<Vec<String>, ApiError> {
        self.0
            .cluster()
            .bookies()
            .await
            .map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code())))
    }

    /// Reads metadata, writes a message to the bookies and reads it back.
    pub async fn health(&self) -> Result<(), ApiError> {
        self.1.health().await.map_err(|error| ApiError::Unavailable(error.to_string()))
    }

    /// Loads this broker's unloaded topics on which a policy has work due.
    pub async fn scan_unloaded_topics(&self) -> Result<(), ApiError> {
        self.1
            .scan_unloaded_topics()
            .await
            .map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code())))
    }

    /// Finds the owner of a topic. `listener` selects an advertised listener by name.
    pub async fn lookup(
        &self,
        topic: &TopicName,
        listener: Option<&str>,
    ) -> Result<BrokerAddresses, ApiError> {
        let owner = self.0.owner(topic).await.map_err(|error| api_error(topic, None, error))?;
        let addresses = self.addresses(&owner).await?;
        let Some(name) = listener.filter(|name| !name.is_empty()) else { return Ok(addresses) };
        let urls = self.0.listener(&owner, name).map_err(|error| ApiError::Unavailable(error.to_string()))?;
        Ok(BrokerAddresses {
            broker_url: urls.service_url().unwrap_or(addresses.broker_url),
            broker_url_tls: urls.pulsar_tls,
            http_url: urls.http.or_else(|| urls.https.clone()).unwrap_or(addresses.http_url),
            http_url_tls: urls.https,
            ..addresses
        })
    }

    /// A tenant's usage in the whole cluster.
    pub async fn tenant_usage(&self, tenant: &TenantName) -> Result<TenantUsage, ApiError> {
        let usage = self.1.tenant_usage(tenant).await;
        usage.map_err(|error| ApiError::Unavailable(format!("{}: {error}", error.code())))
    }

    /// The stats of all loaded topics. Reads no entries, and omits topics that do not respond in time.
    pub async fn snapshot(&self) -> Vec<(TopicName, TopicStats)> {
        self.stats_of(self.0.loaded_topics()).await
    }

    /// Like [`Self::snapshot`], for some of the loaded topics.
    pub(crate) async fn stats_of(&self, topics: Vec<TopicHandle>) -> Vec<(TopicName, TopicStats)> {
        let mut all = Vec::new();
        self.0
            .snapshot_each(topics, |name, it| all.push((name.clone(), stats::topic_stats(&self.0, &it))))
            .await;
        all
    }

    /// Creates a topic. Fails with [`ApiError::Conflict`] if it exists.
    pub async fn create_topic(&self, topic: &TopicName) -> Result<(), ApiError> {
        self.0.create_topic(topic).await.map(drop).map_err(|error| api_error(topic, None, error))
    }

    /// Deletes a topic and its ledgers. Without `force`, [`ApiError::Busy`] while clients are connected.
    pub async fn delete_topic(&self, topic: &TopicName, force: bool) -> Result<(), ApiError> {
        self.request(topic, None, |reply| Request::Delete(force, reply)).await
    }

    /// Fails as [`Self::delete_topic`] would, but succeeds for a missing topic.
    pub async fn check_deletion(&self, topic: &TopicName, force: bool) -> Result<(), ApiError> {
        self.0.check_deletion(topic, force).await.map_err(|error| api_error(topic, None, error))
    }

    /// Deletes a topic if the deletion of its partitioned topic or namespace is decided.
    pub async fn complete_deletion(&self, topic: &TopicName) -> Result<(), ApiError> {
        self.0.complete_deletion(topic).await.map_err(|error| api_error(topic, None, error))
    }

    /// Unloads a topic, so that its clients look it up again. For a topic that is not loaded, only checks
    /// that it can be loaded.
    pub async fn unload_topic(&self, topic: &TopicName) -> Result<(), ApiError> {
        match self.0.loaded_topic(topic) {
            Some(handle) => handle.unload().await,
            None => drop(self.topic(topic).await?),
        }
        Ok(())
    }

    /// Terminates a topic and returns the position of its last message. Idempotent.
    pub async fn terminate_topic(&self, topic: &TopicName) -> Result<PartialPosition, ApiError> {
        Ok(self
            .request(topic, None, Request::Terminate)
            .await?
            .map(PartialPosition::from)
            .unwrap_or_default())
    }

    /// Drops all messages: every subscription is moved to the end and full ledgers are deleted.
    pub async fn truncate_topic(&self, topic: &TopicName) -> Result<(), ApiError> {
        self.request(topic, None, Request::Truncate).await
    }

    /// Immediately deletes the ledgers that no subscription or retention policy needs.
    pub async fn trim_topic(&self, topic: &TopicName) -> Result<(), ApiError> {
        self.request(topic, None, Request::Trim).await
    }

    /// Starts a compaction. Fails with [`ApiError::Conflict`] if one is running.
    pub async fn compact_topic(&self, topic: &TopicName) -> Result<(), ApiError> {
        self.request(topic, None, Request::Compact).await
    }

    /// The status of the latest compaction.
    pub async fn compaction_status(&self, topic: &TopicName) -> Result<CompactionStatus, ApiError> {
        Ok(self.snapshot_of(topic).await?.compaction.status)
    }

    /// Counts a subscription's delayed entries, and returns the first `limit` of them.
    pub async fn delayed_messages(
        &self,
        topic: &TopicName,
        name: &SubscriptionName,
        limit: usize,
    ) -> Result<DelayedMessages, ApiError> {
        self.request(topic, Some(name), move |reply| Request::ListDelayed(name.clone(), limit, reply)).await
    }

    /// Acknowledges an entry if it is still delayed, and returns whether it was.
    pub async fn cancel_delayed(
        &self,
        topic: &TopicName,
        name: &SubscriptionName,
        at: Position,
    ) -> Result<bool, ApiError> {
        self.request(topic, Some(name), move |reply| Request::CancelDelayed(name.clone(), at, reply)).await
    }

    /// Starts to offload all closed ledgers before a position. Fails with [`ApiError::Conflict`] if a manual
    /// offload is already running.
    pub async fn offload_topic(&self, topic: &TopicName, before: Position) -> Result<(), ApiError> {
        self.request(topic, None, |reply| Request::Offload(before, reply)).await
    }

    /// Stats of a topic.
    pub async fn topic_stats(
        &self,
        topic: &TopicName,
        options: StatsOptions,
    ) -> Result<TopicStats, ApiError> {
        topic_stats::collect(self, topic, options).await
    }

    /// Ledgers and cursors of a topic.
    pub async fn internal_stats(&self, topic: &TopicName) -> Result<InternalStats, ApiError> {
        Ok(stats::internal_stats(&self.full_snapshot(topic).await?))
    }

    /// The position of the last message.
    pub async fn last_message_id(&self, topic: &TopicName) -> Result<PartialPosition, ApiError> {
        let last = self.request(topic, None, Request::LastMessage).await?;
        Ok(last.position.map(PartialPosition::from).unwrap_or_default())
    }

    /// The position of the first message published at or after a time, or the end of the topic.
    pub async fn find_by_time(&self, topic: &TopicName, since_ms: u64) -> Result<PartialPosition, ApiError> {
        Ok(self.request(topic, None, |reply| Request::FindTime(since_ms, reply)).await?.into())
    }

    /// The position of the entry that holds a message index, or of the first entry if that one was trimmed.
    /// Fails with [`ApiError::MessageNotFound`] if no later entry exists.
    pub async fn find_by_index(&self, topic: &TopicName, index: u64) -> Result<Position, ApiError> {
        let found = self.request(topic, None, |reply| Request::FindIndex(index, reply)).await?;
        found.ok_or_else(|| ApiError::MessageNotFound(format!("Message not found for index {index}")))
    }

    /// Reads an entry. Fails with [`ApiError::MessageNotFound`] past the end or in an unknown ledger.
    pub async fn read_entry(&self, topic: &TopicName, at: Position) -> Result<StoredEntry, ApiError> {
        let entry = self.committed_entry(topic, at).await?;
        entry.map(stored).ok_or_else(|| ApiError::MessageNotFound(format!("Message {at} not found")))
    }

    /// Reads the topic's n-th entry (from 1) from the start or the end, clamped to the stored range. Returns
    /// `None` for an empty topic.
    pub async fn examine(
        &self,
        topic: &TopicName,
        from_start: bool,
        nth: u64,
    ) -> Result<Option<StoredEntry>, ApiError> {
        // A trim may remove the entry between the two requests.
        let mut missing = None;
        while let Some(at) = self.nth(topic, from_start, nth).await?.filter(|at| Some(*at) > missing) {
            if let Some(entry) = self.committed_entry(topic, at).await? {
                return Ok(Some(stored(entry)));
            }
            missing = Some(at);
        }
        Ok(None)
    }

    /// The estimated size in bytes of the entries after `from`.
    pub async fn backlog_bytes_from(
        &self,
        topic: &TopicName,
        from: PartialPosition,
    ) -> Result<u64, ApiError> {
        let entry = EntryId(from.entry.map_or(0, |entry| entry.0.saturating_add(1)));
        let from = Position::new(from.ledger.unwrap_or_default(), entry);
        self.request(topic, None, |reply| Request::SizeFrom(from, reply)).await
    }

    /// Names of the durable subscriptions, or of all on a non-persistent topic, sorted.
    pub async fn subscriptions(&self, topic: &TopicName) -> Result<Vec<String>, ApiError> {
        let snapshot = self.snapshot_of(topic).await?;
        let listed = snapshot.user_subscriptions().filter(|sub| sub.durable || !topic.is_persistent());
        Ok(listed.map(|sub| sub.name.to_string()).collect())
    }

    /// Creates a durable subscription. Fails with [`ApiError::Conflict`] if it exists.
    pub async fn create_subscription(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        at: Target,
        properties: BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        // As in Pulsar, a missing topic is created if auto-creation is allowed.
        let handle =
            self.0.topic_or_auto_create(topic).await.map_err(|error| api_error(topic, None, error))?;
        let name = subscription.clone();
        let at = positions::entry_target(&at);
        let request = |reply| Request::CreateSubscription(name, at, properties, reply);
        handle.admin(request).await.map_err(|error| api_error(topic, Some(subscription), error))
    }

    /// Deletes a subscription. Without `force`, [`ApiError::Busy`] while consumers are connected.
    pub async fn delete_subscription(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        force: bool,
    ) -> Result<(), ApiError> {
        let name = subscription.clone();
        self.request(topic, Some(subscription), |reply| Request::DeleteSubscription(name, force, reply)).await
    }

    /// Acknowledges the whole backlog.
    pub async fn skip_all(&self, topic: &TopicName, subscription: &SubscriptionName) -> Result<(), ApiError> {
        let name = subscription.clone();
        self.request(topic, Some(subscription), |reply| Request::Skip(name, None, reply)).await
    }

    /// Acknowledges the next `count` entries, or the whole backlog if it is shorter.
    pub async fn skip(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        count: u64,
    ) -> Result<(), ApiError> {
        let name = subscription.clone();
        self.request(topic, Some(subscription), |reply| Request::Skip(name, Some(count), reply)).await
    }

    /// Acknowledges entries older than `seconds`, or all entries for 0. Fails with [`ApiError::NothingToDo`]
    /// if `seconds` is positive and no entry is that old.
    pub async fn expire_by_age(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        seconds: u64,
    ) -> Result<(), ApiError> {
        let name = subscription.clone();
        let expired =
            self.request(topic, Some(subscription), |reply| Request::Expire(name, seconds, reply)).await?;
        if expired == 0 && seconds > 0 {
            return Err(ApiError::NothingToDo("no message is old enough to expire".to_owned()));
        }
        Ok(())
    }

    /// Acknowledges every entry up to and including `end`, or up to the one before it when `end` is
    /// exclusive. Fails with a conflict, and changes nothing, when `end` lies after the last entry.
    pub async fn expire_to(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        end: Target,
    ) -> Result<(), ApiError> {
        let name = subscription.clone();
        self.request(topic, Some(subscription), |reply| {
            Request::ExpireTo(name, positions::expire_limit(&end), reply)
        })
        .await
        .map(drop)
    }

    /// Moves a subscription's cursor. Its consumers reconnect.
    pub async fn reset_cursor(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        to: Target,
    ) -> Result<(), ApiError> {
        let handle = self.topic(topic).await?;
        let to = match to {
            Target::At { position, batch_index: Some(index), exclusive } => {
                let size = self.entry(topic, position).await?.map_or(0, |read| read.entry.header.messages);
                positions::batch_target(position, index, exclusive, size)
            }
            other => positions::entry_target(&other),
        };
        let name = subscription.clone();
        let sought = handle.admin(|reply| Request::Seek(name, to, reply)).await;
        sought.map_err(|error| api_error(topic, Some(subscription), error))
    }

    /// Reads the n-th entry (from 1) of the backlog without acknowledging it. Fails with
    /// [`ApiError::MessageNotFound`] if the backlog is shorter.
    pub async fn peek(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        nth: u64,
    ) -> Result<StoredEntry, ApiError> {
        let name = subscription.clone();
        let entry = self.request(topic, Some(subscription), |reply| Request::Peek(name, nth, reply)).await?;
        entry.map(stored).ok_or_else(|| ApiError::MessageNotFound("Message not found".to_owned()))
    }

    /// Counts the stored messages, or those in a part of a subscription's backlog.
    pub async fn count_messages(
        &self,
        topic: &TopicName,
        backlog: Option<(&SubscriptionName, geminga_broker_topic::BacklogRange)>,
    ) -> Result<geminga_api::MessageCount, ApiError> {
        match backlog {
            Some((name, range)) => super::message_count::unacked(self, topic, name, range).await,
            None => super::message_count::stored(self, topic).await,
        }
    }

    /// Counts the entries and messages in a subscription's backlog by reading them, starting at `from`.
    pub async fn analyze_backlog(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        from: Option<Position>,
    ) -> Result<BacklogAnalysis, ApiError> {
        backlog_analysis::analyze(self, topic, subscription, from, None).await
    }

    /// The user-defined properties of a subscription.
    pub async fn subscription_properties(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let snapshot = self.snapshot_of(topic).await?;
        let sub = snapshot.subscriptions.into_iter().find(|sub| sub.name == *subscription);
        sub.map(|sub| sub.properties).ok_or_else(|| ApiError::SubscriptionNotFound {
            topic: topic.clone(),
            subscription: subscription.clone(),
        })
    }

    /// Replaces the user-defined properties of a subscription.
    pub async fn set_subscription_properties(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        properties: BTreeMap<String, String>,
    ) -> Result<(), ApiError> {
        let name = subscription.clone();
        self.request(topic, Some(subscription), |reply| {
            Request::SetSubscriptionProperties(name, properties, reply)
        })
        .await
    }
}
