//! Tracks the cluster level, which says which features may store their state.

use geminga_broker_rules::TopicError;
use geminga_common::error::Coded as _;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self, Level};
use geminga_common::metadata::keys::Keys;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// The cluster level as this broker last read it.
pub struct LevelWatch {
    metadata: Arc<dyn MetadataStore>,
    keys: Arc<Keys>,
    /// The level when it was last read. It never falls.
    known: AtomicU32,
}

impl LevelWatch {
    pub(crate) fn new(metadata: Arc<dyn MetadataStore>, keys: Arc<Keys>) -> Self {
        Self { metadata, keys, known: AtomicU32::new(0) }
    }

    /// Whether the level was at least `needed` when it was last read.
    pub fn allows(&self, needed: Level) -> bool {
        self.known.load(Relaxed) >= needed.0
    }

    /// Reads the level unless it is known to be at least `needed`, and returns whether it is.
    pub async fn refresh(&self, needed: Level) -> Result<bool, TopicError> {
        if self.known.load(Relaxed) < needed.0 {
            let level = cluster_level::read(&*self.metadata, &self.keys).await;
            let level = level.map_err(|error| TopicError::Metadata(error.code(), error.to_string()))?;
            self.known.fetch_max(level.0, Relaxed);
        }
        Ok(self.known.load(Relaxed) >= needed.0)
    }

    /// Fails unless the level is high enough for `feature`.
    pub async fn require(&self, needed: Level, feature: &str) -> Result<(), TopicError> {
        if self.refresh(needed).await? {
            return Ok(());
        }
        Err(TopicError::Precondition(format!(
            "{feature} needs cluster level {needed}. Upgrade all nodes, then run `geminga admin cluster-level --raise`"
        )))
    }
}
