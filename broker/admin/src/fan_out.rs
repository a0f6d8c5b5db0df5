//! Operations on the partitions of a topic or the topics of a namespace, whichever brokers own them.
//!
//! An operation runs on this broker if that owns the topic. Otherwise it becomes the REST request for that single
//! topic, which the owner authorizes like any other.

use crate::api::{ApiError, ApiFuture, PartialPosition, StatsOptions, Target};
use crate::backend::message_count;
use crate::browse::{self, PageRequest, Redriven};
use crate::concurrent::try_buffered;
use crate::forward::{self, Call};
use crate::position::PositionBody;
use crate::response::{RestResult, Retry, message_id};
use crate::state::Rest;
use crate::stats::TopicStats;
use crate::{explain, paths};
use axum::http::{Method, Response, StatusCode};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_api::policies::PolicyLoss;
use geminga_api::{Diagnosis, InternalStats, MessageId, MessagePage, RedriveRequest, RedriveResult};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_topic::AdminRequest;
use geminga_common::names::{SubscriptionName, TopicName};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The most topics that one request works on at a time.
const CONCURRENCY: usize = 32;

type ApiResult<T = ()> = Result<T, ApiError>;

/// Runs `operation` on several topics at a time, and returns the results in the order of `topics`. After a
/// failure it starts no further topic, and waits for those in progress.
pub(crate) fn each<'a, I, T: Send + 'static, F: Future<Output = RestResult<T>> + Send + 'a>(
    topics: impl IntoIterator<Item = I, IntoIter: Send + 'a>,
    operation: impl Fn(I) -> F + Send + 'a,
) -> BoxFuture<'a, RestResult<Vec<T>>> {
    try_buffered(CONCURRENCY, topics.into_iter().map(operation))
}

fn is_in_use(stats: &TopicStats) -> bool {
    let has_consumers = stats.subscriptions.values().any(|subscription| !subscription.consumers.is_empty());
    has_consumers || !stats.publishers.is_empty() || !stats.replication.is_empty()
}

/// The REST form of an operation on one topic.
struct RestCall<'a> {
    method: Method,
    subscription: Option<&'a SubscriptionName>,
    /// A subscription that the query names.
    in_query: Option<&'a SubscriptionName>,
    /// The rest of the path after the topic or subscription, and the query.
    suffix: String,
    body: Option<Value>,
}

impl<'a> RestCall<'a> {
    fn new(method: Method, suffix: impl Into<String>) -> Self {
        Self { method, subscription: None, in_query: None, suffix: suffix.into(), body: None }
    }

    fn on(self, subscription: &'a SubscriptionName) -> Self {
        Self { subscription: Some(subscription), ..self }
    }

    fn body(self, body: Value) -> Self {
        Self { body: Some(body), ..self }
    }

    fn to_call(&self, topic: &TopicName) -> Call {
        let subscription = self.subscription.map(paths::subscription).unwrap_or_default();
        let target = format!("{}{subscription}{}", paths::topic(topic), self.suffix);
        Call::new(self.method.clone(), target, self.body.as_ref())
    }

    /// Converts the owner's response to the result that the operation would have had on this broker.
    fn result<T: DeserializeOwned>(&self, topic: &TopicName, response: &Response<Bytes>) -> ApiResult<T> {
        if response.status().is_success() {
            let body = if response.body().is_empty() { b"null" } else { &response.body()[..] };
            let unreadable = |error| ApiError::Internal(format!("invalid response for {topic}: {error}"));
            return serde_json::from_slice(body).map_err(unreadable);
        }
        Err(self.error(topic, response))
    }

    fn error(&self, topic: &TopicName, response: &Response<Bytes>) -> ApiError {
        let topic = topic.clone();
        let reason = forward::reason(response);
        match (response.status(), self.subscription.or(self.in_query).cloned()) {
            (StatusCode::NOT_FOUND, Some(subscription)) => {
                ApiError::SubscriptionNotFound { topic, subscription }
            }
            (StatusCode::NOT_FOUND, None) => ApiError::TopicNotFound(topic),
            (StatusCode::BAD_REQUEST, _) => ApiError::Invalid(reason),
            (StatusCode::CONFLICT, _) => ApiError::Conflict(reason),
            (StatusCode::PRECONDITION_FAILED, _) => ApiError::Precondition(reason),
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) => ApiError::Forbidden(reason),
            (StatusCode::METHOD_NOT_ALLOWED, _) => ApiError::NotAllowed(reason),
            (StatusCode::NOT_IMPLEMENTED, _) => ApiError::NotSupported(reason),
            (StatusCode::PAYLOAD_TOO_LARGE, _) => ApiError::TooLarge(reason),
            (StatusCode::SERVICE_UNAVAILABLE, _) => ApiError::Unavailable(reason),
            _ => ApiError::Internal(reason),
        }
    }
}

