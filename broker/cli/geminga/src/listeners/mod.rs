//! The ports that `standalone`, `broker` and `cluster up` open for clients.
//!
//! | Module | Contents |
//! |---|---|
//! | `keys` | the keys, flags and help texts that follow from each protocol's `ListenerSpec` |
//! | `flags`, `settings` | the flags and configuration keys that `standalone` and `broker` share |
//! | `client_ports`, `optional_ports` | check the settings, and bind the ports |

mod client_ports;
mod flags;
mod keys;
mod optional_ports;
mod settings;

pub(crate) use client_ports::{ClientPorts, ready_line};
pub(crate) use flags::PortArgs;
pub(crate) use keys::{KEYS, KeyKind};
pub(crate) use settings::PortSettings;
