//! Converts the messages that Remoting's clients send to stored ones. The property names here are a stored format.

use super::error::ResponseCode::MessageIllegal;
use super::error::Result;
use super::frame::take_sized;
use crate::message::{
    BORN_ADDRESS, BORN_HOST, ID, KEYS, MESSAGE_GROUP, PREFIX, RECONSUMED, SYSTEM_PREFIX, TAG, TRACE_CONTEXT,
    TYPE, USER_PREFIX, number, property, read_limited, set_property,
};
use crate::settings::RETRY_DELAYS_SECONDS;
use crate::validation::DELAY_MS_MAX;
use crate::wire::MessageType;
use bytes::{Buf as _, Bytes};
use geminga_broker_gateway::{BATCH_MAX, Message};

/// The numeric fields of a message. Each is absent if it is 0.
pub(super) const FLAG: &str = "rocketmq.system.flag";
pub(super) const SYSTEM_FLAGS: &str = "rocketmq.system.flags";

pub(super) const DELAY_LEVEL: &str = "rocketmq.system.DELAY";
pub(super) const REAL_QUEUE: &str = "rocketmq.system.REAL_QID";
pub(super) const TIMER_DUE: &str = "rocketmq.system.TIMER_OUT_MS";

/// A property is its name, this, its value, and [`PROPERTY_END`].
pub(super) const NAME_END: char = '\u{1}';
pub(super) const PROPERTY_END: char = '\u{2}';
pub(super) const PROPERTY_BYTES_MAX: usize = i16::MAX as usize;
/// Leaves room for the properties that the broker adds.
const SENT_PROPERTY_BYTES_MAX: usize = PROPERTY_BYTES_MAX - 1024;

const COMPRESSED: i32 = 1;
const CODEC: i32 = 7 << 8;

/// The properties that gRPC has too, with their stored names.
pub(super) const SHARED_NAMES: [(&str, &str); 5] = [
    ("UNIQ_KEY", ID),
    ("TAGS", TAG),
    ("KEYS", KEYS),
    ("TRACE_CONTEXT", TRACE_CONTEXT),
    ("__BORNHOST", BORN_HOST),
];

/// The other properties that RocketMQ reserves, and hides from gRPC's consumers.
#[rustfmt::skip]
fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        "WAIT" | "DELAY" | "PGROUP" | "TRAN_MSG" | "RETRY_TOPIC" | "REAL_TOPIC" | "REAL_QID" | "ORIGIN_GROUP"
            | "ORIGIN_MESSAGE_ID" | "MIN_OFFSET" | "MAX_OFFSET" | "RECONSUME_TIME" | "MAX_RECONSUME_TIMES"
            | "CONSUME_START_TIME" | "MSG_REGION" | "TRACE_ON" | "CLUSTER" | "BUYER_ID" | "TRANSFER_FLAG"
            | "CORRECTION_FLAG" | "MQ2_FLAG" | "POP_CK" | "POP_CK_OFFSET" | "1ST_POP_TIME" | "DUP_INFO"
            | "TRAN_PREPARED_QUEUE_OFFSET" | "EXTEND_UNIQ_INFO" | "INSTANCE_ID" | "CORRELATION_ID" | "REPLY_TO_CLIENT"
            | "TTL" | "ARRIVE_TIME" | "PUSH_REPLY_TIME" | "MSG_TYPE" | "INNER_MULTI_QUEUE_OFFSET" | "BORN_TIMESTAMP"
            | "TIMER_DELAY_MS" | "TIMER_DELAY_SEC" | "TIMER_DELIVER_MS" | "TIMER_ENQUEUE_MS" | "TIMER_DEQUEUE_MS"
            | "TIMER_ROLL_TIMES" | "TIMER_OUT_MS" | "TIMER_DEL_UNIQKEY" | "TIMER_DELAY_LEVEL" | "DLQ_ORIGIN_TOPIC"
            | "DLQ_ORIGIN_MESSAGE_ID" | "__CRC32#" | "_SYS_MSG_PRIORITY_" | "__LITE_TOPIC"
    )
}