/// The operations of [`crate::Backend`] that one request applies to several topics. All but
/// the redrive are idempotent.
#[derive(Clone, Copy)]
pub(crate) struct FanOut<'a> {
    pub(crate) rest: &'a Rest,
    /// Unset for a request about a single topic, which is redirected or forwarded as a whole.
    forwards: bool,
}

impl<'a> FanOut<'a> {
    /// For a request about several topics.
    pub(crate) fn new(rest: &'a Rest) -> Self {
        Self { rest, forwards: true }
    }

    /// For a request about one topic. Its operations run only on this broker.
    pub(crate) fn single(rest: &'a Rest) -> Self {
        Self { rest, forwards: false }
    }

    async fn run<'b, T: DeserializeOwned>(
        self,
        topic: &TopicName,
        remote: RestCall<'_>,
        local: &(dyn Fn() -> ApiFuture<'b, T> + Sync),
    ) -> ApiResult<T> {
        let Rest { forwarder, session, .. } = self.rest;
        let unavailable = |reason: String| Err(ApiError::Unavailable(format!("{reason} ({topic})")));
        // The outer error is the reason for another attempt.
        let attempt = || async {
            match local().await {
                result if !self.forwards => Ok(result),
                Err(ApiError::Moving(reason)) => Err(reason),
                Err(ApiError::NotOwner(owner)) => {
                    match forwarder.send(&owner, session, &remote.to_call(topic)).await {
                        Ok(response) => Ok(remote.result(topic, &response)),
                        Err(error) if error.retry == Retry::Never => Ok(unavailable(error.reason)),
                        Err(error) => Err(error.reason),
                    }
                }
                result => Ok(result),
            }
        };
        forwarder.retry(|_| true, attempt).await.unwrap_or_else(unavailable)
    }

