//! The table `tls` of a role's configuration. `docs/reference/configuration.md` is generated from the doc
//! comments.

use super::{ClientAuth, KeyPairFiles, pem};
use crate::watched_files::File;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// TLS certificates, as PEM files. Changed files are reloaded within seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The server's certificate, followed by any intermediate certificates. Setting it opens the TLS ports.
    pub cert_file: PathBuf,
    /// The unencrypted private key of `cert_file`.
    pub key_file: PathBuf,
    /// The CA certificates against which the certificates of clients are verified. If empty, clients are not
    /// asked for a certificate.
    pub ca_file: PathBuf,
    /// Refuse TLS clients that have no certificate. Needs `ca_file`.
    pub require_client_cert: bool,
    /// The CA certificates of brokers and bookies. Setting it turns on mutual TLS between them. It must not
    /// share a certificate with `ca_file`. A standalone server has no such links.
    pub cluster_ca_file: PathBuf,
    /// This node's certificate on links between brokers and bookies, issued by the cluster CA. If empty,
    /// `cert_file` is used.
    pub cluster_cert_file: PathBuf,
    /// The unencrypted private key of `cluster_cert_file`.
    pub cluster_key_file: PathBuf,
}

fn set(path: &Path) -> Option<PathBuf> {
    (!path.as_os_str().is_empty()).then(|| path.to_owned())
}

fn pair(cert: &Path, key: &Path) -> Option<KeyPairFiles> {
    Some(KeyPairFiles { cert: set(cert)?, key: set(key)? })
}

impl Settings {
    /// The certificate of the ports that clients use, if TLS is on.
    #[must_use]
    pub fn server(&self) -> Option<KeyPairFiles> {
        pair(&self.cert_file, &self.key_file)
    }

    /// How the certificates of clients are verified.
    #[must_use]
    pub fn client_auth(&self) -> ClientAuth {
        match set(&self.ca_file) {
            None => ClientAuth::None,
            Some(ca) if self.require_client_cert => ClientAuth::Required(ca),
            Some(ca) => ClientAuth::Optional(ca),
        }
    }

    /// The CA file and this node's certificate for internal links, if mutual TLS is on.
    #[must_use]
    pub fn cluster(&self) -> Option<(PathBuf, KeyPairFiles)> {
        let own = pair(&self.cluster_cert_file, &self.cluster_key_file).or_else(|| self.server());
        set(&self.cluster_ca_file).zip(own)
    }

    /// Checks that no key is set without the others that it needs, and that the two CA files differ.
    pub fn validate(&self) -> Result<(), String> {
        let has = |path: &Path| set(path).is_some();
        let needs = [
            (has(&self.cert_file), has(&self.key_file), "cert_file needs key_file"),
            (has(&self.key_file), has(&self.cert_file), "key_file needs cert_file"),
            (has(&self.ca_file), has(&self.cert_file), "ca_file needs cert_file"),
            (self.require_client_cert, has(&self.ca_file), "require_client_cert needs ca_file"),
            (
                has(&self.cluster_cert_file),
                has(&self.cluster_key_file),
                "cluster_cert_file needs cluster_key_file",
            ),
            (
                has(&self.cluster_key_file),
                has(&self.cluster_cert_file),
                "cluster_key_file needs cluster_cert_file",
            ),
            (
                has(&self.cluster_cert_file),
                has(&self.cluster_ca_file),
                "cluster_cert_file needs cluster_ca_file",
            ),
            (has(&self.cluster_ca_file), self.cluster().is_some(), "cluster_ca_file needs cluster_cert_file"),
        ];
        if let Some((.., reason)) = needs.into_iter().find(|(is_set, has_other, _)| *is_set && !has_other) {
            return Err(reason.to_owned());
        }
        if !has(&self.ca_file) || !has(&self.cluster_ca_file) {
            return Ok(());
        }
        let read =
            |path| File::read(path).and_then(|file| pem::certificates(&file)).map_err(|e| e.to_string());
        let clients = read(&self.ca_file)?;
        let cluster = read(&self.cluster_ca_file)?;
        if clients.iter().any(|certificate| cluster.contains(certificate)) {
            return Err(
                "ca_file and cluster_ca_file share a certificate, so clients could connect to bookies. \
                        Use a separate CA for the cluster"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
