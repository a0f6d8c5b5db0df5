//! The entry point for the fuzz target.

use crate::entry::Message;
use crate::format::{AmqpFormat, Death, cycle_queues, from_record};
use crate::topology::{QueueArguments, Row};
use crate::wire::{FRAME_MAX, Frame, Payload, Properties, Table};
use bytes::Bytes;
use geminga_broker_rules::format::EntryFormat as _;

/// Parses bytes as a stored entry, as a row, as queue arguments, and as the frames of a client.
pub fn run(mut bytes: &[u8]) {
    convert(&Bytes::copy_from_slice(bytes));
    let _may_fail = (Row::decode(bytes), QueueArguments::parse(Table(bytes)));
    while let Ok(Some(frame)) = Frame::first(bytes, FRAME_MAX) {
        if let Ok(Payload::Header { properties, .. }) = frame.decode()
            && let Some(parsed) = Properties::parse(properties).filter(|it| it.headers().is_valid())
        {
            assert_eq!(parsed.encode(), properties);
            let death = Death { queue: "q", reason: "expired", now_ms: 0, exchange: "", routing_key: None };
            let dead_letter =
                death.apply(&Message { is_dead_letter: true, properties, ..Message::default() });
            let headers = Message::decode(&dead_letter).unwrap_or_default().parsed_properties().headers();
            assert_eq!(cycle_queues(headers).next(), Some("q"));
            convert(&dead_letter);
        }
        bytes = &bytes[frame.size()..];
    }
}

fn convert(entry: &Bytes) {
    let _may_fail = AmqpFormat.decode(entry, 1, &mut |record| {
        assert_eq!(Message::decode(&from_record(record, 0)).map(|message| message.body), record.value);
    });
}
