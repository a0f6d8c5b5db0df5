//! Policies of namespaces and topics. Each row of `policy_table` yields routes to read, set and remove it.
//!
//! A value is set by writing its JSON field and deserializing the record again, so the record's lenient
//! parsing applies to every policy.

use super::applied_policies::{APPLIED, GLOBAL, inherited, object, refuse_global};
use super::ledger_placement::check_persistence;
use super::offload_policies::{check_object_store, sync_offload_fields};
use super::policy_checks::{Check, check, check_table_topic, check_tables_ready};
use super::policy_table::{NAMESPACE, Row, TOPIC};
use super::{namespace_path, topic_path};
use crate::enforced_policies;
use crate::extract::{KnownNamespace, PolicyTopic};
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Either, Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::{ALL_POLICIES, Permission, PolicyOperation};
use geminga_broker_catalog::{
    AutoSubscriptionCreation, NamespaceError, Policies, TopicPolicies, TopicRecord, kafka_configs,
    lenient_json,
};
use geminga_common::names::{NamespaceName, TopicName};
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Map, Value, json};

/// The topic policies whose value can be a query parameter of the same name.
const IN_QUERY: [Query; 2] = [
    Query::new("messageTTL", QueryKind::Integer, "The TTL in seconds, instead of a body."),
    Query::new("subscriptionExpirationTime", QueryKind::Integer, "The time in minutes, instead of a body."),
];

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{NamespacePolicy, TopicPolicy};
    use PolicyOperation::Write;
    let mut routes = vec![
        Route::new(
            DELETE,
            namespace_path("/removeOffloadPolicies"),
            NamespacePolicy(Write("offloadPolicies")),
            remove_offload_policies,
        )
        .doc("Remove the offload policies of a namespace"),
        Route::new(DELETE, topic_path("/policies"), TopicPolicy(Write(ALL_POLICIES)), clear_topic)
            .doc("Remove all policies of a topic"),
        Route::unsupported::<PolicyTopic>(
            PUT,
            topic_path("/shadowTopics"),
            TopicPolicy(Write("shadowTopics")),
            "shadow topics",
        ),
    ];
    routes.extend(NAMESPACE.iter().flat_map(namespace_routes));
    routes.extend(TOPIC.iter().flat_map(topic_routes));
    routes
}

fn namespace_routes(row: &Row) -> Vec<Route> {
    let name = row.path;
    let path = namespace_path(&format!("/{{policy:{}}}", row.path));
    let read = Permission::NamespacePolicy(PolicyOperation::Read(name));
    let write = Permission::NamespacePolicy(PolicyOperation::Write(name));
    let mut set = Route::new(if row.put { PUT } else { POST }, &path, write, set_on_namespace)
        .body_schema(row.schema, true);
    // An unenforced policy can only be turned off, so the OpenAPI document omits the route that sets it.
    if enforced_policies::NAMESPACE.contains(&name) {
        set = set.doc(format!("Set the {name} policy of a namespace"));
    }
    let get = Route::new(GET, &path, read, of_namespace).response_schema(row.schema);
    let mut routes = vec![get.doc(format!("Get the {name} policy of a namespace")), set];
    if row.deletable {
        let remove = Route::new(DELETE, &path, write, remove_from_namespace);
        routes.push(remove.doc(format!("Remove the {name} policy of a namespace")));
    }
    routes.push(Route::other_methods::<KnownNamespace>(&path, read));
    routes
}

fn topic_routes(row: &Row) -> Vec<Route> {
    let name = row.path;
    let path = topic_path(&format!("/{{policy:{}}}", row.path));
    let read = Permission::TopicPolicy(PolicyOperation::Read(name));
    let write = Permission::TopicPolicy(PolicyOperation::Write(name));
    let in_query = IN_QUERY.into_iter().find(|parameter| parameter.name == name);
    let mut set = Route::new(if row.put { PUT } else { POST }, &path, write, set_on_topic)
        .query(&[GLOBAL])
        .query(in_query.as_slice())
        .body_schema(row.schema, in_query.is_none());
    if enforced_policies::TOPIC.contains(&name) {
        set = set.doc(format!("Set the {name} policy of a topic"));
    }
    vec![
        Route::new(GET, &path, read, of_topic)
            .query(&[APPLIED])
            .response_schema(row.schema)
            .doc(format!("Get the {name} policy of a topic")),
        set,
        Route::new(DELETE, &path, write, remove_from_topic)
            .query(&[GLOBAL])
            .doc(format!("Remove the {name} policy of a topic")),
        Route::other_methods::<PolicyTopic>(&path, read),
    ]
}

