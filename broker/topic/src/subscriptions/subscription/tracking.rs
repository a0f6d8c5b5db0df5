//! Whether a turn must visit a subscription.

use geminga_common::clock::Mono;
use geminga_common::ids::Position;

/// A subscription's entries in the indexes of its map.
#[derive(Default)]
pub(crate) struct Tracking {
    pub(crate) is_listed: bool,
    pub(crate) timer: Option<Mono>,
    pub(crate) floor: Option<Position>,
}
