//! Producer access modes.

/// How a producer shares the topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessMode {
    /// With other producers.
    Shared,
    /// Alone; fails if other producers are connected.
    Exclusive,
    /// Alone; waits until other producers have left.
    WaitForExclusive,
    /// Alone; closes other producers.
    ExclusiveWithFencing,
}
