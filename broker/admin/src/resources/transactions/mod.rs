//! Pulsar's routes below `/admin/v3/transactions`.

mod bodies;
mod coordinators;
mod topics;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    coordinators::routes().into_iter().chain(topics::routes()).collect()
}
