//! Turns a read into a pending read if its entries cannot be offered yet: they are of another protocol and must be
//! converted, or a filter must [unpack](crate::topic::unpacking) them in the next turn.

use super::subscription::Subscription;
use crate::format::NATIVE;
use crate::mailbox::Mailbox;
use crate::topic::conversion;
use crate::topic::message::Message;
use crate::topic::state::TopicState;
use geminga_broker_storage::managed_ledger::{Output, ReadEntry, ReadOutcome, Token};

pub(super) struct Converter {
    mailbox: Mailbox<Message>,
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
    pub(super) fn new(mailbox: Mailbox<Message>) -> Self {
        Self { mailbox, last_token: u64::MAX }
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
        let mailbox = self.mailbox.clone();
        let done = move |result| mailbox.put(Message::LogOutput(Output::Read { token, result }));
        topic.after_native_read(ReadOutcome::Ready(entries), done);
    }
}
