//! Bugs that tests switch on (cargo feature `museum`) to prove that the simulation of brokers detects them.

use geminga_common::museum::Injectable;
pub(crate) use geminga_common::museum::active;

/// A deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// A stream continues on its next connection without the frames that the last one lost.
    FramesNotRepeated,
}

impl Injectable for InjectedBug {}
