//! `geminga check-config`: runs a server's checks of its settings, without starting it.

use crate::cli::Role;
use crate::{bookie, broker, config, failure, standalone};
use clap::ValueEnum as _;
use geminga_common::error::Code;
use std::io::Write as _;
use std::path::Path;

pub(crate) fn main(file: &Path, only: Option<Role>) -> anyhow::Result<()> {
    let tables = config::read_table(Some(file))?;
    let roles: Vec<Role> = match only {
        Some(role) => vec![role],
        None => {
            Role::value_variants().iter().copied().filter(|role| tables.contains_key(role.name())).collect()
        }
    };
    if roles.is_empty() {
        let text = format_args!("{} has no table [standalone], [broker] or [bookie]", file.display());
        return Err(failure::coded(Code::CONFIG_INVALID, text));
    }
    for role in roles {
        let checked = match role {
            Role::Standalone => standalone::check(file),
            Role::Broker => broker::check(file),
            Role::Bookie => bookie::check(file),
        };
        let name = role.name();
        checked.map_err(|error| anyhow::anyhow!("{} (role {name})", failure::line(&error)))?;
        writeln!(std::io::stdout(), "The settings of [{name}] are valid.")?;
    }
    Ok(())
}