fn find(table: &'static [Row], path: &str) -> RestResult<&'static Row> {
    table.iter().find(|row| row.path == path).ok_or_else(RestError::unknown_path)
}

/// Returns a copy of a policies record with one JSON field set or removed.
fn with_field<T: Serialize + DeserializeOwned>(
    record: &T,
    field: &str,
    value: Option<Value>,
) -> Result<T, serde_json::Error> {
    let mut map = object(record);
    match &value {
        Some(value) => map.insert(field.to_owned(), value.clone()),
        None => map.remove(field),
    };
    let changed = serde_json::from_value(Value::Object(map))?;
    if let (Some(Value::Object(given)), Some(Value::Object(taken))) = (&value, object(&changed).get(field))
        && let Some(names) = unknown_fields(given, taken)
    {
        return Err(serde_json::Error::custom(format!("the policy has no field named {}", names.join(", "))));
    }
    Ok(changed)
}

/// A namespace's policies with one of them set or removed.
pub(super) fn with_namespace_field(
    policies: &Policies,
    row: &Row,
    value: Option<Value>,
) -> Result<Policies, serde_json::Error> {
    let mut changed = with_field(policies, row.field, value)?;
    sync_offload_fields(&mut changed, row.field);
    Ok(changed)
}

/// Sets or removes one policy in a topic's record.
pub(super) fn change_topic_field(
    record: &mut TopicRecord,
    row: &Row,
    value: Option<Value>,
) -> Result<(), serde_json::Error> {
    record.policies = with_field(&record.policies, row.field, value)?;
    match row.field {
        "retention" => kafka_configs::retention_replaced(record),
        "compaction_threshold" => kafka_configs::threshold_replaced(record),
        _ => {}
    }
    Ok(())
}

/// Returns the field names of a submitted policy if none of them is known, so that it can be refused.
///
/// Pulsar ignores unknown fields so that newer tools work. But a policy with only misspelt fields would be
/// reset to its defaults, and resetting retention deletes messages.
pub(super) fn unknown_fields<'g>(
    given: &'g Map<String, Value>,
    taken: &Map<String, Value>,
) -> Option<Vec<&'g str>> {
    let given = || given.iter().filter(|(_, value)| !value.is_null());
    for (name, value) in given() {
        // Per-cluster policies are nested one level deeper.
        if let (Value::Object(given), Some(Value::Object(taken))) = (value, taken.get(name))
            && let Some(names) = unknown_fields(given, taken)
        {
            return Some(names);
        }
    }
    let names: Vec<&str> = given().map(|(name, _)| name.as_str()).collect();
    let known = names.iter().any(|name| taken.contains_key(*name));
    (!known && !names.is_empty()).then_some(names)
}

/// Refuses a policy value whose JSON type is wrong for that policy.
fn check_type(policies: &Policies, row: &Row, value: &Value) -> Result<(), RestError> {
    if row.per_cluster {
        return Ok(());
    }
    let changed = with_field::<Policies>(policies, row.field, Some(value.clone()));
    changed.map(drop).map_err(|error| RestError::bad_request(error.to_string()))
}

/// Whether the value turns the policy off, which is accepted even for an unenforced policy.
fn is_off(row: &Row, value: &Value) -> bool {
    match row.check {
        Check::NotNegative(_) | Check::SubscriptionExpiration | Check::MessageSize => {
            lenient_json::integer(value) == Some(0)
        }
        _ => match value {
            Value::Bool(on) => !on,
            // The default strategy, which the Go client sends with every new namespace.
            Value::String(name) => row.path == "schemaAutoUpdateCompatibilityStrategy" && name == "Full",
            Value::Number(n) => n.as_f64().is_some_and(|n| n < 0.0),
            _ => false,
        },
    }
}

fn refuse_unenforced(list: &[&str], row: &Row, value: &Value) -> Result<(), RestError> {
    if list.contains(&row.path) || is_off(row, value) {
        return Ok(());
    }
    Err(RestError::not_implemented(format!(
        "setting the {} policy, which the broker does not enforce",
        row.path
    )))
}

/// Validates a new value of a policy. `enforced` lists the enforced policies of the namespace or topic.
async fn check_value(
    rest: &Rest,
    tenant: &str,
    enforced: &[&str],
    row: &Row,
    value: &Value,
) -> Result<(), RestError> {
    check_object_store(rest, tenant, row.path, value, is_off(row, value))?;
    refuse_unenforced(enforced, row, value)?;
    check(rest, row.check, value)?;
    if matches!(row.check, Check::Table) {
        check_tables_ready(rest, value["enabled"] != false).await?;
    }
    Ok(())
}

