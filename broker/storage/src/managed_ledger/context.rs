//! The values that the parts of one managed ledger share.

use super::cache::TopicCache;
use super::deps::Deps;
use super::event::Events;
use geminga_common::names::TopicName;

/// The values that stay fixed for the life of a managed ledger. Its read and write paths borrow them per
/// call.
pub(super) struct Context {
    pub(super) deps: Deps,
    pub(super) topic: TopicName,
    pub(super) events: Events,
    pub(super) cache: TopicCache,
}
