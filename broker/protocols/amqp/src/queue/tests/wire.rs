//! The numbers of fields and variants between brokers. These frames must keep their meaning.

use crate::queue::link::{Call, Command, Delivered, Notice};
use crate::queue::types::{Outcome, QueueError};
use geminga_broker_rpc::{Wire, WithBody};

fn parse<T: Wire>(frame: &'static [u8]) -> T {
    T::parse(frame.into()).unwrap()
}

#[test]
fn golden_frames_are_understood() {
    let settle = parse(b"\x12\x08\x2a\x06\x08\x07\x12\x02\x22\0\x1a\0");
    assert!(matches!(settle, WithBody(Command::Settle(7, Outcome::Unsent), _)));
    let consume = parse(b"\x12\x0e\x12\x0c\x08\x07\x12\x08\x32\x06\x0a\x02\x18\x05\x10\x04\x1a\0");
    assert!(
        matches!(consume, WithBody(Command::Call(7, Call::Consume(options, 2)), _) if options.credit == 5)
    );
    let WithBody(deliver, body) = parse(b"\x12\x0c\x1a\x0a\x08\x01\x12\x06\x08\x02\x10\x01\x18\x03\x1a\x01b");
    assert!(matches!(deliver, Notice::Deliver(1, Delivered { index: 2, redelivered: true, count: 3, .. })));
    assert_eq!(body, "b");
    assert!(matches!(
        parse(b"\x12\x04\x22\x02\x3a\0\x1a\0"),
        WithBody(Notice::Closed(QueueError::Unavailable), _)
    ));
}
