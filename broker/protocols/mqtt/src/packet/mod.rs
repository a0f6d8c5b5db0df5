//! The packets of MQTT 3.1, 3.1.1 and 5, in one form for all versions.

mod decode;
pub(crate) mod encode;
mod layout;
mod types;

pub(crate) use decode::{Decoder, UncheckedConnect, version_of};
pub(crate) use layout::packet_size;
pub(crate) use types::{
    Ack, Connect, Filter, Flow, Packet, RECEIVE_MAX, Request, UserInfo, Version, split_shared,
};
