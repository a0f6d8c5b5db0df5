//! How large a message may be where a bookie is set to take less than this broker. An entry that one bookie refuses and two store would
//! end its ledger, be recovered, and be sent again for ever: so it gets to none of them.

use super::deps::Narrowest;
use crate::config::{AROUND_MESSAGE, MESSAGE_MAX_LEAST};
use geminga_bookie_client::entry::HEADER_LEN;
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::log_limit::LogLimiter;

/// What bookies say to the size of messages.
pub(crate) struct Sizes {
    narrowest: Narrowest,
    told: LogLimiter,
}

impl Sizes {
    pub(super) fn new(narrowest: Narrowest) -> Self {
        Self { narrowest, told: LogLimiter::default() }
    }

    /// The largest message that a client is told of, in bytes, by a broker that is set to `own`.
    pub(crate) fn announced(&self, own: usize, now: Mono) -> usize {
        let Some((bookie, entry)) = (self.narrowest)() else { return own };
        let takes = message_in(entry);
        if takes < own && self.told.admit(now).is_some() {
            tracing::warn!(%bookie, takes, own, "a bookie's max_message_size is below this broker's: clients are held to the bookie's");
        }
        takes.min(own)
    }

    /// Why a message of so many bytes with its metadata cannot be stored. Its producer may have been told of a larger limit earlier.
    pub(crate) fn refusal(&self, bytes: usize) -> Option<String> {
        // Every bookie takes that, and most messages are no larger: they ask nobody.
        if HEADER_LEN + bytes <= AROUND_MESSAGE {
            return None;
        }
        let (bookie, entry) = (self.narrowest)().filter(|(_, entry)| (HEADER_LEN + bytes) as u64 > *entry)?;
        Some(format!(
            "{}: the message has {bytes} bytes, and bookie {bookie} takes {}; it was not stored. Raise max_message_size of that bookie",
            Code::MESSAGE_TOO_LARGE,
            message_in(entry)
        ))
    }
}

/// The setting of a bookie that takes entries of so many bytes.
fn message_in(entry: u64) -> usize {
    usize::try_from(entry).unwrap_or(usize::MAX).saturating_sub(AROUND_MESSAGE).max(MESSAGE_MAX_LEAST)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::BookieId;
    use std::sync::Arc;

    #[test]
    fn the_lower_limit_is_told_and_what_no_entry_holds_is_refused() {
        let entry = (1 << 20) + AROUND_MESSAGE;
        let sizes = Sizes::new(Arc::new(move || Some((BookieId::new("b2").unwrap(), entry as u64))));
        assert_eq!(sizes.announced(5 << 20, Mono::ZERO), 1 << 20);
        assert_eq!(sizes.announced(4096, Mono::ZERO), 4096);
        assert_eq!(sizes.refusal(entry - HEADER_LEN), None);
        let why = sizes.refusal(entry - HEADER_LEN + 1).unwrap();
        assert!(why.starts_with("GM-3004") && why.contains("bookie b2 takes 1048576"), "{why}");
        let alone = Sizes::new(Arc::new(|| None));
        assert_eq!((alone.announced(5 << 20, Mono::ZERO), alone.refusal(1 << 30)), (5 << 20, None));
    }
}
