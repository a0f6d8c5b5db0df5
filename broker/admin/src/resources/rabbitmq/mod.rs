//! RabbitMQ's management API, below `/api`. The namespace in a path depends on the client, so each route is open to any
//! role, and its extractor checks the permission.
//!
//! | Module | Contents |
//! |---|---|
//! | `extract`, `replies` | the virtual hosts of a request; lists, statuses and errors |
//! | `queues`, `exchanges`, `policies` | the contents of a virtual host |
//! | `counts` | the messages in many queues |
//! | `virtual_hosts`, `users`, `permissions` | namespaces, the tenant's users, and their ACLs |
//! | `clients`, `overview` | connections, channels and consumers; totals and health checks |
//! | `definitions` | export and import |
//! | `absent` | the features that do not exist |

mod absent;
mod clients;
mod counts;
mod definitions;
mod exchanges;
mod extract;
mod overview;
mod permissions;
mod policies;
mod queues;
mod replies;
mod users;
mod virtual_hosts;

pub(crate) use replies::error_response;

use crate::extract::Extract;
use crate::route::{HandlerFn, Route};
use axum::http::Method;
use geminga_broker_auth::Permission;

fn route<A: Extract>(
    method: Option<Method>,
    path: &str,
    summary: &str,
    handler: impl for<'a> HandlerFn<'a, A>,
) -> Route {
    let is_repeatable = method != Some(Method::POST);
    let route = Route::new(method, format!("/api/{path}"), Permission::Authenticated, handler)
        .doc(format!("RabbitMQ: {summary}"));
    if is_repeatable { route } else { route.not_idempotent() }
}

pub(crate) fn routes() -> Vec<Route> {
    let groups = [
        overview::routes(),
        virtual_hosts::routes(),
        users::routes(),
        permissions::routes(),
        queues::routes(),
        counts::routes(),
        exchanges::routes(),
        policies::routes(),
        clients::routes(),
        definitions::routes(),
        absent::routes(),
    ];
    groups.into_iter().flatten().collect()
}
