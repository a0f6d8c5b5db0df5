//! Reads the configuration file, which has one table for each role.
//!
//! The reference takes defaults from `Default`. `#[schemars(!default)]` leaves them out of the schemas, which saves
//! a JSON serializer for every table.

pub(crate) mod bookie;
pub(crate) mod broker;
pub(crate) mod standalone;
pub(crate) mod store;

use crate::failure;
use crate::listeners::ClientPorts;
use geminga_common::config::{self, ConfigError};
use geminga_common::error::{Code, Coded as _};
use serde::{Serialize, de::DeserializeOwned};
use std::io::Read as _;
use std::path::Path;

/// Loads a role's configuration. Precedence: flags, environment, the role's table in the file, defaults.
pub(crate) fn load<T: Default + Serialize + DeserializeOwned>(
    role: &str,
    file: Option<&Path>,
    flags: &[(&str, Option<toml::Value>)],
) -> anyhow::Result<T> {
    let text = file.map(read).transpose()?;
    let loaded = config::load(role, text.as_deref(), std::env::vars(), table_of(flags));
    loaded.map_err(|error| match file.filter(|_| error.is_in_file()) {
        Some(file) => failure::about(&error, "configuration file", file),
        None => failure::coded(error.code(), error),
    })
}

/// The flags that were given, as a table.
pub(crate) fn table_of(flags: &[(&str, Option<toml::Value>)]) -> toml::Table {
    let mut table = toml::Table::new();
    table.extend(flags.iter().filter_map(|(key, value)| Some(((*key).to_owned(), value.clone()?))));
    table
}

/// The environment variable of a key such as `broker.tls.cert_file`.
pub(crate) fn variable_of(key: &str) -> String {
    format!("GEMINGA_{}", key.replace('.', "_").to_uppercase())
}

/// Reads a configuration file and checks its tables and keys.
pub(crate) fn read(file: &Path) -> anyhow::Result<String> {
    let text = read_file(file)?;
    check_file(&text).map_err(|error| failure::about(&error, "configuration file", file))?;
    Ok(text)
}

/// The keys of a configuration file, if there is one.
pub(crate) fn read_table(file: Option<&Path>) -> anyhow::Result<toml::Table> {
    Ok(file.map(read).transpose()?.unwrap_or_default().parse()?)
}

/// Whether the file or the environment sets a key, which is a full path such as `broker.service.cache`.
pub(crate) fn is_set(file: &toml::Table, key: &str) -> bool {
    let Some((tables, last)) = key.rsplit_once('.') else { return false };
    let table = tables.split('.').try_fold(file, |table, name| table.get(name)?.as_table());
    table.is_some_and(|table| table.contains_key(last)) || std::env::var_os(variable_of(key)).is_some()
}

/// Checks the configuration tables of all roles. Otherwise a typo would show only when its role starts.
pub(crate) fn check_file(text: &str) -> Result<(), ConfigError> {
    config::check_tables(text, &["standalone", "bookie", "broker"])?;
    config::check::<standalone::Config>("standalone", text)?;
    config::check::<bookie::Config>("bookie", text)?;
    config::check::<broker::Config>("broker", text)
}

#[allow(clippy::disallowed_methods)] // start-up only, never simulated
fn read_file(path: &Path) -> anyhow::Result<String> {
    let refused = |error: std::io::Error| {
        let text = format!("configuration file {} cannot be read: {error}; correct --config", path.display());
        failure::coded(Code::CONFIG_UNREADABLE, text)
    };
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(refused)?;
    file.take(CONFIG_MAX + 1).read_to_end(&mut bytes).map_err(refused)?;
    if bytes.len() as u64 > CONFIG_MAX {
        return Err(refused(std::io::Error::other(format!("it is longer than {CONFIG_MAX} bytes"))));
    }
    geminga_common::text::decode(&bytes).map_err(|error| refused(std::io::Error::other(error)))
}

/// Maximum size of a configuration file.
const CONFIG_MAX: u64 = 1 << 20;

/// Refuses a configuration file that turns authentication on only for the `other` role. Otherwise a misplaced
/// table would leave this server open without notice.
pub(crate) fn check_auth_table(
    ports: &ClientPorts<'_>,
    other: &str,
    file: Option<&Path>,
) -> anyhow::Result<()> {
    let Some(file) = file.filter(|_| !ports.auth.is_enabled()) else { return Ok(()) };
    let tables: toml::Table = read(file)?.parse()?;
    let Some(auth) = tables.get(other).and_then(|role| role.get("auth")) else { return Ok(()) };
    if auth.clone().try_into().is_ok_and(|auth: geminga_broker::auth::Config| !auth.is_enabled()) {
        return Ok(());
    }
    let text = format_args!(
        "{} has [{other}.auth], but this server reads [{}.auth], so clients would not be authenticated. Rename \
         the table, or use a separate file",
        file.display(),
        ports.table
    );
    Err(failure::coded(Code::CONFIG_INVALID, text))
}
