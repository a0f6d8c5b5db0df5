//! Opens the session of a link's caller, and checks its requests against this broker's view of the grants.

use crate::core::Core;
use crate::error::{GatewayError, Result};
use crate::link::{AdminCall, Open, Request, Role};
use crate::session::Session;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_rpc::Caller;
use geminga_broker_topic::UNCLAIMED_SUBSCRIPTION;
use geminga_common::names::SubscriptionName;
use std::sync::Arc;

/// A link without a caller is another broker's own work.
pub(super) async fn session(core: &Arc<Core>, caller: Option<Caller>, open: &Open) -> Result<Session> {
    let Some(caller) = caller else { return Ok(Session::internal(core, open.topic.namespace())) };
    let session =
        Session::of_caller(core, caller).await.map_err(|it| GatewayError::Forbidden(it.to_string()))?;
    if let Role::Consume(consume) = &open.role {
        check(&session, open, TopicOperation::Consume, Some(&consume.options.name))?;
    }
    Ok(session)
}

pub(super) fn check_admin(session: &Session, open: &Open, request: &Request) -> Result<()> {
    let Request::Admin(call) = request else { return Ok(()) };
    let (operation, subscription) = match call {
        AdminCall::Stats => (TopicOperation::GetStats, None),
        AdminCall::Create(name, _) | AdminCall::SetPaused(name, _) => (TopicOperation::Subscribe, Some(name)),
        AdminCall::Delete(name) => (TopicOperation::Unsubscribe, Some(name)),
        AdminCall::Empty(name) => (TopicOperation::Skip, (*name != *UNCLAIMED_SUBSCRIPTION).then_some(name)),
        AdminCall::Properties(name) => (TopicOperation::Consume, Some(name)),
        AdminCall::CancelDelayed(..) => (TopicOperation::Produce, None),
    };
    check(session, open, operation, subscription)
}

fn check(
    session: &Session,
    open: &Open,
    operation: TopicOperation,
    name: Option<&SubscriptionName>,
) -> Result<()> {
    let resource = match name {
        Some(name) => Resource::Subscription(open.topic.clone(), name.clone()),
        None => Resource::Topic(open.topic.clone()),
    };
    Ok(session.check(Permission::Topic(operation), &resource)?)
}
