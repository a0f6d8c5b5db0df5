//! The message size limit, which is lowered if a bookie accepts less than this broker.
//!
//! If one bookie refused an entry as too large while two others stored it, the ledger would fail and be
//! recovered, and the client would send the message again, forever. So the broker rejects such a message
//! before any bookie receives it.

use geminga_bookie_client::entry::HEADER_LEN;
use geminga_broker_rules::ENTRY_OVERHEAD_MAX;
use geminga_broker_rules::config::MAX_MESSAGE_SIZE_MIN;
use geminga_broker_topic::loading::LowestEntryLimit;
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::log_limit::LogLimiter;

/// The limits on message size.
pub struct SizeLimits {
    lowest_entry_limit: LowestEntryLimit,
    /// This broker's `max_message_size`.
    configured: usize,
    warnings: LogLimiter,
}

impl SizeLimits {
    pub(crate) fn new(lowest_entry_limit: LowestEntryLimit, configured: usize) -> Self {
        Self { lowest_entry_limit, configured, warnings: LogLimiter::default() }
    }

    /// The limit to announce to clients, in bytes.
    pub fn announced(&self, now: Mono) -> usize {
        let Some((bookie, entry_limit)) = (self.lowest_entry_limit)() else { return self.configured };
        let takes = message_limit(entry_limit);
        let own = self.configured;
        if takes < own && self.warnings.admit(now).is_some() {
            tracing::warn!(%bookie, takes, own, "a bookie's max_message_size is below this broker's; the lower limit applies");
        }
        takes.min(own)
    }

    /// Returns an error text if a message of this size, including metadata, is too large for some bookie. Its
    /// producer may have connected before the limit was lowered.
    #[must_use]
    pub fn refusal(&self, bytes: usize) -> Option<String> {
        // Every bookie accepts entries of up to `ENTRY_OVERHEAD_MAX` bytes, so most messages need no further
        // check.
        if HEADER_LEN + bytes <= ENTRY_OVERHEAD_MAX {
            return None;
        }
        let (bookie, entry_limit) =
            (self.lowest_entry_limit)().filter(|(_, limit)| (HEADER_LEN + bytes) as u64 > *limit)?;
        Some(format!(
            "{}: the message has {bytes} bytes, and bookie {bookie} takes {}; it was not stored. Raise max_message_size of that bookie",
            Code::MESSAGE_TOO_LARGE,
            message_limit(entry_limit)
        ))
    }
}

/// The `max_message_size` of a bookie with this entry size limit.
fn message_limit(entry_limit: u64) -> usize {
    usize::try_from(entry_limit)
        .unwrap_or(usize::MAX)
        .saturating_sub(ENTRY_OVERHEAD_MAX)
        .max(MAX_MESSAGE_SIZE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::BookieId;
    use std::sync::Arc;

    #[test]
    fn the_lower_limit_is_announced_and_larger_messages_are_refused() {
        let entry = (1 << 20) + ENTRY_OVERHEAD_MAX;
        let lowest_entry_limit: LowestEntryLimit =
            Arc::new(move || Some((BookieId::new("b2").unwrap(), entry as u64)));
        assert_eq!(SizeLimits::new(lowest_entry_limit.clone(), 4096).announced(Mono::ZERO), 4096);
        let limits = SizeLimits::new(lowest_entry_limit, 5 << 20);
        assert_eq!(limits.announced(Mono::ZERO), 1 << 20);
        assert_eq!(limits.refusal(entry - HEADER_LEN), None);
        let reason = limits.refusal(entry - HEADER_LEN + 1).unwrap();
        assert!(reason.starts_with("GM-3004") && reason.contains("bookie b2 takes 1048576"), "{reason}");
        let alone = SizeLimits::new(Arc::new(|| None), 5 << 20);
        assert_eq!((alone.announced(Mono::ZERO), alone.refusal(1 << 30)), (5 << 20, None));
    }
}
