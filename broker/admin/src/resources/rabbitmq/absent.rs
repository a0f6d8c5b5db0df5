//! RabbitMQ's features that do not exist here. Their lists are empty, and a change is refused with what to use instead.

use super::replies::{self, Answer};
use super::route;
use crate::request::Request;
use crate::response::{NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission;

const LISTS: &str = "parameters|operator-policies|vhost-limits|user-limits|topic-permissions";

pub(super) const LIMITS: &str =
    "limits of virtual hosts and users are not supported. Use the tenant's quotas for connections and topics";
pub(super) const TOPIC_PERMISSIONS: &str =
    "topic permissions are not supported. Use separate exchanges, with permissions on their names";
pub(super) const PARAMETERS: &str = "parameters are not supported, and so neither are shovels and federation";
const OPERATOR_POLICIES: &str =
    "operator policies are not supported. Use a policy, or the namespace's backlog quota";

pub(super) fn routes() -> Vec<Route> {
    let refuse = |path: &str, reason: &str| {
        Route::refuse::<()>(
            PUT,
            format!("/api/{path}"),
            Permission::Authenticated,
            RestError::bad_request(reason),
        )
    };
    vec![
        route(GET, &format!("{{feature:{LISTS}|global-parameters|extensions}}"), "List none", none),
        route(GET, &format!("{{feature:{LISTS}}}/{{scope}}"), "List none", none),
        route(GET, "{feature:parameters}/{scope}/{vhost}", "List none", none),
        route(GET, "{feature:users|vhosts}/{scope}/topic-permissions", "List none", none),
        route(
            DELETE,
            "{feature:vhost-limits|user-limits}/{scope}/{limit}",
            "Clear a limit, of which there are none",
            clear,
        ),
        refuse("{feature:vhost-limits|user-limits}/{scope}/{limit}", LIMITS),
        refuse("operator-policies/{vhost}/{name}", OPERATOR_POLICIES),
        refuse("topic-permissions/{vhost}/{user}", TOPIC_PERMISSIONS),
        refuse("parameters/{component}/{vhost}/{name}", PARAMETERS),
        refuse("global-parameters/{name}", PARAMETERS),
        refuse("cluster-name", "the cluster's name is set in the brokers' configuration"),
    ]
}

async fn none(rest: &Rest, req: &Request, _: &()) -> Answer {
    replies::list(rest, req, Vec::new()).await
}

async fn clear(_: &Rest, _: &Request, _: &()) -> RestResult {
    Ok(NoContent)
}