    /// Succeeds also if the topic exists.
    pub(crate) async fn create_topic(self, topic: &TopicName) -> ApiResult {
        match self
            .run(topic, RestCall::new(Method::PUT, ""), &|| self.rest.backend.create_topic(topic).boxed())
            .await
        {
            Err(ApiError::Conflict(_)) if self.rest.namespaces.check_exists(topic).await.is_ok() => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn delete_topic(self, topic: &TopicName, force: bool) -> ApiResult {
        let remote = RestCall::new(Method::DELETE, format!("?force={force}"));
        self.run(topic, remote, &|| self.rest.backend.delete_topic(topic, force).boxed()).await
    }

    /// Fails if the topic would refuse its deletion.
    pub(crate) async fn check_deletion(self, topic: &TopicName, force: bool) -> ApiResult {
        let remote = RestCall::new(Method::GET, format!("/deletionCheck?force={force}"));
        match self.run(topic, remote, &|| self.rest.backend.check_deletion(topic, force).boxed()).await {
            // A broker of release 0.4 lacks the route.
            Err(ApiError::TopicNotFound(_)) if force => Ok(()),
            Err(ApiError::TopicNotFound(_)) => match self.topic_stats(topic, StatsOptions::default()).await {
                Ok(stats) if is_in_use(&stats) => Err(ApiError::Busy(
                    "Topic has active producers/subscriptions, or is replicated".to_owned(),
                )),
                Ok(_) | Err(ApiError::TopicNotFound(_)) => Ok(()),
                Err(error) => Err(error),
            },
            checked => checked,
        }
    }

    /// Deletes a topic whose partitioned topic or namespace is being deleted.
    pub(crate) async fn complete_deletion(self, topic: &TopicName) -> ApiResult {
        let remote = RestCall::new(Method::DELETE, "?force=true&decided=true");
        match self.run(topic, remote, &|| self.rest.backend.complete_deletion(topic).boxed()).await {
            Err(ApiError::TopicNotFound(_)) => Ok(()),
            deleted => deleted,
        }
    }

    /// Counts what `policies` would drop. `query` is the REST form of the change that leads to them.
    pub(crate) async fn policy_loss(
        self,
        topic: &TopicName,
        query: &str,
        policies: &TopicPolicies,
    ) -> ApiResult<PolicyLoss> {
        let remote = RestCall::new(Method::GET, format!("/policyLoss{query}"));
        let local = || message_count::dropped_under(&self.rest.backend, topic, policies).boxed();
        match self.run(topic, remote, &local).await {
            Err(ApiError::TopicNotFound(_))
                if self.rest.namespaces.topic_stored(topic).await.unwrap_or(true) =>
            {
                Err(ApiError::Unavailable(format!(
                    "the owner of {topic} cannot count, as it runs an older release"
                )))
            }
            counted => counted,
        }
    }

    pub(crate) async fn unload_topic(self, topic: &TopicName) -> ApiResult {
        self.run(topic, RestCall::new(Method::PUT, "/unload"), &|| {
            self.rest.backend.unload_topic(topic).boxed()
        })
        .await
    }

    pub(crate) async fn truncate_topic(self, topic: &TopicName) -> ApiResult {
        let remote = RestCall::new(Method::DELETE, "/truncate");
        self.run(topic, remote, &|| self.rest.backend.truncate_topic(topic).boxed()).await
    }

    pub(crate) async fn compact_topic(self, topic: &TopicName) -> ApiResult {
        self.run(topic, RestCall::new(Method::PUT, "/compaction"), &|| {
            self.rest.backend.compact_topic(topic).boxed()
        })
        .await
    }

    pub(crate) async fn trim_topic(self, topic: &TopicName) -> ApiResult {
        self.run(topic, RestCall::new(Method::POST, "/trim"), &|| self.rest.backend.trim_topic(topic).boxed())
            .await
    }

    /// Terminates a topic. With `create`, a topic that was never used is created first, so that it can be
    /// stored as terminated.
    pub(crate) async fn terminate_topic(self, topic: &TopicName, create: bool) -> ApiResult<MessageId> {
        let local = || self.terminate_here(topic, create).map(|last| last.map(message_id)).boxed();
        self.run(topic, RestCall::new(Method::POST, "/terminate"), &local).await
    }

    async fn terminate_here(self, topic: &TopicName, create: bool) -> ApiResult<PartialPosition> {
        let broker = &self.rest.backend;
        match broker.terminate_topic(topic).await {
            Err(ApiError::TopicNotFound(_)) if create => {}
            other => return other,
        }
        match broker.create_topic(topic).await {
            Ok(()) | Err(ApiError::Conflict(_)) => broker.terminate_topic(topic).await,
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn topic_stats(self, topic: &TopicName, options: StatsOptions) -> ApiResult<TopicStats> {
        let suffix = format!(
            "/stats?excludePublishers={}&excludeConsumers={}&subscriptionBacklogSize={}&getEarliestTimeInBacklog={}\
             &extended={}&groups=false",
            options.exclude_publishers,
            options.exclude_consumers,
            options.subscription_backlog_size,
            options.earliest_time_in_backlog,
            options.extended
        );
        self.run(topic, RestCall::new(Method::GET, suffix), &|| {
            self.rest.backend.topic_stats(topic, options).boxed()
        })
        .await
    }

    pub(crate) async fn internal_stats(self, topic: &TopicName) -> ApiResult<InternalStats> {
        let remote = RestCall::new(Method::GET, "/internalStats");
        self.run(topic, remote, &|| self.rest.backend.internal_stats(topic).boxed()).await
    }

    pub(crate) async fn explain(
        self,
        topic: &TopicName,
        only: Option<&SubscriptionName>,
    ) -> ApiResult<Diagnosis> {
        let query =
            paths::query([("subscription", only.map(SubscriptionName::as_str)), ("groups", Some("false"))]);
        let remote = RestCall { in_query: only, ..RestCall::new(Method::GET, format!("/explain{query}")) };
        self.run(topic, remote, &|| explain::topic(&self.rest.backend, topic, only).boxed()).await
    }

    /// Reads a page of messages. `query` is the REST form of `request`.
    pub(crate) async fn browse(
        self,
        topic: &TopicName,
        query: &str,
        request: &PageRequest<'_>,
    ) -> ApiResult<MessagePage> {
        let remote = RestCall {
            in_query: request.subscription,
            ..RestCall::new(Method::GET, format!("/messages{query}"))
        };
        self.run(topic, remote, &|| browse::read_page(&self.rest.backend, topic, request).boxed()).await
    }

    /// Sends a redrive to a partition's owner once, because it is not idempotent.
    pub(crate) async fn redrive_on(
        self,
        owner: &Member,
        topic: &TopicName,
        name: &SubscriptionName,
        request: &RedriveRequest,
    ) -> RestResult<RedriveResult> {
        let remote = RestCall::new(Method::POST, "/redrive").on(name).body(json!(request));
        let response = self.rest.forwarder.send(owner, &self.rest.session, &remote.to_call(topic)).await?;
        Ok(remote.result(topic, &response)?)
    }

    /// Acknowledges redriven messages durably.
    pub(crate) async fn record_redriven(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        all: &[Redriven],
    ) -> ApiResult {
        let remote = RestCall::new(Method::POST, "/redriven").on(name).body(json!(all));
        let request =
            move |reply| AdminRequest::Ack(name.clone(), all.iter().map(Redriven::acked_id).collect(), reply);
        self.run(topic, remote, &|| self.rest.backend.request(topic, Some(name), request)).await
    }

    pub(crate) async fn subscriptions(self, topic: &TopicName) -> ApiResult<Vec<String>> {
        let remote = RestCall::new(Method::GET, "/subscriptions");
        self.run(topic, remote, &|| self.rest.backend.subscriptions(topic).boxed()).await
    }

    pub(crate) async fn create_subscription(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        at: &PositionBody,
    ) -> ApiResult {
        let local =
            || self.rest.backend.create_subscription(topic, name, at.start(), at.properties.clone()).boxed();
        self.run(topic, RestCall::new(Method::PUT, "").on(name).body(at.to_json()), &local).await
    }

    pub(crate) async fn delete_subscription(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        force: bool,
    ) -> ApiResult {
        let remote = RestCall::new(Method::DELETE, format!("?force={force}")).on(name);
        self.run(topic, remote, &|| self.rest.backend.delete_subscription(topic, name, force).boxed()).await
    }

    pub(crate) async fn skip_all(self, topic: &TopicName, name: &SubscriptionName) -> ApiResult {
        let remote = RestCall::new(Method::POST, "/skip_all").on(name);
        self.run(topic, remote, &|| self.rest.backend.skip_all(topic, name).boxed()).await
    }

    /// Returns whether the subscription had anything to expire.
    pub(crate) async fn expire_by_age(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        seconds: u64,
    ) -> ApiResult<bool> {
        let remote = RestCall::new(Method::POST, format!("/expireMessages/{seconds}")).on(name);
        match self.run(topic, remote, &|| self.rest.backend.expire_by_age(topic, name, seconds).boxed()).await
        {
            // Another broker's answer is a plain 409.
            Err(ApiError::NothingToDo(_) | ApiError::Conflict(_)) => Ok(false),
            other => other.map(|()| true),
        }
    }

    pub(crate) async fn reset_to_time(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        ms: u64,
    ) -> ApiResult {
        let remote = RestCall::new(Method::POST, format!("/resetcursor/{ms}")).on(name);
        self.run(topic, remote, &|| self.rest.backend.reset_cursor(topic, name, Target::Time(ms)).boxed())
            .await
    }

    pub(crate) async fn set_replicated(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        on: bool,
    ) -> ApiResult {
        let remote = RestCall::new(Method::POST, "/replicatedSubscriptionStatus").on(name).body(json!(on));
        let request = move |reply| AdminRequest::SetReplicated(name.clone(), on, reply);
        self.run(topic, remote, &|| self.rest.backend.request(topic, Some(name), request)).await
    }

    pub(crate) async fn subscription_properties(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
    ) -> ApiResult<BTreeMap<String, String>> {
        let remote = RestCall::new(Method::GET, "/properties").on(name);
        self.run(topic, remote, &|| self.rest.backend.subscription_properties(topic, name).boxed()).await
    }

    pub(crate) async fn set_subscription_properties(
        self,
        topic: &TopicName,
        name: &SubscriptionName,
        properties: &BTreeMap<String, String>,
    ) -> ApiResult {
        let local = || self.rest.backend.set_subscription_properties(topic, name, properties.clone()).boxed();
        self.run(topic, RestCall::new(Method::PUT, "/properties").on(name).body(json!(properties)), &local)
            .await
    }
}
