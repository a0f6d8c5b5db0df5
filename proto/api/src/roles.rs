//! The form of a user's role.

/// Starts the role of a tenant's user.
pub const USER_PREFIX: &str = "user:";

/// The tenant and the name in a user's role.
#[must_use]
pub fn user_of_role(role: &str) -> Option<(&str, &str)> {
    role.strip_prefix(USER_PREFIX)?.split_once('/')
}
