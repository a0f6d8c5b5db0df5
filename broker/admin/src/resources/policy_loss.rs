//! Counts the messages that a change of a policy would drop at once, so that the command line and the console can ask.

use super::policies::{change_topic_field, with_namespace_field};
use super::policy_table::{NAMESPACE, TOPIC};
use super::replication::to_stored;
use super::topics::{each_target, or_unused};
use super::{namespace_path, topic_path};
use crate::extract::{KnownNamespace, KnownTopic};
use crate::fan_out::{FanOut, each};
use crate::paths;
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Json, RestError, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_api::policies::{DROPPING, POLICIES, Policy, PolicyLoss};
use geminga_broker_auth::{Permission, PolicyOperation};
use geminga_broker_catalog::{
    BacklogQuota, BacklogQuotaType, DomainMode, Policies, TableRecord, TableRecords, TopicRecord,
};
use geminga_broker_rules::policies::TopicPolicies;
use geminga_common::names::TopicName;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const POLICY: Query =
    Query::new("policy", QueryKind::OneOf(DROPPING), "The policy, as the command line names it.");
const VALUE: Query =
    Query::new("value", QueryKind::Text, "Its new value as JSON. Without it, the policy is removed.");
const ON_NAMESPACE: Query = Query::flag("onNamespace", "The change is made on the topic's namespace.");
const REPLICATION: &str = "replication";
const TABLE: &str = "table";
const NO_LOSS: PolicyLoss = PolicyLoss { messages: 0, exact: true, rows: 0 };

pub(crate) fn routes() -> Vec<Route> {
    let read = PolicyOperation::Read("retention");
    vec![
        Route::new(GET, namespace_path("/policyLoss"), Permission::NamespacePolicy(read), of_namespace)
            .query(&[POLICY, VALUE])
            .doc("Count the messages that a change of a namespace's policy would drop (Geminga extension)"),
        Route::new(GET, topic_path("/policyLoss"), Permission::TopicPolicy(read), of_topic)
            .query(&[POLICY, VALUE, ON_NAMESPACE])
            .doc("Count the messages that a change of a topic's policy would drop (Geminga extension)"),
    ]
}

/// A change that has not been made.
struct Change {
    policy: &'static Policy,
    value: Option<Value>,
    /// If the policy is `replication`, the stored names of the value's clusters.
    clusters: Option<BTreeSet<String>>,
    is_on_namespace: bool,
}

impl Change {
    fn of(rest: &Rest, req: &Request, is_on_namespace: bool) -> RestResult<Self> {
        let name = req.query(POLICY).unwrap_or_default();
        let policy = POLICIES.iter().find(|policy| policy.name == name && policy.may_drop_messages());
        let unknown = || RestError::invalid(format_args!("{name:?} is not a policy that can drop messages"));
        let value = req.query(VALUE).map(serde_json::from_str::<Value>).transpose();
        let value =
            value.map_err(|error| RestError::invalid(format_args!("the value is not JSON: {error}")))?;
        let policy = policy.ok_or_else(unknown)?;
        let value = value.filter(|value| !value.is_null());
        let clusters = value.clone().filter(|_| policy.name == REPLICATION).map(typed).transpose()?;
        let clusters = clusters.map(|public| to_stored(rest, &public));
        Ok(Self { policy, value, clusters, is_on_namespace })
    }

    /// The query that asks another broker about this change.
    fn query(&self) -> String {
        let value = self.value.as_ref().map(Value::to_string);
        paths::query([
            (POLICY.name, Some(self.policy.name)),
            (VALUE.name, value.as_deref()),
            (ON_NAMESPACE.name, self.is_on_namespace.then_some("true")),
        ])
    }

    fn change_quota(
        &self,
        kind: &str,
        quotas: &mut BTreeMap<BacklogQuotaType, BacklogQuota>,
    ) -> RestResult<()> {
        let kind = typed(Value::from(kind))?;
        match self.value.clone() {
            Some(quota) => drop(quotas.insert(kind, typed(quota)?)),
            None => drop(quotas.remove(&kind)),
        }
        Ok(())
    }

    /// A namespace's policies after the change.
    fn namespace_record(&self, old: Arc<Policies>) -> RestResult<Arc<Policies>> {
        if !self.is_on_namespace {
            return Ok(old);
        }
        if let Some(replication_clusters) = self.clusters.clone() {
            return Ok(Arc::new(Policies { replication_clusters, ..Policies::clone(&old) }));
        }
        if let Some(kind) = self.policy.quota_type {
            let mut new = Policies::clone(&old);
            self.change_quota(kind, &mut new.backlog_quota_map)?;
            return Ok(Arc::new(new));
        }
        let row = NAMESPACE.iter().find(|row| Some(row.path) == self.policy.namespace_path);
        let new = with_namespace_field(&old, row.ok_or_else(RestError::unknown_path)?, self.value.clone());
        Ok(Arc::new(new.map_err(RestError::invalid)?))
    }

