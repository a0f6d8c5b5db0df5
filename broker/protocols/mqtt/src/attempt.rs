//! The details of a CONNECT that are needed to refuse it.

use crate::packet::{Connect, Version};
use bytestring::ByteString;

/// The details of a connection attempt, for the CONNACK and the log line of a refusal.
pub(crate) struct Attempt {
    pub(crate) version: Version,
    pub(crate) address: String,
    /// `None` until the packet has been decoded.
    pub(crate) client_id: Option<String>,
    /// A will that the client may not publish is a cause that its operator does not expect.
    pub(crate) will_topic: Option<ByteString>,
}

impl Attempt {
    /// An attempt whose packet has not been decoded.
    pub(crate) fn unknown(address: String) -> Self {
        Self { version: Version::V3, address, client_id: None, will_topic: None }
    }

    pub(crate) fn new(connect: &Connect, address: String) -> Self {
        let will = connect.will.clone().and_then(|will| crate::format::decode(&will.into()));
        Self {
            version: connect.version,
            address,
            client_id: Some(connect.client_id.clone()),
            will_topic: will.map(|will| will.topic),
        }
    }
}
