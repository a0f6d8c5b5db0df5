//! The details of a CONNECT that are needed to refuse it.

use crate::packet::{Connect, Version};
use geminga_common::names::NamespaceName;

/// The most bytes of a client's name that are logged. Anyone can cause such a line, also without credentials.
const NAME_BYTES_MAX: usize = 200;

/// The details of a connection attempt, for the CONNACK and the log line of a refusal.
pub(crate) struct Attempt {
    pub(crate) version: Version,
    pub(crate) address: String,
    /// `None` until the packet has been decoded.
    pub(crate) client_id: Option<String>,
    /// A will that the client may not publish is a cause that its operator does not expect.
    pub(crate) will_topic: Option<String>,
    /// `None` until the client has logged in.
    pub(crate) namespace: Option<NamespaceName>,
}

impl Attempt {
    /// An attempt whose packet has not been decoded.
    pub(crate) fn unknown(address: String) -> Self {
        Self { version: Version::V3, address, client_id: None, will_topic: None, namespace: None }
    }

    /// The attempt of a client that has logged in.
    pub(crate) fn new(connect: &Connect, namespace: &NamespaceName, address: &str) -> Self {
        let will = connect.will.clone().and_then(|will| crate::format::decode(&will.into()));
        Self {
            version: connect.version,
            address: address.to_owned(),
            client_id: Some(shortened(&connect.client_id)),
            will_topic: will.map(|will| shortened(&will.topic)),
            namespace: Some(namespace.clone()),
        }
    }

    pub(crate) fn set_names(&mut self, client_id: &str, will_topic: Option<&str>) {
        self.client_id = Some(shortened(client_id));
        self.will_topic = will_topic.map(shortened);
    }
}

fn shortened(name: &str) -> String {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}
