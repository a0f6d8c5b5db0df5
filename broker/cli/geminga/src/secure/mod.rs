//! `--secure`: generates what TLS and authentication need, and tells the user how to connect.
//!
//! | Module | Contents |
//! |---|---|
//! | `directory` | the directory `security` with the generated certificates, keys and token |
//! | `defaults` | the settings of a standalone server that refer to those files |
//! | `instructions` | the text that is printed after the ready line |

mod defaults;
mod directory;
mod instructions;

pub(crate) use defaults::Defaults;
pub(crate) use directory::{ADMIN_ROLE, CLIENT_CA, CLUSTER_CA, SecurityDir};
pub(crate) use instructions::Instructions;
