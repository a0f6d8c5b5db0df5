//! The routes behind `geminga backup` and `geminga restore`. Only those commands use them, so their bodies have the
//! format of a backup's files instead of JSON.
//!
//! | Module | Contents |
//! |---|---|
//! | `backup`, `restore` | the routes |
//! | `bodies` | their bodies and errors |

mod backup;
mod bodies;
mod restore;

pub(crate) fn routes() -> Vec<crate::route::Route> {
    backup::routes().into_iter().chain(restore::routes()).collect()
}
