//! Receipt handles and recall handles. They refer to no state in memory, so any broker takes them.

use crate::wire::{Code, Status};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use geminga_broker_lease::Receipt;
use geminga_common::ids::{EntryId, LedgerId, Position};

/// The deadline of a message whose lease the broker renews.
pub(crate) const NO_DEADLINE: u64 = u64::MAX;

/// Base64 of `scope` (4 bytes), the deadline (8 bytes) and the receipt. `scope` is a checksum of the topic and the
/// group, which keeps a handle that is used in the wrong group from acknowledging a message there.
pub(crate) fn receipt_handle(receipt: Receipt, scope: u32, deadline_ms: u64) -> String {
    BASE64_URL_SAFE_NO_PAD
        .encode([&scope.to_be_bytes()[..], &deadline_ms.to_be_bytes(), &receipt.to_bytes()].concat())
}

pub(crate) fn parse_receipt(handle: &str, scope: u32, now_ms: u64) -> Result<Receipt, Status> {
    let parse = || {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(handle).ok()?;
        let (deadline, receipt) = bytes.strip_prefix(&scope.to_be_bytes())?.split_first_chunk()?;
        Some((u64::from_be_bytes(*deadline), Receipt::from_bytes(receipt)?))
    };
    let (deadline_ms, receipt) = parse()
        .ok_or_else(|| Code::InvalidReceiptHandle.with("not a receipt handle of this topic and group"))?;
    Code::InvalidReceiptHandle.unless(now_ms <= deadline_ms, "the receipt handle has expired")?;
    Ok(receipt)
}

/// Applications store these until the message is due, so the text starts with a version.
pub(crate) fn recall_handle(partition: u32, position: Position, message_id: &str) -> String {
    format!("1:{partition}:{}:{}:{message_id}", position.ledger.0, position.entry.0)
}

/// The arguments of [`recall_handle`].
pub(crate) fn parse_recall(handle: &str) -> Option<(u32, Position, &str)> {
    let mut fields = handle.strip_prefix("1:")?.splitn(4, ':');
    let mut number = || fields.next()?.parse::<u64>().ok();
    let (partition, position) = (number()?, Position::new(LedgerId(number()?), EntryId(number()?)));
    Some((partition.try_into().ok()?, position, fields.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_handle_holds_in_its_group_until_its_deadline() {
        let mut bytes = [0; Receipt::BYTES];
        bytes[23] = 1;
        let receipt = Receipt::from_bytes(&bytes).unwrap();
        let handle = receipt_handle(receipt, 7, 1000);
        assert_eq!(parse_receipt(&handle, 7, 1000), Ok(receipt));
        assert!(parse_receipt(&handle, 7, 1001).is_err() && parse_receipt(&handle, 8, 0).is_err());
        assert!((0..handle.len()).all(|length| parse_receipt(&handle[..length], 7, 0).is_err()));
    }

    #[test]
    fn a_recall_handle_matches_its_golden_text() {
        let position = Position::new(LedgerId(3), EntryId(4));
        assert_eq!(recall_handle(2, position, "a:b"), "1:2:3:4:a:b");
        assert_eq!(parse_recall("1:2:3:4:a:b"), Some((2, position, "a:b")));
        assert_eq!(parse_recall("1:2:3:4"), None);
    }
}
