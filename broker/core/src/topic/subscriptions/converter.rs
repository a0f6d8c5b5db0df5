//! Turns a read that has entries of another protocol into a pending read, which completes after their conversion.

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

impl Converter {
    pub(super) fn new(mailbox: Mailbox<Message>) -> Self {
        Self { mailbox, last_token: u64::MAX }
    }

    pub(super) fn intercept(&mut self, topic: &mut TopicState, outcome: ReadOutcome) -> ReadOutcome {
        match outcome {
            ReadOutcome::Ready(entries) if conversion::is_needed(&entries, NATIVE) => {
                self.last_token -= 1;
                self.start(topic, Token(self.last_token), entries);
                ReadOutcome::Pending(Token(self.last_token))
            }
            outcome => outcome,
        }
    }

    /// Completes the read `token` with the converted entries.
    pub(super) fn start(&self, topic: &mut TopicState, token: Token, entries: Vec<ReadEntry>) {
        let mailbox = self.mailbox.clone();
        let done = move |result| mailbox.put(Message::LogOutput(Output::Read { token, result }));
        topic.after_native_read(ReadOutcome::Ready(entries), done);
    }
}
