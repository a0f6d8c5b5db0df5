//! Decodes a `SendMessage` request within limits, and checks its messages by RocketMQ's rules.

use crate::grpc::{decode, malformed};
use crate::message::{PREFIX, message_type, read_limited};
use crate::wire::{Code, Encoding, Message, MessageType, Status, SystemProperties};
use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use prost::encoding::{DecodeContext, decode_key, skip_field};

/// The most messages in a request or a response.
pub(crate) const BATCH_MAX: usize = 1024;
/// The most encoded bytes of a message besides its body.
pub(crate) const HEAD_BYTES_MAX: usize = 24 << 10;
const PROPERTY_BYTES_MAX: usize = 16 << 10;
const PROPERTIES_MAX: usize = 128;
const GROUP_BYTES_MAX: usize = 63;
const ID_BYTES_MAX: usize = 128;
pub(crate) const DELAY_MS_MAX: u64 = 366 * 24 * 3600 * 1000;
const RECOVERY_MS_MAX: u64 = 3600 * 1000;

/// A message without the fields that take memory to decode.
#[derive(prost::Message)]
struct Body {
    #[prost(bytes = "bytes", tag = "4")]
    bytes: Bytes,
}

/// Returns the messages, which have one topic and one type. They are decoded one by one, because two bytes of a
/// repeated field can take hundreds in memory.
pub(crate) fn decode_batch(
    mut request: Bytes,
    body_max: usize,
    now_ms: u64,
) -> Result<(MessageType, Vec<Message>), Status> {
    let mut batch_type = None;
    let mut unpacked_max = body_max;
    let mut messages = Vec::<Message>::with_capacity(1);
    while !request.is_empty() {
        let (field, wire_type) = decode_key(&mut request).map_err(malformed)?;
        let context = DecodeContext::default();
        if field != 1 {
            skip_field(wire_type, field, &mut request, context).map_err(malformed)?;
            continue;
        }
        let mut encoded = Bytes::new();
        prost::encoding::bytes::merge(wire_type, &mut encoded, &mut request, context).map_err(malformed)?;
        let (kind, mut message) = decode_message(encoded, body_max, now_ms)?;
        decompress(&mut message, &mut unpacked_max)?;
        if let Some(first) = messages.first() {
            Code::PayloadTooLarge.unless(messages.len() < BATCH_MAX, "a batch has at most 1024 messages")?;
            let is_alike =
                batch_type == Some(kind) && first.topic == message.topic && group(first) == group(&message);
            Code::MessageCorrupted.unless(is_alike, "a batch must have one topic, type and message group")?;
            let may_batch = matches!(kind, MessageType::Normal | MessageType::Fifo);
            Code::BadRequest.unless(may_batch, "timed and transactional messages must be sent one by one")?;
        }
        batch_type = Some(kind);
        messages.push(message);
    }
    Ok((batch_type.ok_or_else(|| Code::MessageCorrupted.with("the request has no message"))?, messages))
}

/// Unpacks a compressed body, so that the clients of every protocol can read it. Takes its size from `bytes_left`.
fn decompress(message: &mut Message, bytes_left: &mut usize) -> Result<(), Status> {
    const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
    let Some(system) = message.system_properties.as_mut().filter(|it| it.body_encoding() == Encoding::Gzip)
    else {
        return Ok(());
    };
    let packed = &message.body[..];
    // Some of RocketMQ's clients send zlib's format under this name.
    let body = if packed.starts_with(GZIP_MAGIC) {
        read_limited(MultiGzDecoder::new(packed), *bytes_left)
    } else {
        read_limited(ZlibDecoder::new(packed), *bytes_left)
    };
    let body = body.ok_or_else(|| Code::MessageCorrupted.with("cannot decompress the body"))?;
    Code::MessageBodyEmpty.unless(!body.is_empty(), "the body is empty")?;
    *bytes_left = bytes_left.checked_sub(body.len()).ok_or_else(|| {
        Code::MessageBodyTooLarge.with(format!("the decompressed body exceeds {bytes_left} bytes"))
    })?;
    system.set_body_encoding(Encoding::Identity);
    message.body = body;
    Ok(())
}

fn group(message: &Message) -> Option<&str> {
    message.system_properties.as_ref().map(SystemProperties::message_group)
}

fn check_sizes(total: usize, body: usize, body_max: usize) -> Result<(), Status> {
    Code::MessageBodyEmpty.unless(body > 0, "the body is empty")?;
    if body > body_max {
        return Err(
            Code::MessageBodyTooLarge.with(format!("the body has {body} bytes; the limit is {body_max}"))
        );
    }
    Code::MessagePropertiesTooLarge
        .unless(total - body <= HEAD_BYTES_MAX, "the message has over 24 KiB besides its body")
}

fn decode_message(encoded: Bytes, body_max: usize, now_ms: u64) -> Result<(MessageType, Message), Status> {
    let total = encoded.len();
    if total > HEAD_BYTES_MAX {
        check_sizes(total, decode::<Body>(encoded.clone())?.bytes.len(), body_max)?;
    }
    let message: Message = decode(encoded)?;
    check_sizes(total, message.body.len(), body_max)?;
    let has_id =
        |it: &&SystemProperties| is_word(&it.message_id) && (1..=ID_BYTES_MAX).contains(&it.message_id.len());
    let Some(system) = message.system_properties.as_ref().filter(has_id) else {
        return Err(Code::IllegalMessageId.with("a message id has 1 to 128 bytes of printable text"));
    };
    check_properties(&message, system)?;
    Ok((check_type(system, now_ms)?, message))
}

