//! Packets on a byte stream, with or without WebSocket. An idle connection holds no buffer.

mod reader;
mod transport;
mod websocket;
mod writer;

pub(crate) use reader::Reader;
pub(crate) use transport::Wire;
pub(crate) use websocket::Deframer;
pub(crate) use writer::Output;