/// The name under which a property is stored.
pub(super) fn stored_name(name: &str) -> String {
    match SHARED_NAMES.iter().find(|it| it.0 == name) {
        Some((_, stored)) => (*stored).to_owned(),
        None if is_reserved(name) => [SYSTEM_PREFIX, name].concat(),
        None if name.starts_with(PREFIX) => [USER_PREFIX, name].concat(),
        None => name.to_owned(),
    }
}

/// A message as its request has it.
pub(crate) struct Sent<'a> {
    pub(crate) properties: &'a str,
    pub(crate) flag: i32,
    pub(crate) system_flags: i32,
    pub(crate) born_ms: u64,
    pub(crate) born_address: &'a str,
    pub(crate) reconsumed: i32,
    pub(crate) body: Bytes,
}

impl Sent<'_> {
    /// The body is stored uncompressed, so that the clients of every protocol can read it.
    pub(crate) fn to_stored(&self, body_max: usize) -> Result<Message> {
        MessageIllegal
            .unless(self.properties.len() <= SENT_PROPERTY_BYTES_MAX, "the properties exceed 31 KiB")?;
        let mut properties = Vec::with_capacity(8);
        let mut group = None;
        let mut first_key = None;
        for (name, value) in self.properties.split(PROPERTY_END).filter_map(|it| it.split_once(NAME_END)) {
            match name {
                _ if name.is_empty() || value.is_empty() => continue,
                // Every Java client sends this, so it is added on delivery.
                "WAIT" if value == "true" => continue,
                MESSAGE_GROUP => group = Some(value),
                "KEYS" => first_key = value.split(' ').find(|it| !it.is_empty()),
                "_SYS_MSG_PRIORITY_" | "__LITE_TOPIC" => {
                    return Err(MessageIllegal.with("priority and lite messages are not supported"));
                }
                _ => {}
            }
            properties.extend((name != MESSAGE_GROUP).then(|| (stored_name(name), value.to_owned())));
        }
        properties.extend(group.map(|_| (TYPE.to_owned(), MessageType::Fifo.as_str_name().to_owned())));
        properties.push((BORN_ADDRESS.to_owned(), self.born_address.to_owned()));
        let numbers =
            [(FLAG, self.flag), (SYSTEM_FLAGS, self.system_flags & CODEC), (RECONSUMED, self.reconsumed)];
        properties.extend(
            numbers
                .into_iter()
                .filter(|it| it.1 != 0)
                .map(|(name, value)| (name.to_owned(), value.to_string())),
        );
        let payload =
            if self.system_flags & COMPRESSED == 0 { self.body.clone() } else { self.decompress(body_max)? };
        if payload.len() > body_max {
            return Err(MessageIllegal.with(format!("the body exceeds the limit of {body_max} bytes")));
        }
        Ok(Message {
            key: group.or(first_key).map(str::to_owned),
            properties,
            event_ms: Some(self.born_ms),
            deliver_at_ms: None,
            payload,
        })
    }

    fn decompress(&self, body_max: usize) -> Result<Bytes> {
        const ZSTD_WINDOW_LOG_MAX: u32 = 27;
        let body = &self.body[..];
        let plain = match (self.system_flags & CODEC) >> 8 {
            0 | 3 => read_limited(flate2::bufread::ZlibDecoder::new(body), body_max),
            1 => read_limited(lz4_flex::frame::FrameDecoder::new(body), body_max),
            2 => zstd::stream::read::Decoder::with_buffer(body).ok().and_then(|mut it| {
                it.window_log_max(ZSTD_WINDOW_LOG_MAX).ok()?;
                read_limited(it, body_max)
            }),
            _ => None,
        };
        plain.ok_or_else(|| MessageIllegal.with("cannot decompress the body"))
    }
}

/// Splits the body of a batch. Each message has its size, two unused numbers and its flag in 4 bytes each. Its body and
/// its properties follow their lengths, of 4 and 2 bytes.
pub(crate) fn from_batch(batch: &Sent<'_>, body_max: usize) -> Result<Vec<Message>> {
    let mut rest = &batch.body[..];
    let mut messages = Vec::new();
    MessageIllegal
        .unless((1..=body_max).contains(&rest.len()), "the batch is empty or exceeds the size limit")?;
    while !rest.is_empty() {
        let mut next = || {
            let flag = rest.split_off(..12).and_then(|_| rest.try_get_i32().ok())?;
            let body = batch.body.slice_ref(take_sized(&mut rest, 4)?);
            let properties = str::from_utf8(take_sized(&mut rest, 2)?).ok()?;
            Some(Sent { properties, flag, body, system_flags: 0, ..*batch })
        };
        messages
            .push(next().ok_or_else(|| MessageIllegal.with("the batch is malformed"))?.to_stored(body_max)?);
        MessageIllegal.unless(messages.len() <= BATCH_MAX, "a batch has at most 65536 messages")?;
    }
    Ok(messages)
}

