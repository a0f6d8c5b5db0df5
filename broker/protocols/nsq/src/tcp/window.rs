//! The publishes that wait for their answers. Answers carry no id, so they must keep the order of the commands.

use crate::error::{Code, ProtocolError};
use crate::publishers::Stored;
use crate::wire::Frames;
use futures::FutureExt as _;
use std::collections::VecDeque;

const PUBLISHES_MAX: usize = 4096;
const BYTES_MAX: usize = 4 << 20;

/// The publishes of one entry.
struct Pending {
    stored: Stored,
    commands: usize,
    bytes: usize,
    failure_code: Code,
}

#[derive(Default)]
pub(super) struct Window {
    pending: VecDeque<Pending>,
    commands: usize,
    bytes: usize,
}

impl Window {
    pub(super) fn is_full(&self) -> bool {
        self.commands >= PUBLISHES_MAX || self.bytes >= BYTES_MAX
    }

    /// The number of unanswered commands.
    pub(super) fn commands(&self) -> usize {
        self.commands
    }

    pub(super) fn push(&mut self, stored: Stored, bytes: usize, failure_code: Code) {
        self.pending.push_back(Pending { stored, commands: 0, bytes: 0, failure_code });
        self.join_last(bytes);
    }

    /// Adds a publish that shares the entry of the previous one.
    pub(super) fn join_last(&mut self, bytes: usize) {
        let last = self.pending.back_mut().expect("an entry takes no more publishes once it is stored");
        last.commands += 1;
        last.bytes += bytes;
        self.commands += 1;
        self.bytes += bytes;
    }

    /// Waits for the oldest entry, or forever if there is none, and returns the number of its publishes. Cancel-safe.
    ///
    /// A failure forgets the later publishes, because the client would take their `OK` for the failed one's.
    pub(super) async fn next(&mut self) -> Result<usize, ProtocolError> {
        let Some(oldest) = self.pending.front_mut() else { return std::future::pending().await };
        let result = (&mut oldest.stored).await.map_err(|error| oldest.failure_code.because(error));
        let commands = oldest.commands;
        self.commands -= commands;
        self.bytes -= oldest.bytes;
        self.pending.pop_front();
        result.map(|()| commands).inspect_err(|_| *self = Self::default())
    }

    /// Answers the publishes that are already durable.
    pub(super) fn answer_stored(&mut self, out: &mut Frames) -> Result<(), ProtocolError> {
        while let Some(commands) = self.next().now_or_never().transpose()? {
            (0..commands).for_each(|_| out.ok());
        }
        Ok(())
    }

    /// Waits for all publishes and answers them.
    pub(super) async fn answer_all(&mut self, out: &mut Frames) -> Result<(), ProtocolError> {
        while !self.pending.is_empty() {
            (0..self.next().await?).for_each(|_| out.ok());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_gateway::GatewayError;
    use std::future::{pending, ready};

    fn stored() -> Stored {
        Box::pin(ready(Ok(())))
    }

    #[test]
    fn no_answer_overtakes_a_slow_or_failed_publish() {
        let failed = ready(Err(GatewayError::Quota(String::new()))).boxed();
        for (second, outcome) in [(pending().boxed(), Ok(())), (failed, Err(Code::PUB_FAILED.with("")))] {
            let mut window = Window::default();
            let mut out = Frames::default();
            [stored(), second, stored()].into_iter().for_each(|it| window.push(it, 1, Code::PUB_FAILED));
            assert_eq!((window.answer_stored(&mut out), window.answer_stored(&mut out)), (outcome, Ok(())));
            assert_eq!(&out.0.take()[..], b"\0\0\0\x06\0\0\0\0OK");
        }
    }

    #[test]
    fn each_publish_of_an_entry_counts_and_is_answered() {
        let mut window = Window::default();
        let mut out = Frames::default();
        window.push(stored(), 1, Code::PUB_FAILED);
        (1..PUBLISHES_MAX).for_each(|_| window.join_last(1));
        assert!(window.is_full());
        window.answer_stored(&mut out).unwrap();
        assert_eq!(out.0.take()[..], b"\0\0\0\x06\0\0\0\0OK".repeat(PUBLISHES_MAX));
        assert_eq!((window.commands(), window.bytes), (0, 0));
    }
}
