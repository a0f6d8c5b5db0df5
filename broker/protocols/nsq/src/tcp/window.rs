//! The publishes that wait for their answers. Answers carry no id, so they must keep the order of the commands.

use crate::error::{Code, ProtocolError};
use crate::publishers::Stored;
use crate::wire::Frames;
use futures::FutureExt as _;
use std::collections::VecDeque;

const PUBLISHES_MAX: usize = 4096;
const BYTES_MAX: usize = 4 << 20;

struct Pending {
    stored: Stored,
    bytes: usize,
    failure_code: Code,
}

#[derive(Default)]
pub(super) struct Window {
    pending: VecDeque<Pending>,
    bytes: usize,
}

impl Window {
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= PUBLISHES_MAX || self.bytes >= BYTES_MAX
    }

    /// The number of unanswered commands.
    pub(super) fn commands(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn push(&mut self, stored: Stored, bytes: usize, failure_code: Code) {
        self.bytes += bytes;
        self.pending.push_back(Pending { stored, bytes, failure_code });
    }

    /// Waits for the oldest publish, or forever if there is none. Cancel-safe.
    ///
    /// A failure forgets the later publishes, because the client would take their `OK` for the failed one's.
    pub(super) async fn next(&mut self) -> Result<(), ProtocolError> {
        let Some(oldest) = self.pending.front_mut() else { return std::future::pending().await };
        let result = (&mut oldest.stored).await.map_err(|error| oldest.failure_code.because(error));
        self.bytes -= oldest.bytes;
        self.pending.pop_front();
        result.inspect_err(|_| *self = Self::default())
    }

    /// Answers the publishes that are already durable.
    pub(super) fn answer_stored(&mut self, out: &mut Frames) -> Result<(), ProtocolError> {
        while self.next().now_or_never().transpose()?.is_some() {
            out.ok();
        }
        Ok(())
    }

    /// Waits for all publishes and answers them.
    pub(super) async fn answer_all(&mut self, out: &mut Frames) -> Result<(), ProtocolError> {
        while !self.pending.is_empty() {
            self.next().await?;
            out.ok();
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
}
