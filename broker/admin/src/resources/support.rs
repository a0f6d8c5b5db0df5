//! The brokers' part of a support bundle.

use crate::every_broker::{self, LOCAL, TIMEOUT};
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::support::BrokerSupport;
use geminga_broker_auth::Permission;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET, "/admin/v2/support", Permission::SuperUser, of_cluster)
            .query(&[LOCAL])
            .doc("Get the settings and recent warnings of all brokers (Geminga extension)"),
    ]
}

async fn of_cluster(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<Vec<BrokerSupport>>> {
    let local = vec![crate::support::of_this_process(rest.backend.0.cluster().member().name().to_owned())];
    if req.flag(LOCAL) {
        return Ok(Json(local));
    }
    let mut all = Vec::new();
    for (member, answer) in
        every_broker::ask(rest, "/admin/v2/support?local=true", TIMEOUT, async { local }).await?
    {
        match answer {
            Ok(part) => all.extend(part),
            Err(error) => all.push(BrokerSupport {
                id: member.name().to_owned(),
                error: Some(error),
                ..Default::default()
            }),
        }
    }
    Ok(Json(all))
}