fn is_printable(text: &str) -> bool {
    !text.chars().any(char::is_control)
}

/// Whether the text is unset, or printable and not only white space.
fn is_word(text: &str) -> bool {
    text.is_empty() || (is_printable(text) && !text.trim().is_empty())
}

fn check_properties(message: &Message, system: &SystemProperties) -> Result<(), Status> {
    let tag = system.tag();
    let group = system.message_group();
    Code::IllegalMessageTag
        .unless(is_word(tag) && !tag.contains('|'), "a tag is printable text without |")?;
    Code::IllegalMessageKey.unless(system.keys.iter().all(|key| is_word(key)), "a key is printable text")?;
    Code::IllegalMessageGroup.unless(
        is_word(group) && group.len() <= GROUP_BYTES_MAX,
        "a message group has at most 63 bytes of printable text",
    )?;
    let mut bytes = tag.len() + system.keys.iter().map(String::len).sum::<usize>();
    for (name, value) in &message.user_properties {
        let is_reserved = name.starts_with(PREFIX) || matches!(name.as_str(), "TAGS" | "KEYS");
        Code::IllegalMessagePropertyKey
            .unless(!is_reserved, "TAGS, KEYS and rocketmq.* are reserved properties")?;
        Code::IllegalMessagePropertyKey
            .unless(is_printable(name) && is_printable(value), "a property is printable text")?;
        bytes += name.len() + value.len();
    }
    let fits =
        bytes <= PROPERTY_BYTES_MAX && message.user_properties.len().max(system.keys.len()) <= PROPERTIES_MAX;
    Code::MessagePropertiesTooLarge
        .unless(fits, "a message has at most 128 properties and 128 keys, of 16 KiB together")
}

fn check_type(system: &SystemProperties, now_ms: u64) -> Result<MessageType, Status> {
    let is_served = system.lite_topic().is_empty()
        && system.priority.is_none()
        && (0..=MessageType::Transaction as i32).contains(&system.message_type);
    Code::NotImplemented.unless(is_served, "lite and priority messages are not supported")?;
    let features = [
        system.message_type() == MessageType::Transaction,
        system.delivery_timestamp.is_some(),
        !system.message_group().is_empty(),
    ];
    let is_one_type = features.into_iter().filter(|is_set| *is_set).count() <= 1;
    Code::MessagePropertyConflictWithType
        .unless(is_one_type, "a message is only one of transactional, timed and FIFO")?;
    let due_ms = system.delivery_timestamp.unwrap_or_default().ms();
    Code::IllegalDeliveryTime.unless(
        due_ms.is_some_and(|ms| ms <= now_ms + DELAY_MS_MAX),
        "the delivery time must be within 366 days",
    )?;
    let recovery_ms = system.orphaned_transaction_recovery_duration.unwrap_or_default().ms();
    Code::BadRequest.unless(
        recovery_ms.is_some_and(|ms| ms <= RECOVERY_MS_MAX),
        "the recovery duration must be within one hour",
    )?;
    Ok(message_type(system))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{SendMessageRequest, Time};
    use geminga_common::rng::Rng;
    use prost::Message as _;

    fn request(count: usize, change: fn(&mut SystemProperties)) -> Vec<u8> {
        let mut system = SystemProperties { message_id: "id".into(), ..Default::default() };
        change(&mut system);
        let message = Message { system_properties: Some(system), body: "body".into(), ..Default::default() };
        SendMessageRequest { messages: vec![message; count] }.encode_to_vec()
    }

    fn check(request: Vec<u8>) -> Result<MessageType, Code> {
        decode_batch(request.into(), 10, 0).map(|it| it.0).map_err(|status| status.code())
    }

    #[test]
    fn each_mistake_has_its_code() {
        let cases: [(usize, fn(&mut SystemProperties), Code); 9] = [
            (0, |_| {}, Code::MessageCorrupted),
            (1025, |_| {}, Code::PayloadTooLarge),
            (1, |it| it.message_id.clear(), Code::IllegalMessageId),
            (1, |it| it.tag = Some("a|b".into()), Code::IllegalMessageTag),
            (1, |it| it.keys = vec![String::new(); 100_000], Code::MessagePropertiesTooLarge),
            (1, |it| it.message_group = Some(" ".into()), Code::IllegalMessageGroup),
            (1, |it| it.priority = Some(1), Code::NotImplemented),
            (
                1,
                |it| it.delivery_timestamp = Some(Time { seconds: i64::MAX, nanos: 0 }),
                Code::IllegalDeliveryTime,
            ),
            (2, |it| it.set_message_type(MessageType::Transaction), Code::BadRequest),
        ];
        for (count, change, code) in cases {
            assert_eq!(check(request(count, change)), Err(code));
        }
    }

    #[test]
    fn a_corrupt_request_is_accepted_only_if_it_is_valid_protobuf() {
        let mut rng = Rng::seeded(2);
        let valid = request(3, |it| it.message_group = Some("g".into()));
        assert_eq!(check(valid.clone()), Ok(MessageType::Fifo));
        for _ in 0..3000 {
            let mut bytes = valid.clone();
            bytes[rng.below(valid.len() as u64) as usize] = rng.next_u64() as u8;
            assert!(check(bytes.clone()).is_err() || SendMessageRequest::decode(&bytes[..]).is_ok());
        }
    }
}
