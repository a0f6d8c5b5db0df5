//! The checks of a transaction's owner. `tests/sim/broker_sim` tests atomicity under faults.

use super::buffer::{self, Buffer};
use super::coordinator::{Coordinator, Effect};
use super::messages::*;
use geminga_common::ids::{EntryId, LedgerId, Position, TransactionId};

#[test]
fn only_the_owner_can_extend_or_end_a_transaction() {
    let mut coordinator = Coordinator::recover(0, Vec::new(), 0);
    let mut ask = |request| {
        coordinator.handle(request, (), 0);
        let Some(Effect::Reply((), answer)) = coordinator.output.when_durable.pop() else {
            panic!("no reply")
        };
        answer
    };
    let begun = ask(CoordinatorRequest::Begin { owner: "owner".into(), timeout_ms: 1000 });
    let Ok(Response::Begun(id @ TransactionId { number, .. })) = begun else { panic!("{begun:?}") };
    let participant = Participant { topic: "t".into(), subscription: None };
    let add = |owner: &str| CoordinatorRequest::Add {
        number,
        owner: owner.into(),
        participant: participant.clone(),
    };
    assert_eq!(ask(add("other")), Err(TransactionError::NotFound(id)));
    let abort = CoordinatorRequest::End { number, owner: Some("other".into()), outcome: Outcome::Abort };
    assert_eq!(ask(abort), Err(TransactionError::NotFound(id)));
    assert_eq!(ask(add("owner")), Ok(Response::Done));
}

#[test]
fn only_the_owner_can_write_and_only_after_its_enrolment_is_durable() {
    let id = TransactionId { coordinator: 0, number: 1 };
    let end = Position::new(LedgerId(1), EntryId(0));
    let mut buffer = Buffer::recover(Vec::new(), end);
    let refused = Err(TransactionError::NotFound(id));
    assert_eq!(buffer.check_write(id, "owner"), refused);
    buffer.handle(BufferRequest::Enrol { id, owner: "owner".into(), writes: true }, (), end, 0);
    assert_eq!(buffer.check_write(id, "owner"), refused);
    let buffer::Effect::EnrolmentStored(_, incarnation) = buffer.output.when_durable[0] else {
        panic!("no enrolment")
    };
    buffer.enrolment_stored(id, incarnation);
    assert_eq!((buffer.check_write(id, "owner"), buffer.check_write(id, "other")), (Ok(()), refused));
}
