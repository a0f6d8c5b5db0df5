//! `standalone --secure`: fills in the settings that the configuration leaves open.

use super::{ADMIN_ROLE, CLIENT_CA, Instructions, SecurityDir};
use geminga_common::tls;
use std::net::IpAddr;
use std::path::Path;

/// The generated files that a standalone server's settings refer to.
pub(crate) struct Defaults {
    files: SecurityDir,
    /// Names only the files that are in use.
    pub(crate) instructions: Instructions,
}

impl Defaults {
    /// Points the certificate and the key for tokens at files in `data_dir`, unless they are configured.
    pub(crate) fn apply(
        data_dir: &Path,
        tls: &mut tls::Settings,
        auth: &mut geminga_broker::auth::Config,
    ) -> Self {
        let files = SecurityDir::within(data_dir);
        let mut instructions = Instructions::default();
        let are_empty = |paths: [&Path; 2]| paths.iter().all(|path| path.as_os_str().is_empty());
        if are_empty([&tls.cert_file, &tls.key_file]) {
            tls.cert_file = files.server_file();
            tls.key_file = files.server_file();
            instructions.ca_file = Some(files.ca_file(&CLIENT_CA));
        }
        if are_empty([&auth.token_secret_key_file, &auth.token_public_key_file]) {
            auth.token_secret_key_file = files.token_key_file();
            instructions.token_file = Some(files.token_file());
            if auth.super_users.is_empty() {
                auth.super_users.push(ADMIN_ROLE.to_owned());
            }
        }
        instructions.super_users.clone_from(&auth.super_users);
        Self { files, instructions }
    }

    /// Generates the files that are missing. The caller holds the lock on the data directory.
    pub(crate) fn generate(&self, bind: IpAddr, advertised_host: &str) -> anyhow::Result<()> {
        if self.instructions.ca_file.is_some() {
            let bind = if bind.is_unspecified() { String::new() } else { bind.to_string() };
            self.files.ensure_server(&[&bind, advertised_host])?;
        }
        if self.instructions.token_file.is_some() {
            self.files.ensure_token()?;
        }
        Ok(())
    }
}
