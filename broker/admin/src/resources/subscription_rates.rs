//! The dispatch rate limit of a single subscription. It is a policy of the topic, so the subscription need
//! not exist.

use super::applied_policies::{APPLIED, GLOBAL, object, refuse_global};
use super::policies::unknown_fields;
use super::topic_path;
use crate::extract::{PolicyTopic, policies_of};
use crate::record_schemas::Stored;
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::{Permission, PolicyOperation};
use geminga_broker_catalog::{DispatchRate, TopicRecord};
use geminga_common::names::TopicName;

pub(crate) fn routes() -> Vec<Route> {
    let path = topic_path("/{subscription}/dispatchRate");
    let read = Permission::TopicPolicy(PolicyOperation::Read("subscriptionDispatchRate"));
    let write = Permission::TopicPolicy(PolicyOperation::Write("subscriptionDispatchRate"));
    vec![
        Route::new(GET, &path, read, get).query(&[APPLIED]).doc("Get the dispatch rate of one subscription"),
        Route::new(POST, &path, write, set)
            .query(&[GLOBAL])
            .body::<Stored<DispatchRate>>()
            .doc("Set the dispatch rate of one subscription"),
        Route::new(DELETE, &path, write, remove)
            .query(&[GLOBAL])
            .doc("Remove the dispatch rate of one subscription"),
        Route::other_methods::<PolicyTopic>(&path, read),
    ]
}

async fn get(
    rest: &Rest,
    req: &Request,
    PolicyTopic(topic): &PolicyTopic,
) -> RestResult<Option<Json<Stored<DispatchRate>>>> {
    let name = req.subscription()?;
    let record = rest.namespaces.topic_record(topic).unwrap_or_default();
    let mut rate = record.policies.dispatch_rate_by_subscription.get(name.as_str()).copied();
    if req.flag(APPLIED) {
        let namespace = policies_of(rest, topic.namespace())?;
        let cluster = &rest.namespaces.defaults().cluster;
        rate = rate
            .or(record.policies.subscription_dispatch_rate)
            .or(namespace.subscription_dispatch_rate.get(cluster).copied())
            .or(rest.namespaces.settings().get().topic_defaults.subscription_dispatch_rate)
            .or(Some(DispatchRate::UNLIMITED));
    }
    Ok(rate.map(|rate| Json(Stored(rate))))
}

async fn set(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    let body = req.json_required()?;
    let known = object(&DispatchRate::UNLIMITED);
    if let Some(names) = body.as_object().and_then(|given| unknown_fields(given, &known)) {
        return Err(RestError::bad_request(format!("the policy has no field named {}", names.join(", "))));
    }
    store(rest, req, topic, typed(body)?).await
}

async fn remove(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    store(rest, req, topic, None).await
}

async fn store(rest: &Rest, req: &Request, topic: &TopicName, rate: Option<DispatchRate>) -> RestResult {
    refuse_global(req)?;
    let name = req.subscription()?;
    let change = |record: &mut TopicRecord| {
        let rates = &mut record.policies.dispatch_rate_by_subscription;
        match rate {
            Some(rate) => rates.insert(name.to_string(), rate),
            None => rates.remove(name.as_str()),
        };
        Ok(())
    };
    rest.namespaces.update_topic_record(topic, change).await?;
    Ok(NoContent)
}
