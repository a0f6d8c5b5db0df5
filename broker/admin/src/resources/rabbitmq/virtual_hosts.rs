//! Virtual hosts. Each is a namespace, whose properties hold the description, the tags and the default queue type.

use super::extract::{Hosts, OwnTenant, body, check_admin, is_admin, name, namespace, words};
use super::overview::totals;
use super::replies::{self, Answer, Stored, not_found};
use super::{queues, route};
use crate::api::{ApiError, StatsOptions};
use crate::extract::Extract as _;
use crate::fan_out::{FanOut, each};
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_broker_amqp::DeleteIf;
use geminga_broker_amqp::{self as amqp, DEFAULT_TYPE_PROPERTY, Management, ROOT_PROPERTY};
use geminga_broker_catalog::reserved::DELAYED_TOPIC;
use geminga_broker_catalog::{DomainMode, NamespaceError, Policies};
use geminga_common::names::NamespaceName;
use geminga_common::names::TopicName;
use serde_json::{Value, json};
use std::time::Duration;

const DESCRIPTION: &str = "amqp.description";
const TAGS: &str = "amqp.tags";
const TEXT_BYTES_MAX: usize = 1024;
/// Longer than a broker reads the topic of delayed messages after the last delayed exchange is deleted.
const DELAYED_READER_WAIT: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "vhosts", "List the virtual hosts", list),
        route(GET, "vhosts/{vhost}", "Get a virtual host", list),
        route(PUT, "vhosts/{vhost}", "Create or change a virtual host", put),
        route(DELETE, "vhosts/{vhost}", "Delete a virtual host with its queues", delete),
    ]
}

pub(super) fn describe(rest: &Rest, host: &Management) -> Value {
    let policies = rest.namespaces.policies(host.namespace());
    let property = |name| policies.as_ref().and_then(|it| it.properties.get(name)).map(String::as_str);
    let mut described = json!({
        "description": property(DESCRIPTION).unwrap_or_default(), "tags": words(&property(TAGS).into()),
        "default_queue_type": property(DEFAULT_TYPE_PROPERTY).unwrap_or("classic"),
    });
    described["metadata"] = described.clone();
    described["name"] = host.name().into();
    described
}

async fn list(rest: &Rest, req: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut queues = queues::all(hosts).await?;
    let mut all = Vec::new();
    super::counts::add(rest, hosts, &mut queues).await;
    for host in hosts {
        let mut described = totals(queues.iter().filter(|it| it["vhost"] == host.name()));
        describe(rest, host)
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(name, value)| described[name] = value.clone());
        described["tracing"] = false.into();
        all.push(described);
    }
    if req.has_param("vhost") {
        all.pop().map(Json).ok_or_else(not_found)
    } else {
        replies::list(rest, req, all).await
    }
}

/// A user who may not change the port's `/` makes one for its own tenant.
fn own_root(rest: &Rest, name: &str, named: &NamespaceName) -> Option<NamespaceName> {
    rest.amqp.own_root(&rest.session).filter(|_| name == "/" && !is_admin(rest, named.tenant()))
}

/// The namespace that [`store`] would change.
pub(super) fn target(rest: &Rest, name: &str) -> RestResult<NamespaceName> {
    let named = namespace(rest, name)?;
    Ok(own_root(rest, name, &named).unwrap_or(named))
}

