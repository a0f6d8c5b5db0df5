//! Producer access modes.

/// How a producer shares the topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessMode {
    /// The producer publishes alongside other producers.
    Shared,
    /// The producer publishes alone, and is refused if other producers are connected.
    Exclusive,
    /// The producer publishes alone, and waits until other producers have left.
    WaitForExclusive,
    /// The producer publishes alone, and other producers are closed.
    ExclusiveWithFencing,
}
