//! Holds back new producers and consumers while a topic that was just loaded checks the age of its backlog.
//!
//! The check needs a read. Without the wait, the first consumer would receive messages that expired while the topic was not
//! loaded, and the first producer would get past an age quota.

use super::messages::Message;
use geminga_common::clock::Mono;
use std::time::Duration;

/// The longest wait, for a read that hangs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The clients that wait for the first age check.
pub(super) struct Opening {
    /// When they are let in even if the check has not finished.
    pub(super) deadline: Mono,
    /// Their requests, in order of arrival.
    pub(super) waiting: Vec<Message>,
}

impl Opening {
    pub(super) fn new(now: Mono) -> Self {
        Self { deadline: now + TIMEOUT, waiting: Vec::new() }
    }
}