/// Returns whether the virtual host is new.
pub(super) async fn store(rest: &Rest, name: &str, given: &Value) -> RestResult<bool> {
    let named = namespace(rest, name)?;
    let own_root = own_root(rest, name, &named);
    let namespace = own_root.as_ref().unwrap_or(&named);
    check_admin(rest, namespace.tenant()).await?;
    let field = |name: &str| given.get(name).unwrap_or(&given["metadata"][name]);
    let kind = field("default_queue_type")
        .as_str()
        .filter(|it| !matches!(*it, "" | "undefined" | "classic"))
        .unwrap_or_default();
    let values = [
        (DESCRIPTION, field("description").as_str().unwrap_or_default()),
        (TAGS, &words(field("tags")).join(",")),
        (DEFAULT_TYPE_PROPERTY, kind),
    ];
    if given["tracing"] == true || given["tracing"] == "true" {
        return Err(RestError::bad_request("tracing is not supported"));
    }
    if !matches!(kind, "" | "quorum" | "stream") || values.iter().any(|(_, text)| text.len() > TEXT_BYTES_MAX)
    {
        return Err(RestError::bad_request(
            "the default queue type is classic, quorum or stream, and a text has at most 1024 bytes",
        ));
    }
    let change = |policies: &mut Policies| {
        for (name, text) in values {
            policies.properties.remove(name);
            policies.properties.extend((!text.is_empty()).then(|| (name.to_owned(), text.to_owned())));
        }
        if own_root.is_some() {
            policies.properties.insert(ROOT_PROPERTY.to_owned(), "true".to_owned());
        }
        Ok(())
    };
    let mut policies = rest.namespaces.initial_policies();
    change(&mut policies)?;
    match rest.namespaces.create_namespace(namespace, &policies).await {
        Err(NamespaceError::NamespaceExists(_)) => {
            Ok(rest.namespaces.update_policies(namespace, change).await.map(|()| own_root.is_some())?)
        }
        created => Ok(created.map(|()| true)?),
    }
}

async fn put(rest: &Rest, req: &Request, _: &()) -> RestResult<Stored> {
    store(rest, &name(req, "vhost")?, &body(req)?).await.map(Stored::of)
}

/// A topic that others use outlives its queue, so the namespace could not be deleted once the queues are gone.
async fn refuse_shared(rest: &Rest, topic: TopicName) -> RestResult<()> {
    let stats = match FanOut::new(rest).topic_stats(&topic, StatsOptions::default()).await {
        Err(ApiError::TopicNotFound(_)) => return Ok(()),
        stats => stats?,
    };
    let is_retained = rest.backend.0.policies().resolve(&topic).keeps_entries() && stats.storage_size > 0;
    if is_retained || stats.subscriptions.len() > 1 {
        return Err(RestError::bad_request(format!(
            "the topic {topic} keeps messages for a retention or for another subscription. Delete it first"
        )));
    }
    Ok(())
}

async fn delete(rest: &Rest, req: &Request, _: &OwnTenant) -> RestResult {
    let host = &Management::extract(rest, req).await?;
    let namespace = host.namespace();
    let of_queues = amqp::Queues(host).topics().await?;
    let mut others = rest.namespaces.topics(namespace, DomainMode::All).await?;
    others.retain(|it| !of_queues.contains(it));
    if let Some(topic) = others.iter().find(|it| it.local() != DELAYED_TOPIC) {
        return Err(RestError::bad_request(format!(
            "the namespace has topics that are no queues, such as {topic}. Delete them first"
        )));
    }
    each(of_queues, |topic| refuse_shared(rest, topic)).await?;
    for queue in amqp::Queues(host).list(None).await? {
        amqp::Queues(host)
            .delete_queue(queue["name"].as_str().unwrap_or_default(), DeleteIf::default())
            .await
            .or_else(|error| if error.status == 404 { Ok(()) } else { Err(error) })?;
    }
    for topic in others {
        for exchange in
            amqp::Exchanges(host).list().await?.iter().filter(|it| it["type"] == "x-delayed-message")
        {
            amqp::Exchanges(host)
                .delete_exchange(exchange["name"].as_str().unwrap_or_default(), false)
                .await?;
        }
        tokio::time::sleep(DELAYED_READER_WAIT).await;
        rest.backend.delete_topic(&topic, true).await?;
    }
    Ok(rest.namespaces.delete_namespace(namespace).await.map(|()| NoContent)?)
}
