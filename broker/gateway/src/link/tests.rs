//! The numbers of fields and variants between brokers. These frames must keep their meaning.

use crate::GatewayError;
use crate::link::{Command, LeaseRequest, Notice, Request, Response};
use geminga_broker_rpc::Wire;

fn parse<T: Wire>(frame: &'static [u8]) -> T {
    T::parse(frame.into()).unwrap()
}

#[test]
fn golden_frames_are_understood() {
    let publish: Command = parse(b"\x12\x0a\x08\x01\x12\x06\x12\x04\x08\x02\x10\x03\x1a\x01b");
    let (1, Request::Publish(entry)) = publish else { panic!("not a publish") };
    assert_eq!(entry.bytes, "b");
    assert_eq!(entry.into_batch().messages, 2);
    let fetch: Command = parse(b"\x12\x0c\x08\x01\x12\x08\x1a\x06\x3a\x04\x08\x02\x20\x03");
    assert!(
        matches!(fetch.1, Request::Lease(LeaseRequest::Fetch(it)) if (it.partition, it.attempt) == (2, 3))
    );
    let acks: Command = parse(b"\x12\x08\x08\x01\x12\x04\x1a\x02\x42\0");
    assert!(matches!(acks.1, Request::Lease(LeaseRequest::AckAll(_))));
    let answer = parse(b"\x12\x0a\x0a\x08\x08\x01\x12\x04\x0a\x02\x30\x01");
    assert!(matches!(answer, Notice::Answer(1, Ok(Response::Cancelled(true)))));
    assert!(matches!(parse(b"\x12\x04\x1a\x02\x5a\0"), Notice::Closed(GatewayError::Unavailable(_))));
}
