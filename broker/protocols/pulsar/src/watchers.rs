//! The watchers of one connection: tasks that send updates until their client closes them.

use geminga_broker_rules::TopicError;
use std::collections::HashMap;
use tokio_util::sync::CancellationToken;

/// What a watcher reports. Each kind has its own ids.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Kind {
    TopicList,
    ScalableList,
    Layout,
    Assignment,
    Coordinators,
}

impl Kind {
    /// The most watchers on one connection.
    pub(crate) fn max(self) -> usize {
        match self {
            Self::TopicList | Self::ScalableList | Self::Coordinators => 100,
            // A client has one for each producer or consumer.
            Self::Layout | Self::Assignment => 10_000,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::TopicList => "topic list",
            Self::ScalableList => "namespace",
            Self::Layout => "layout",
            Self::Assignment => "assignment",
            Self::Coordinators => "coordinator",
        }
    }
}

/// Cancelling its token ends a watcher, and a watcher that ends cancels its token.
#[derive(Default)]
pub(crate) struct Watchers(HashMap<Kind, HashMap<u64, CancellationToken>>);

impl Watchers {
    /// Replaces a running watcher that has the same id.
    pub(crate) fn add(&mut self, kind: Kind, id: u64, stop: CancellationToken) -> Result<(), TopicError> {
        self.close(kind, id);
        let watchers = self.0.entry(kind).or_default();
        let max = kind.max();
        if watchers.len() >= max {
            watchers.retain(|_, stop| !stop.is_cancelled());
        }
        if watchers.len() >= max {
            return Err(TopicError::NotAllowed(format!(
                "a connection may have {max} {} watchers",
                kind.name()
            )));
        }
        watchers.insert(id, stop);
        Ok(())
    }

    /// Does nothing for an unknown id.
    pub(crate) fn close(&mut self, kind: Kind, id: u64) {
        self.0.get_mut(&kind).and_then(|watchers| watchers.remove(&id)).inspect(CancellationToken::cancel);
    }
}