/// The value in a request that sets a policy.
fn submitted(req: &Request, row: &Row) -> RestResult<Value> {
    match row.path {
        // Pulsar's clients turn this policy on by a request without a value.
        "dispatcherPauseOnAckStatePersistent" => Ok(Value::Bool(req.body().trim_ascii() != b"false")),
        // They remove this one in the same way.
        "deduplicationSnapshotInterval" if !req.has_body() => Ok(Value::Null),
        _ => req.json_required(),
    }
}

async fn of_namespace(
    rest: &Rest,
    req: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Either<Option<Json<Value>>, NoContent>> {
    let row = find(NAMESPACE, req.param("policy"))?;
    let cluster = &rest.namespaces.defaults().cluster;
    let field = object(&*namespace.policies).remove(row.field);
    let field = if row.per_cluster { field.and_then(|map| map.get(cluster).cloned()) } else { field };
    let default = match row.path {
        "maxTopicsPerNamespace" => Some(json!(0)),
        "isAllowAutoUpdateSchema" => Some(json!(rest.namespaces.settings().get().schema_auto_update)),
        "dispatcherPauseOnAckStatePersistent" => Some(json!(false)),
        "schemaAutoUpdateCompatibilityStrategy" if field.is_none() => return Ok(Either::Right(NoContent)),
        _ => None,
    };
    Ok(Either::Left(field.or(default).map(Json)))
}

async fn set_on_namespace(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    let row = find(NAMESPACE, req.param("policy"))?;
    let value = submitted(req, row)?;
    // Setting null removes the policy, as in Pulsar.
    if value.is_null() {
        return set_field(rest, &namespace.name, row, None).await;
    }
    if !enforced_policies::NAMESPACE.contains(&row.path) {
        check_type(&namespace.policies, row, &value)?;
    }
    check_value(rest, namespace.name.tenant().as_str(), enforced_policies::NAMESPACE, row, &value).await?;
    let cluster = &rest.namespaces.defaults().cluster;
    let value = if row.per_cluster { json!({ cluster: value }) } else { value };
    set_field(rest, &namespace.name, row, Some(value)).await
}

async fn remove_from_namespace(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult {
    set_field(rest, &namespace.name, find(NAMESPACE, req.param("policy"))?, None).await
}

async fn remove_offload_policies(rest: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult {
    set_field(rest, &namespace.name, find(NAMESPACE, "offloadPolicies")?, None).await
}

async fn set_field(rest: &Rest, name: &NamespaceName, row: &'static Row, value: Option<Value>) -> RestResult {
    if row.path == "persistence" {
        check_persistence(rest, name, value.clone().map(typed).transpose()?.as_ref()).await?;
    }
    let mut invalid = None;
    let outcome = rest.namespaces.update_policies(name, |policies| {
        match with_namespace_field(policies, row, value.clone()) {
            Ok(changed) => {
                rest.audit_values(object(policies).get(row.field), object(&changed).get(row.field));
                *policies = changed;
            }
            Err(error) => {
                invalid = Some(error.to_string());
                return Err(NamespaceError::Refused("invalid policy value"));
            }
        }
        Ok(())
    });
    let outcome = outcome.await;
    if let Some(reason) = invalid {
        return Err(RestError::bad_request(reason));
    }
    outcome?;
    Ok(NoContent)
}

async fn of_topic(
    rest: &Rest,
    req: &Request,
    PolicyTopic(topic): &PolicyTopic,
) -> RestResult<Option<Json<Value>>> {
    let row = find(TOPIC, req.param("policy"))?;
    let own = rest.namespaces.topic_record(topic).and_then(|record| {
        let of_namespace = rest.namespaces.policies(topic.namespace()).and_then(|it| it.retention_policies);
        let retention = kafka_configs::own_retention(&record, of_namespace);
        object(&TopicPolicies { retention, ..record.policies.clone() }).remove(row.field)
    });
    let applied = || if req.flag(APPLIED) { inherited(rest, topic, row) } else { None };
    let unset = || (row.path == "subscriptionTypesEnabled").then(|| json!([]));
    Ok(own.or_else(applied).or_else(unset).map(|value| match value {
        Value::Bool(flag) if row.path == "autoSubscriptionCreation" => {
            Json(json!({ "allowAutoSubscriptionCreation": flag }))
        }
        value => Json(value),
    }))
}

async fn set_on_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    let row = find(TOPIC, req.param("policy"))?;
    let in_query = IN_QUERY.iter().find(|parameter| parameter.name == row.path);
    let value = match in_query.and_then(|parameter| req.query(*parameter)) {
        Some(text) => Value::from(text),
        None => submitted(req, row)?,
    };
    if value.is_null() {
        return set_topic_field(rest, req, topic, row, None).await;
    }
    if matches!(row.check, Check::Table) {
        check_table_topic(topic)?;
    }
    check_value(rest, topic.tenant().as_str(), enforced_policies::TOPIC, row, &value).await?;
    // A topic's record holds only the flag of this policy.
    let value = match value {
        Value::Object(fields) if row.path == "autoSubscriptionCreation" => {
            let policy: AutoSubscriptionCreation = typed(Value::Object(fields.clone()))?;
            if let Some(names) = unknown_fields(&fields, &object(&policy)) {
                return Err(RestError::bad_request(format!(
                    "the policy has no field named {}",
                    names.join(", ")
                )));
            }
            policy.allow_auto_subscription_creation.into()
        }
        other => other,
    };
    set_topic_field(rest, req, topic, row, Some(value)).await
}

async fn remove_from_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    set_topic_field(rest, req, topic, find(TOPIC, req.param("policy"))?, None).await
}

async fn set_topic_field(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
    row: &Row,
    value: Option<Value>,
) -> RestResult {
    refuse_global(req)?;
    if let Some(value) = value.as_ref().filter(|_| row.path == "persistence") {
        check_persistence(rest, topic.namespace(), Some(&typed(value.clone())?)).await?;
    }
    let mut invalid = None;
    let outcome = rest.namespaces.update_topic_record(topic, |record| {
        let old = object(&record.policies).remove(row.field);
        if let Err(error) = change_topic_field(record, row, value.clone()) {
            invalid = Some(error.to_string());
            return Err(NamespaceError::Refused("invalid policy value"));
        }
        rest.audit_values(old.as_ref(), object(&record.policies).get(row.field));
        Ok(())
    });
    let outcome = outcome.await;
    if let Some(reason) = invalid {
        return Err(RestError::bad_request(reason));
    }
    outcome?;
    Ok(NoContent)
}

async fn clear_topic(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult {
    let clear = |record: &mut TopicRecord| {
        rest.audit_values(Some(&record.policies), None);
        record.policies = TopicPolicies::default();
        Ok(())
    };
    rest.namespaces.update_topic_record(topic, clear).await?;
    super::replication::announce(rest, topic.namespace(), Some(topic)).await?;
    Ok(NoContent)
}

/// Fields of a namespace's policies record that `policy_table` does not list, but that may be set when the
/// namespace is created.
const OTHERS: &[&str] = &[
    "allowed_clusters",     // checked by the caller
    "auth_policies",        // stored, as in Pulsar with authorization off
    "backlog_quota_map",    // enforced
    "bundles",              // checked by the caller
    "deleted",              // cleared by the caller
    "properties",           // only stored
    "replication_clusters", // checked by the caller
];

/// A key of a per-cluster policy that is not this cluster's name. Its value would never take effect.
fn other_cluster<'v>(rest: &Rest, by_cluster: &'v Value) -> Option<&'v String> {
    by_cluster.as_object()?.keys().find(|cluster| **cluster != rest.namespaces.defaults().cluster)
}

