//! Authentication and authorization. `docs/operations/security.md` describes the rules for users.
//!
//! An [`Authenticator`] turns [`Credentials`] into a role. [`crate::session::LoginRequest`] combines that role with
//! a proxy's original principal into a [`Principal`], and every method of the session asks the authorizer
//! whether the principal has a [`Permission`] on a [`Resource`].

mod audit;
mod authenticator;
mod authorizer;
mod gate;
mod permission;
mod principal;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use audit::{AUDIT_TARGET, AuditedChange, RefusalCounts};
pub use authenticator::{AuthError, Authenticator, Credentials, Identity};
pub use authorizer::Roles;
pub(crate) use gate::Gate;
pub use gate::Security;
pub use permission::{
    ALL_POLICIES, NamespaceOperation, Permission, PolicyOperation, Resource, TopicOperation,
};
pub use principal::{Principal, check_role_name};
