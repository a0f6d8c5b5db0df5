//! Authentication and authorization.
//!
//! An [`Authenticator`], which [`Config::load`] builds, turns [`Credentials`] into a role. The [`Gate`] combines that
//! role with a proxy's original principal into a [`Principal`], and decides whether the principal has a
//! [`Permission`] on a [`Resource`].
//!
//! | Module | Contents |
//! |---|---|
//! | `gate` | combines the authenticator, the authorizer and the audit log |
//! | `authenticator`, `principal`, `permission` | the types of its questions and answers |
//! | `authorizer`, `audit` | the rules of roles and grants; the audit log |
//! | `config` | the table `auth` of the configuration |
//! | `methods` | chooses the method for a client's credentials |
//! | `token` | verifies a JSON Web Token against pinned keys, and checks its claims |
//! | `key_files` | the secret and public keys in files |
//! | `oidc` | OpenID Connect: discovery and the issuer's key set |
//! | `passwords` | the htpasswd file |

mod audit;
mod authenticator;
mod authorizer;
mod config;
mod gate;
mod key_files;
mod methods;
mod oidc;
mod passwords;
mod permission;
mod principal;
#[cfg(test)]
mod tests;
mod token;

pub use audit::{AUDIT_TARGET, AuditedChange, RefusalCounts};
pub use authenticator::{AuthError, Authenticator, Credentials, Identity};
pub use authorizer::Roles;
pub use config::Config;
pub use gate::{Forbidden, Gate, Security};
pub use permission::{
    ALL_POLICIES, NamespaceOperation, Permission, PolicyOperation, Resource, TopicOperation,
};
pub use principal::{Principal, check_role_name};
