//! The broker's authentication methods. [`Config::load`] builds the core's `Authenticator` from them.
//!
//! | Module | Contents |
//! |---|---|
//! | `config` | the table `auth` of the configuration |
//! | `methods` | chooses the method for a client's credentials |
//! | `token` | verifies a JSON Web Token against pinned keys, and checks its claims |
//! | `key_files` | the secret and public keys in files |
//! | `oidc` | OpenID Connect: discovery and the issuer's key set |
//! | `passwords` | the htpasswd file |

mod config;
mod key_files;
mod methods;
mod oidc;
mod passwords;
#[cfg(test)]
mod tests;
mod token;

pub use config::Config;
