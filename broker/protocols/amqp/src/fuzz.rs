//! The entry point for the fuzz target.

use crate::encoding::{self, Performative};
use crate::entry::Message;
use crate::format::{AmqpFormat, Death, cycle_queues, from_record};
use crate::sections::{Attempt, Converter, Renderer, Sections};
use crate::topology::{QueueArguments, Row};
use crate::wire::{FRAME_MAX, Frame, Payload, Properties, Table};
use bytes::Bytes;
use geminga_broker_rules::format::EntryFormat as _;

/// Parses bytes as a stored entry, as a row, as queue arguments, and as the frames of a client of either version.
pub fn run(mut bytes: &[u8]) {
    convert(&Bytes::copy_from_slice(bytes));
    run_1_0(bytes);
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

fn run_1_0(mut bytes: &[u8]) {
    while let Ok(Some(frame)) = encoding::Frame::first(bytes, FRAME_MAX) {
        if let Ok(Performative::Transfer(transfer)) = frame.decode()
            && let Ok(sections) = Sections::parse(transfer.payload)
        {
            let body_size = Converter::body_size(&sections);
            let entry = Converter::encode(&Converter::default().head(&sections), &sections, body_size);
            assert!(is_valid_in_1_0(&entry));
            convert(&entry);
        }
        bytes = &bytes[frame.size..];
    }
}

fn is_valid_in_1_0(entry: &[u8]) -> bool {
    let mut renderer = Renderer::default();
    let rendered = renderer.render(&Message::decode(entry).unwrap_or_default(), Attempt::default());
    Sections::parse(&[rendered.start, rendered.end].concat()).is_ok()
}

fn convert(entry: &Bytes) {
    let _may_fail =
        AmqpFormat.decode_exactly(entry, &mut |record| assert!(is_valid_in_1_0(&from_record(record, 0))));
    let _may_fail = AmqpFormat.decode(entry, 1, &mut |record| {
        assert_eq!(Message::decode(&from_record(record, 0)).map(|message| message.body), record.value);
    });
}