/// The delay of a level from 1 on. Higher levels count as the highest.
pub(super) fn level_ms(level: i32) -> u64 {
    1000 * RETRY_DELAYS_SECONDS[level.clamp(1, RETRY_DELAYS_SECONDS.len() as i32) as usize - 1]
}

/// Sets the delivery time by a message's delay level or timer, if that is in the future.
pub(super) fn apply_delay(message: &mut Message, now_ms: u64) -> Result<()> {
    const TIMERS: [&str; 3] = [
        "rocketmq.system.TIMER_DELAY_SEC",
        "rocketmq.system.TIMER_DELAY_MS",
        "rocketmq.system.TIMER_DELIVER_MS",
    ];
    if let level @ 1.. = number(message, DELAY_LEVEL) {
        message.properties.retain(|(name, _)| !TIMERS.contains(&name.as_str()));
        message.deliver_at_ms = Some(now_ms + level_ms(level));
        return Ok(());
    }
    let timer = TIMERS
        .into_iter()
        .zip([(now_ms, 1000), (now_ms, 1), (0, 1)])
        .find_map(|(name, it)| Some((property(message, name)?, it)));
    // A consumer may send a message on after its timer has fired.
    let Some((text, (start_ms, unit_ms))) = timer.filter(|_| property(message, TIMER_DUE).is_none()) else {
        return Ok(());
    };
    let due_ms =
        text.parse::<i64>().ok().map(|it| start_ms.saturating_add_signed(it.saturating_mul(unit_ms)));
    let due_ms = due_ms
        .filter(|ms| *ms <= now_ms + DELAY_MS_MAX)
        .ok_or_else(|| MessageIllegal.with("the delivery time must be a number, and within 366 days"))?;
    if due_ms > now_ms {
        set_property(message, TYPE, MessageType::Delay.as_str_name());
        set_property(message, "rocketmq.system.TIMER_ENQUEUE_MS", now_ms);
        set_property(message, TIMER_DUE, due_ms);
        message.deliver_at_ms = Some(due_ms);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn sent(properties: &str, system_flags: i32, body: Vec<u8>) -> Sent<'_> {
        Sent {
            properties,
            flag: 7,
            system_flags,
            born_ms: 5,
            born_address: "1.2.3.4:5",
            reconsumed: 0,
            body: body.into(),
        }
    }

    #[test]
    fn a_message_matches_its_golden_properties() {
        let text = "UNIQ_KEY=id,KEYS=k l,WAIT=true,PGROUP=g,rocketmq.tag=x,a=b,"
            .replace('=', "\u{1}")
            .replace(',', "\u{2}");
        let stored = sent(&text, 0, vec![1]).to_stored(1).unwrap();
        assert_eq!((stored.key.as_deref(), stored.event_ms), (Some("k"), Some(5)));
        assert_eq!(
            Vec::from_iter(stored.properties.iter().map(|(name, value)| format!("{name}={value}"))).join(","),
            "rocketmq.message-id=id,rocketmq.keys=k l,rocketmq.system.PGROUP=g,rocketmq.user.rocketmq.tag=x,a=b,\
             rocketmq.system.born-address=1.2.3.4:5,rocketmq.system.flag=7"
        );
    }

    #[test]
    fn a_compressed_body_must_fit_the_limit_when_it_is_unpacked() {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[0; 1000]).unwrap();
        let message = sent("", COMPRESSED | 3 << 8, encoder.finish().unwrap());
        assert_eq!(message.to_stored(1000).unwrap().payload, vec![0; 1000]);
        assert_eq!(message.to_stored(999).unwrap_err().0, MessageIllegal);
    }
}
