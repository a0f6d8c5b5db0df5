//! The members of a cluster, and which broker serves which bundle. Nothing here loads a topic.
//!
//! | Module | Contents |
//! |---|---|
//! | [`ownership`] | bundle ownership: epochs, guards, lost leases, orphaned bundles |
//! | [`placement`] | the choice of a broker for a bundle, and the balancer's plan |
//! | [`reachability`] | which brokers must leave when links break |
//! | [`bookies`] | drains, racks and affinity groups |
//! | `addresses`, `advertised_listeners` | the URLs under which clients reach a broker |
//! | `directory` | the running brokers |

mod addresses;
mod advertised_listeners;
mod assignment;
pub mod bookies;
mod directory;
pub mod ownership;
pub mod placement;
pub mod reachability;

pub use addresses::{Addresses, TlsUrls, authority};
pub use advertised_listeners::{AdvertisedListeners, ListenerUrls, UnknownListener, split_listener};
pub use assignment::Assignment;
pub use directory::{Directory, Peer};
