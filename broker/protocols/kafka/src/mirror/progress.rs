//! What the broker that copies a mirror's topics, offsets and schemas remembers. None of it is stored.

use super::link::Failures;
use super::offsets::OffsetProgress;
use super::schemas::SchemaProgress;
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Progress {
    /// From the last copy of all topics' configs.
    pub(super) topic_failures: Mutex<Failures>,
    pub(super) offsets: OffsetProgress,
    pub(super) schemas: SchemaProgress,
}
