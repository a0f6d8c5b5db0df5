//! Turns a read into a pending read if its entries cannot be offered yet: they are of another protocol and must be
//! converted, or a filter must [unpack](crate::unpacking) them in the next turn.

use super::subscription::Subscription;
use crate::conversion;
use crate::state::TopicState;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_storage::managed_ledger::{Output, ReadEntry, ReadOutcome, Token};
use std::sync::Arc;

/// Passes a result to the topic's task, as if it came from the log.
pub(crate) type LogOutputs = Arc<dyn Fn(Output) + Send + Sync>;

pub(super) struct Converter {
    outputs: LogOutputs,
    /// Counts down, while the log's own tokens count up.
    last_token: u64,
}

pub(super) fn must_wait(sub: &Subscription, topic: &mut TopicState, entries: &[ReadEntry]) -> bool {
    let is_filtered = sub.filtering.as_ref().is_some_and(|it| it.drops_messages() || !it.queue.is_empty())
        || super::jms_drops::has_jms_consumer(sub);
    conversion::is_needed(entries, NATIVE)
        || (is_filtered && !topic.unpacking.admit(&topic.context.formats, entries))
}

impl Converter {
    pub(super) fn new(outputs: LogOutputs) -> Self {
        Self { outputs, last_token: u64::MAX }
    }

    pub(super) fn intercept(
        &mut self,
        sub: &Subscription,
        topic: &mut TopicState,
        outcome: ReadOutcome,
    ) -> ReadOutcome {
        match outcome {
            ReadOutcome::Ready(entries) if must_wait(sub, topic, &entries) => {
                self.last_token -= 1;
                self.start(topic, Token(self.last_token), entries);
                ReadOutcome::Pending(Token(self.last_token))
            }
            outcome => outcome,
        }
    }

    /// Completes the read `token` in a later turn, with converted entries.
    pub(super) fn start(&self, topic: &mut TopicState, token: Token, entries: Vec<ReadEntry>) {
        let outputs = self.outputs.clone();
        let done = move |result| outputs(Output::Read { token, result });
        topic.after_native_read(ReadOutcome::Ready(entries), done);
    }
}
