//! User-defined properties of namespaces and topics.

use super::{Properties, namespace_path, topic_path};
use crate::extract::{KnownNamespace, KnownTopic};
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult, Text};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_catalog::reserved::{
    MQTT_ACTIVE_PROPERTY, MQTT_COPY_PREFIX, MQTT_COPY_RULES_MAX, MQTT_COUNT_PROPERTY, MQTT_HOLD_PROPERTIES,
    MQTT_PARTITIONS_MAX, MQTT_ROUTING_PROPERTY, MQTT_TOPIC, mqtt_copy_target,
};
use geminga_broker_catalog::{Policies, TopicRecord};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{Domain, NamespaceName, TopicName, is_topic_filter, percent_decode};
use std::collections::{BTreeMap, BTreeSet};

const KEY: Query = Query::new("key", QueryKind::Text, "The property to remove.");

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{TenantAdmin, Topic};
    use TopicOperation::{DeleteMetadata, GetMetadata, UpdateMetadata};
    let all = namespace_path("/properties");
    let one = namespace_path("/property/{key}");
    let topic = topic_path("/properties");
    vec![
        Route::new(GET, &all, TenantAdmin, get_all).doc("Get the properties of a namespace"),
        Route::new(PUT, &all, TenantAdmin, set_many)
            .optional_body::<Properties>()
            .doc("Add properties to a namespace"),
        Route::new(DELETE, &all, TenantAdmin, clear).doc("Remove all properties of a namespace"),
        Route::other_methods::<NamespaceName>(&all, TenantAdmin),
        Route::new(GET, &one, TenantAdmin, get_one).doc("Get a property of a namespace"),
        Route::new(PUT, format!("{one}/{{value}}"), TenantAdmin, set_one)
            .doc("Set a property of a namespace"),
        Route::new(DELETE, &one, TenantAdmin, remove_one).doc("Remove a property and return its value"),
        Route::other_methods::<NamespaceName>(namespace_path("/property/*"), TenantAdmin),
        Route::new(GET, &topic, Topic(GetMetadata), of_topic).doc("Get the properties of a topic"),
        Route::new(PUT, &topic, Topic(UpdateMetadata), set_on_topic)
            .query(&[KEY])
            .optional_body::<Properties>()
            .doc("Add properties to a topic"),
        Route::new(DELETE, &topic, Topic(DeleteMetadata), remove_from_topic)
            .query(&[KEY])
            .doc("Remove a property of a topic"),
        Route::other_methods::<KnownTopic>(&topic, Topic(GetMetadata)),
    ]
}

fn decoded(req: &Request, param: &str) -> RestResult<String> {
    percent_decode(req.param(param))
        .ok_or_else(|| RestError::bad_request("invalid percent-encoding in the path"))
}

async fn get_all(_: &Rest, _: &Request, namespace: &KnownNamespace) -> RestResult<Json<Properties>> {
    Ok(Json(namespace.policies.properties.clone()))
}

