//! The protocol's messages, generated from `proto/rocketmq.proto`.
#![allow(unreachable_pub, dead_code, clippy::enum_variant_names)] // generated code

use std::time::Duration;

include!(concat!(env!("OUT_DIR"), "/apache.rocketmq.v2.rs"));

impl Time {
    pub(crate) fn from_ms(ms: u64) -> Self {
        Self { seconds: (ms / 1000) as i64, nanos: (ms % 1000 * 1_000_000) as i32 }
    }

    /// `None` if it is negative or out of range.
    pub(crate) fn ms(self) -> Option<u64> {
        let ms = self.seconds.checked_mul(1000)?.checked_add(i64::from(self.nanos) / 1_000_000)?;
        ms.try_into().ok()
    }

    pub(crate) fn duration(self) -> Option<Duration> {
        self.ms().map(Duration::from_millis)
    }
}

impl Code {
    pub(crate) fn with(self, message: impl Into<String>) -> Status {
        Status { code: self.into(), message: message.into() }
    }

    /// Fails with this code unless the condition holds.
    pub(crate) fn unless(self, condition: bool, message: &str) -> Result<(), Status> {
        if condition { Ok(()) } else { Err(self.with(message)) }
    }
}

/// The status field of a successful response.
pub(crate) fn ok() -> Option<Status> {
    Some(Code::Ok.with("OK"))
}
