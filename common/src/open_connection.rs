//! An open connection as administrators see it. Its protocol describes the client, and counts the bytes.

use crate::byte_meter::Meter;
use crate::clock::Mono;
use crate::names::NamespaceName;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio_util::sync::CancellationToken;

/// Clients choose their names, so only this much of one is kept.
const TEXT_BYTES_MAX: usize = 256;

/// Describes the client of a connection. A string is empty if its value is not known.
#[derive(Clone, Debug, Default)]
pub struct ClientDetails {
    /// Empty until the client has logged in.
    pub protocol: &'static str,
    /// Empty if authentication is off.
    pub role: String,
    /// The name that the client gave itself.
    pub name: String,
    /// The client library and its version.
    pub software: String,
    /// The namespaces in which it has worked.
    pub namespaces: Vec<NamespaceName>,
}

/// One connection of a port.
#[derive(Debug)]
pub struct OpenConnection {
    /// Unique within its port.
    pub number: u64,
    /// The client's address.
    pub address: SocketAddr,
    /// When it was accepted.
    pub opened: Mono,
    /// Its bytes, without those of TLS.
    pub meter: Meter,
    pub(crate) evicted: CancellationToken,
    is_closed: AtomicBool,
    client: Mutex<ClientDetails>,
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

impl OpenConnection {
    pub(crate) fn new(number: u64, address: SocketAddr, opened: Mono, evicted: CancellationToken) -> Self {
        Self {
            number,
            address,
            opened,
            meter: Meter::counting(),
            evicted,
            is_closed: Default::default(),
            client: Default::default(),
        }
    }

    /// Records a login. From then on the connection is listed.
    pub fn identify(&self, protocol: &'static str, role: &str) {
        let mut client = self.client.lock();
        client.protocol = protocol;
        client.role = role.to_owned();
    }

    /// Records the name that the client gave itself.
    pub fn set_name(&self, name: &str) {
        self.client.lock().name = shortened(name);
    }

    /// Records the client library and its version.
    pub fn set_software(&self, software: &str) {
        self.client.lock().software = shortened(software);
    }

    /// Records a namespace in which the client works. Its tenant decides who may see the connection.
    pub fn add_namespace(&self, namespace: &NamespaceName) {
        let namespaces = &mut self.client.lock().namespaces;
        if let Err(index) = namespaces.binary_search(namespace) {
            namespaces.insert(index, namespace.clone());
        }
    }

    /// The client; `None` before its login and while the connection is closing.
    #[must_use]
    pub fn client(&self) -> Option<ClientDetails> {
        Some(self.client.lock().clone()).filter(|it| !it.protocol.is_empty() && !self.evicted.is_cancelled())
    }

    pub(crate) fn has_logged_in(&self) -> bool {
        !self.client.lock().protocol.is_empty()
    }

    /// Ends the connection for an administrator.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.evicted.cancel();
    }

    /// Whether [`Self::close`] was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}
