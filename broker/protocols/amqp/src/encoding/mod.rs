//! The wire format of AMQP 1.0. Values are read in place, so a message needs no allocation and keeps its bytes.
//!
//! | Module | Contents |
//! |---|---|
//! | `value`, `put` | reads and writes the type system |
//! | `descriptor` | the codes of composite types |
//! | `frame` | frames, and the performatives of a client |
//! | `refusal` | errors with their conditions |

pub(crate) mod descriptor;
mod frame;
mod put;
mod refusal;
mod value;

pub(crate) use frame::{
    AMQP_FRAME, Attach, Disposition, EMPTY_FRAME, FRAME_HEADER, Flow, Frame, PLAIN_HEADER, Performative,
    SASL_FRAME, SASL_HEADER, Transfer, put_frame, send,
};
pub(crate) use put::{Compound, composite, put_composite, put_described};
pub(crate) use refusal::{Condition, Refusal};
pub(crate) use value::Value;
