//! The identity on whose behalf a session acts.

use std::fmt;
use std::sync::Arc;

/// The longest role name, in bytes.
const ROLE_MAX: usize = 512;

/// The identity on whose behalf a session acts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A client that has not authenticated. If authentication is on, it has only public permissions.
    Unauthenticated,
    /// An authenticated role.
    Role(Arc<str>),
    /// A client behind a proxy. It has only the permissions that both roles have.
    Proxied {
        /// The authenticated role of the proxy.
        proxy: Arc<str>,
        /// The client's role, as the proxy states it.
        original: Arc<str>,
    },
}

impl Principal {
    /// The client's own role; empty if it has not authenticated.
    pub fn role(&self) -> Arc<str> {
        match self {
            Self::Unauthenticated => Arc::default(),
            Self::Role(role) | Self::Proxied { original: role, .. } => role.clone(),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unauthenticated => f.write_str("an unauthenticated client"),
            Self::Role(role) => write!(f, "role {role:?}"),
            Self::Proxied { proxy, original } => write!(f, "role {original:?} through proxy {proxy:?}"),
        }
    }
}

/// Checks that a role name is usable. Roles are compared byte for byte, without any normalization.
pub fn check_role_name(role: &str) -> Result<(), &'static str> {
    if role.is_empty() || role.len() > ROLE_MAX {
        return Err("a role name must have 1 to 512 bytes");
    }
    if role.trim() != role || role.chars().any(char::is_control) {
        return Err("a role name must not contain control characters, or start or end with white space");
    }
    Ok(())
}