/// Validates the policies of a new namespace, and refuses any that is not enforced.
pub(super) async fn check_all(rest: &Rest, tenant: &str, policies: &Policies) -> Result<(), RestError> {
    let given = object(policies);
    let empty = object(&Policies::default());
    for (field, value) in given.iter().filter(|(field, value)| empty.get(*field) != Some(value)) {
        match NAMESPACE.iter().find(|row| row.field == field) {
            Some(row) => {
                check_value(rest, tenant, enforced_policies::NAMESPACE, row, value).await?;
                if let Some(other) = other_cluster(rest, value).filter(|_| row.per_cluster) {
                    let other = rest.namespaces.clusters().names().to_public(other);
                    return Err(RestError::precondition(format!(
                        "{field} names the cluster {other}; only this cluster's rates can be set here"
                    )));
                }
            }
            None if field == "resource_group_name" => {
                return Err(RestError::precondition(
                    "resource_group_name cannot be set when a namespace is created. A super user can attach \
                     the namespace afterwards with POST .../resourcegroup/{name}.",
                ));
            }
            None if OTHERS.contains(&field.as_str()) => {}
            None => {
                return Err(RestError::not_implemented(format!(
                    "setting {field}, which the broker does not enforce"
                )));
            }
        }
    }
    Ok(())
}
