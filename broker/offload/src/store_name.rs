//! The name under which the configuration and the metadata know an object store.

use geminga_common::metadata::keys::Keys;
use std::fmt;

const LEN_MAX: usize = 24;

/// The name of an object store. It is stored inline, because every object reference has one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StoreName([u8; LEN_MAX]);

impl StoreName {
    /// The store in `offload.url`, whose name is empty.
    pub const DEFAULT: Self = Self([0; LEN_MAX]);

    /// Accepts up to 24 lower-case letters, digits and hyphens.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut name = Self::DEFAULT;
        name.0.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')).then_some(name)
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }

    /// The metadata key of the store's identity.
    #[must_use]
    pub fn identity_key(self, keys: &Keys) -> String {
        if self == Self::DEFAULT { keys.object_store() } else { format!("{}/{self}", keys.object_store()) }
    }

    /// Puts the name in front of a message about the store, unless it is the default store.
    #[must_use]
    pub fn label(self, message: impl fmt::Display) -> String {
        if self == Self::DEFAULT { message.to_string() } else { format!("store {self}: {message}") }
    }
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}
