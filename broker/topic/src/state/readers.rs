//! What a topic shares with its readers by message index.

use geminga_broker_rules::bounds::Bounds;
use geminga_common::ids::Position;
use tokio::sync::watch;

/// What readers see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Published {
    pub(crate) bounds: Bounds,
    /// The position that `bounds.end` is going to have.
    pub(crate) end: Position,
}

/// The readers of a topic. Dropping it tells them that the topic has ended.
pub(crate) struct Readers {
    pub(crate) sender: watch::Sender<Published>,
    /// The position for which the stable index was last looked up.
    pub(crate) stable: Option<Position>,
}

impl Readers {
    /// The number of readers.
    pub(crate) fn count(&self) -> usize {
        self.sender.receiver_count()
    }
}
