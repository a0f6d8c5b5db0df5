//! Operations on the subscriptions of all topics of a namespace or of one bundle.

use super::bundles::{Scope, persistent_topics};
use super::namespace_path;
use crate::api::ApiError;
use crate::deletion::delete_subscription;
use crate::fan_out::{FanOut, each};
use crate::request::Request;
use crate::response::{NoContent, RestResult};
use crate::route::{POST, Route};
use crate::state::Rest;
use geminga_broker_auth::{NamespaceOperation, Permission};
use geminga_broker_catalog::is_listed;
use geminga_common::names::{SubscriptionName, TopicName};

pub(crate) fn routes() -> Vec<Route> {
    use NamespaceOperation::{ClearBacklog, Unsubscribe};
    use Permission::Namespace;
    let at = namespace_path;
    vec![
        Route::new(POST, at("/clearBacklog"), Namespace(ClearBacklog), clear)
            .doc("Clear all backlogs in a namespace"),
        Route::new(POST, at("/clearBacklog/{subscription}"), Namespace(ClearBacklog), clear)
            .doc("Clear a subscription's backlog on all topics of a namespace"),
        Route::new(POST, at("/unsubscribe/{subscription}"), Namespace(Unsubscribe), unsubscribe)
            .doc("Delete a subscription from all topics of a namespace"),
        Route::new(POST, at("/{bundle}/clearBacklog"), Namespace(ClearBacklog), clear)
            .doc("Clear all backlogs in a bundle"),
        Route::new(POST, at("/{bundle}/clearBacklog/{subscription}"), Namespace(ClearBacklog), clear)
            .doc("Clear a subscription's backlog on all topics of a bundle"),
        Route::new(POST, at("/{bundle}/unsubscribe/{subscription}"), Namespace(Unsubscribe), unsubscribe)
            .doc("Delete a subscription from all topics of a bundle"),
    ]
}

/// Leaves out the broker's own topics, whose backlogs are delayed and undecided messages.
async fn listed_topics(rest: &Rest, scope: &Scope) -> RestResult<Vec<TopicName>> {
    Ok(persistent_topics(rest, scope).await?.into_iter().filter(is_listed).collect())
}

/// A topic that is unused, was just deleted or lacks the subscription has nothing to change.
fn ignore_missing<T: Default>(answer: Result<T, ApiError>) -> RestResult<T> {
    match answer {
        Err(ApiError::TopicNotFound(_) | ApiError::SubscriptionNotFound { .. }) => Ok(T::default()),
        other => Ok(other?),
    }
}

/// Clears the backlog of the subscription named in the path, or else of all subscriptions, on every
/// persistent topic of the namespace or bundle.
async fn clear(rest: &Rest, req: &Request, scope: &Scope) -> RestResult {
    let only = &req.has_param("subscription").then(|| req.subscription()).transpose()?;
    let owners = FanOut::new(rest);
    each(listed_topics(rest, scope).await?, |topic| async move {
        let names = ignore_missing(owners.subscriptions(&topic).await)?;
        for name in names.iter().filter_map(|text| SubscriptionName::parse(text).ok()) {
            if only.as_ref().is_none_or(|only| *only == name) {
                ignore_missing(owners.skip_all(&topic, &name).await)?;
            }
        }
        Ok(())
    })
    .await?;
    Ok(NoContent)
}

async fn unsubscribe(rest: &Rest, req: &Request, scope: &Scope) -> RestResult {
    let name = &req.subscription()?;
    delete_subscription(rest, listed_topics(rest, scope).await?, name, false).await?;
    Ok(NoContent)
}