    /// A topic's own record after the change.
    fn topic_record(&self, old: Option<Arc<TopicRecord>>) -> RestResult<Option<Arc<TopicRecord>>> {
        if self.is_on_namespace {
            return Ok(old);
        }
        let mut new = old.as_deref().cloned().unwrap_or_default();
        if let Some(kind) = self.policy.quota_type {
            self.change_quota(kind, &mut new.policies.backlog_quotas)?;
        } else if self.policy.name == REPLICATION {
            new.policies.replication_clusters.clone_from(&self.clusters);
        } else {
            let row = TOPIC.iter().find(|row| Some(row.path) == self.policy.topic_path);
            let row = row.ok_or_else(RestError::unknown_path)?;
            change_topic_field(&mut new, row, self.value.clone()).map_err(RestError::invalid)?;
        }
        Ok(Some(Arc::new(new)))
    }

    /// The policies that a topic would have. `None` if they cannot drop anything, so that the topic need not be loaded.
    fn shortened(
        &self,
        rest: &Rest,
        topic: &TopicName,
        namespace: &Arc<Policies>,
    ) -> RestResult<Option<TopicPolicies>> {
        let resolver = rest.backend.0.policies();
        let record = self.topic_record(rest.namespaces.topic_record(&topic.base()))?;
        let mut new = resolver.preview(topic, record.clone(), namespace.clone());
        let own = record.as_ref().and_then(|record| record.policies.replication_clusters.as_ref());
        let clusters = own.unwrap_or(&namespace.replication_clusters);
        new.replication_targets
            .retain(|it| clusters.contains(&rest.namespaces.clusters().names().to_stored(it)));
        Ok((topic.is_persistent() && new.keeps_less_than(&resolver.resolve(topic))).then_some(new))
    }

    /// The loss of a topic's table. Its record has the age of its oldest data file, but not the rows of each file.
    fn of_table(
        &self,
        rest: &Rest,
        (topic, table): (&TopicName, &TableRecord),
        namespace: &Policies,
    ) -> RestResult<PolicyLoss> {
        let record = self.topic_record(rest.namespaces.topic_record(&topic.base()))?;
        let policy = record.and_then(|record| record.policies.table).or(namespace.table);
        let retention_ms = policy.map(|it| it.retention_seconds.saturating_mul(1000)).filter(|ms| *ms > 0);
        let expiry_ms =
            table.summary.oldest_ms.zip(retention_ms).map(|(oldest, age)| oldest.saturating_add(age));
        let old = TableRecords(&rest.namespaces).policy(topic).map(|it| it.retention_seconds);
        let is_changed = old != policy.map(|it| it.retention_seconds);
        let has_expired = expiry_ms.is_some_and(|ms| ms < rest.backend.0.clock().wall_ms());
        Ok(PolicyLoss { rows: if is_changed && has_expired { table.summary.rows } else { 0 }, ..NO_LOSS })
    }

    async fn count(
        &self,
        owners: FanOut<'_>,
        topic: &TopicName,
        namespace: &Arc<Policies>,
    ) -> RestResult<PolicyLoss> {
        let rest = owners.rest;
        let Some(new) = self.shortened(rest, topic, namespace)? else { return Ok(NO_LOSS) };
        or_unused(rest, topic, owners.policy_loss(topic, &self.query(), &new).await, || NO_LOSS)
    }
}

fn total(counts: Vec<PolicyLoss>) -> Json<PolicyLoss> {
    Json(counts.into_iter().fold(NO_LOSS, |sum, count| PolicyLoss {
        messages: sum.messages + count.messages,
        exact: sum.exact && count.exact,
        rows: sum.rows + count.rows,
    }))
}

async fn of_namespace(
    rest: &Rest,
    req: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<PolicyLoss>> {
    let change = &Change::of(rest, req, true)?;
    let record = &change.namespace_record(namespace.policies.clone())?;
    if change.policy.name == TABLE {
        let tables = TableRecords(&rest.namespaces).list(Some(&namespace.name));
        let losses = tables.iter().map(|(topic, table)| change.of_table(rest, (topic, table), record));
        return Ok(total(losses.collect::<Result<_, _>>()?));
    }
    let topics = rest.namespaces.topics(&namespace.name, DomainMode::Persistent).await?;
    let counts = each(topics, |topic| async move {
        match change.count(FanOut::new(rest), &topic, record).await {
            // The topic has been deleted since it was listed.
            Err(error) if error.status == StatusCode::NOT_FOUND => Ok(NO_LOSS),
            counted => counted,
        }
    });
    Ok(total(counts.await?))
}

async fn of_topic(
    rest: &Rest,
    req: &Request,
    KnownTopic(topic): &KnownTopic,
) -> RestResult<Json<PolicyLoss>> {
    let change = &Change::of(rest, req, req.flag(ON_NAMESPACE))?;
    let record = &change.namespace_record(rest.namespaces.live_policies(topic.namespace())?)?;
    if change.policy.name == TABLE {
        let table = rest.backend.1.tables().record(topic).await?.unwrap_or_default();
        return change.of_table(rest, (topic, &table), record).map(Json);
    }
    let counts =
        each_target(rest, topic, |owners, target| async move { change.count(owners, &target, record).await });
    Ok(total(counts.await?))
}
