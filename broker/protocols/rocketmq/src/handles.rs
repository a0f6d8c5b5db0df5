//! Receipt handles and recall handles. They refer to no state in memory, so any broker takes them.

use crate::wire::{Code, Status};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use geminga_broker_gateway::Receipt;
use geminga_common::checksum::crc32c;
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
        let mut buffer = [0; 2 * Receipt::BYTES];
        let length = BASE64_URL_SAFE_NO_PAD.decode_slice(handle, &mut buffer).ok()?;
        let (deadline, receipt) = buffer[..length].strip_prefix(&scope.to_be_bytes())?.split_first_chunk()?;
        Some((u64::from_be_bytes(*deadline), Receipt::from_bytes(receipt)?))
    };
    let (deadline_ms, receipt) = parse()
        .ok_or_else(|| Code::InvalidReceiptHandle.with("not a receipt handle of this topic and group"))?;
    Code::InvalidReceiptHandle.unless(now_ms <= deadline_ms, "the receipt handle has expired")?;
    Ok(receipt)
}

/// Identifies a timed message.
#[derive(PartialEq, Debug)]
pub(crate) struct Recall<'a> {
    /// With [`Self::IN_TIMER_TOPIC`] if the position is one of that topic.
    pub(crate) partition: u32,
    pub(crate) position: Position,
    pub(crate) due_ms: u64,
    pub(crate) message_id: &'a str,
}

impl<'a> Recall<'a> {
    pub(crate) const IN_TIMER_TOPIC: u32 = 1 << 31;

    /// Applications store this until the message is due, so it starts with a version. The second field is a checksum
    /// of the topic and the other fields.
    pub(crate) fn handle(&self, topic: &str) -> String {
        let Self { partition, position, due_ms, message_id } = self;
        let fields = format!("{partition}:{}:{}:{due_ms}:{message_id}", position.ledger.0, position.entry.0);
        format!("1:{:08x}:{fields}", crc32c([topic, &fields].concat().as_bytes()))
    }

    pub(crate) fn parse(handle: &'a str, topic: &str) -> Option<Self> {
        let mut fields = handle.splitn(7, ':').skip(2);
        let mut number = || fields.next()?.parse::<u64>().ok();
        let recall = Self {
            partition: number()?.try_into().ok()?,
            position: Position::new(LedgerId(number()?), EntryId(number()?)),
            due_ms: number()?,
            message_id: fields.next()?,
        };
        (recall.handle(topic) == handle).then_some(recall)
    }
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
        let recall = Recall { partition: 2, position, due_ms: 5, message_id: "a:b" };
        let golden = "1:cd46d6a2:2:3:4:5:a:b";
        assert_eq!(recall.handle("t"), golden);
        assert_eq!(["t", "other"].map(|topic| Recall::parse(golden, topic)), [Some(recall), None]);
        assert!((0..golden.len()).all(|length| Recall::parse(&golden[..length], "t").is_none()));
    }
}