async fn get_one(_: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Option<Text>> {
    Ok(namespace.policies.properties.get(&decoded(req, "key")?).cloned().map(Text))
}

async fn set_many(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let added = req.properties()?;
    check_mqtt_properties(rest, name, &added).await?;
    change_namespace(rest, name, |map| map.extend(added.clone())).await
}

async fn set_one(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    let key = decoded(req, "key")?;
    let value = decoded(req, "value")?;
    check_mqtt_properties(rest, name, &Properties::from([(key.clone(), value.clone())])).await?;
    change_namespace(rest, name, |map| drop(map.insert(key.clone(), value.clone()))).await
}

/// Refuses the values that MQTT would ignore.
async fn check_mqtt_properties(rest: &Rest, name: &NamespaceName, added: &Properties) -> RestResult<()> {
    for (key, value) in added {
        if key == MQTT_ACTIVE_PROPERTY {
            check_active_partitions(rest, name, value).await?;
        } else if MQTT_HOLD_PROPERTIES.contains(&key.as_str()) && value.parse::<i64>().is_err() {
            return Err(RestError::precondition(format!("{key} must be a whole number, or -1 for no limit")));
        } else if let Some(local) = key.strip_prefix(MQTT_COPY_PREFIX) {
            check_copy_rule(rest, name, local, value, added).await?;
        }
    }
    Ok(())
}

async fn check_copy_rule(
    rest: &Rest,
    name: &NamespaceName,
    local: &str,
    filter: &str,
    added: &Properties,
) -> RestResult<()> {
    let policies = rest.namespaces.live_policies(name)?;
    let keys = policies.properties.keys().chain(added.keys()).filter(|key| key.starts_with(MQTT_COPY_PREFIX));
    let count = keys.collect::<BTreeSet<_>>().len();
    let problem = match mqtt_copy_target(name, local) {
        None => "that is no valid name for its topic".to_owned(),
        Some(_) if filter.is_empty() || !is_topic_filter(filter) => format!("{filter:?} is no valid filter"),
        Some(_) if count > MQTT_COPY_RULES_MAX => {
            format!("a namespace has at most {MQTT_COPY_RULES_MAX} rules")
        }
        Some(topic)
            if rest.namespaces.partitioned(&topic).is_none()
                && rest.namespaces.topic_stored(&topic).await? =>
        {
            "that topic exists without partitions".to_owned()
        }
        Some(_) => return Ok(()),
    };
    Err(RestError::precondition(format!("cannot copy MQTT messages to {local:?}: {problem}")))
}

async fn check_active_partitions(rest: &Rest, name: &NamespaceName, value: &str) -> RestResult<()> {
    let record = rest.namespaces.partitioned(&TopicName::new(Domain::Persistent, name.clone(), MQTT_TOPIC)?);
    let count = record.map(|it| {
        it.properties.get(MQTT_COUNT_PROPERTY).and_then(|count| count.parse().ok()).unwrap_or(it.partitions)
    });
    let most = count.unwrap_or(u32::MAX).min(MQTT_PARTITIONS_MAX);
    if !value.parse().is_ok_and(|active| (1..=most).contains(&active)) {
        return Err(RestError::precondition(format!(
            "{MQTT_ACTIVE_PROPERTY} must be a number from 1 to {most}"
        )));
    }
    super::require_level(rest, Level::MQTT_ROUTING, MQTT_ACTIVE_PROPERTY).await
}

async fn clear(rest: &Rest, _: &Request, name: &NamespaceName) -> RestResult {
    change_namespace(rest, name, BTreeMap::clear).await
}

async fn remove_one(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Option<Text>> {
    let key = &decoded(req, "key")?;
    change_namespace(rest, &namespace.name, |map| drop(map.remove(key))).await?;
    Ok(namespace.policies.properties.get(key).cloned().map(Text))
}

async fn change_namespace(
    rest: &Rest,
    name: &NamespaceName,
    mut change: impl FnMut(&mut Properties) + Send,
) -> RestResult {
    let change = |policies: &mut Policies| {
        change(&mut policies.properties);
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    Ok(NoContent)
}

async fn of_topic(rest: &Rest, _: &Request, KnownTopic(topic): &KnownTopic) -> RestResult<Json<Properties>> {
    Ok(Json(match rest.namespaces.partitioned(topic) {
        Some(record) => record.properties.clone(),
        None => rest.namespaces.topic_record(topic).map(|r| r.properties.clone()).unwrap_or_default(),
    }))
}

async fn set_on_topic(rest: &Rest, req: &Request, KnownTopic(topic): &KnownTopic) -> RestResult {
    change_topic(rest, topic, req.properties()?, req.query(KEY)).await
}

async fn remove_from_topic(rest: &Rest, req: &Request, KnownTopic(topic): &KnownTopic) -> RestResult {
    change_topic(rest, topic, Properties::new(), req.query(KEY)).await
}

/// Refuses the property with which Pulsar's clients make a topic the shadow of another, and MQTT's routing.
pub(super) fn check_topic_properties(properties: &Properties) -> RestResult<()> {
    if properties.contains_key("PULSAR.SHADOW_SOURCE") {
        return Err(RestError::not_implemented("shadow topics"));
    }
    properties.keys().try_for_each(|key| refuse_routing(key))
}

fn refuse_routing(key: &str) -> RestResult<()> {
    if key == MQTT_ROUTING_PROPERTY {
        let text =
            format!("only the broker changes {key}. Set the namespace property {MQTT_ACTIVE_PROPERTY}");
        return Err(RestError::precondition(text));
    }
    Ok(())
}

async fn change_topic(
    rest: &Rest,
    topic: &TopicName,
    added: Properties,
    removed: Option<&str>,
) -> RestResult {
    check_topic_properties(&added)?;
    removed.map_or(Ok(()), refuse_routing)?;
    if topic.local() == MQTT_TOPIC
        && (added.contains_key(MQTT_COUNT_PROPERTY) || removed == Some(MQTT_COUNT_PROPERTY))
    {
        return Err(RestError::precondition(format!(
            "only the broker sets {MQTT_COUNT_PROPERTY}. A change would end all MQTT sessions"
        )));
    }
    let change = |map: &mut Properties| {
        map.extend(added.clone());
        map.remove(removed.unwrap_or_default());
    };
    if rest.namespaces.partitioned(topic).is_some() {
        rest.namespaces.change_partitioned_properties(topic, change).await?;
    } else {
        let change = |record: &mut TopicRecord| {
            change(&mut record.properties);
            Ok(())
        };
        rest.namespaces.update_topic_record(topic, change).await?;
    }
    Ok(NoContent)
}
