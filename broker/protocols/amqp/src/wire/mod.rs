//! The wire format. `amq-protocol` encodes and decodes methods. Whatever occurs once per message is read in place
//! instead, so that it needs no allocation and properties keep their bytes.

mod fields;
mod frame;
mod output;
mod properties;
mod table;

pub(crate) use fields::{Fields, put_long, put_short};
pub(crate) use frame::{FRAME_MAX, FRAME_MIN, Frame, PROTOCOL_HEADER, Payload, Publish};
pub(crate) use output::{Envelope, Output};
pub(crate) use properties::{Properties, Property};
pub(crate) use table::{Arguments, Table, Value};
