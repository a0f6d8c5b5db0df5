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
//! | `authorizer`, `namespace_access`, `subject` | what decides each permission; grants and ACLs; the names of a role |
//! | `audit` | the audit log |
//! | `config` | the table `auth` of the configuration |
//! | `methods` | chooses the method for a client's credentials |
//! | `token` | verifies a JSON Web Token against pinned keys, and checks its claims |
//! | `key_files` | the secret and public keys in files |
//! | `oidc` | OpenID Connect: discovery and the issuer's key set |
//! | `passwords`, `users`, `access_keys` | the htpasswd file; the users that tenants manage; their signing keys |
//! | [`scram`], `hashing`, `secrecy` | the users' credentials and the SCRAM exchange; runs slow hashes; random bytes and the one refusal |

mod access_keys;
mod audit;
mod authenticator;
mod authorizer;
mod config;
mod gate;
mod hashing;
mod key_files;
mod methods;
pub mod mqtt_filter;
mod namespace_access;
mod oidc;
mod passwords;
mod permission;
mod principal;
mod rules;
pub mod scram;
mod secrecy;
mod subject;
#[cfg(test)]
mod tests;
mod token;
mod users;

pub use access_keys::{AccessKey, WRONG_SIGNATURE};
pub use audit::{AUDIT_TARGET, AuditedChange, ChangedValues, RefusalCounts};
pub use authenticator::{AuthError, Authenticator, Credentials, Identity};
pub use authorizer::Roles;
pub use config::Config;
pub use gate::{Forbidden, Gate, Security};
pub use geminga_api::roles::user_of_role;
pub use geminga_broker_catalog::user_role;
pub use permission::{
    ALL_POLICIES, NamespaceOperation, Permission, PolicyOperation, Resource, TopicOperation,
};
pub use principal::{Principal, check_role_name};
pub use token::revocation;
pub use users::{check_user_name, is_deleted_user, signed_credentials};

pub use rules::Rules;
