//! `cluster up --secure`: the certificates and keys of a local cluster, and the settings that refer to them.
//!
//! Brokers and bookies get those settings as environment variables, so that they still read the user's own
//! configuration file.

use super::state::{Cluster, Kind, Process};
use crate::config::variable_of;
use crate::secure::{ADMIN_ROLE, CLIENT_CA, CLUSTER_CA, Instructions, SecurityDir};
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;
use toml::{Table, Value};

/// The generated files of a secure cluster, and the user's configuration, which takes precedence.
pub(super) struct Security {
    files: SecurityDir,
    config: Table,
}

impl Security {
    /// Returns `None` unless the cluster is secure.
    pub(super) fn of(dir: &Path, cluster: &Cluster) -> Result<Option<Self>> {
        if !cluster.secure {
            return Ok(None);
        }
        Ok(Some(Self { files: SecurityDir::within(dir), config: super::shared_settings::shared(cluster)? }))
    }

    /// Generates the files that are missing.
    pub(super) fn generate(&self, cluster: &Cluster) -> Result<()> {
        let advertised = self.configured("broker.advertised_host");
        self.files.ensure_server(advertised.as_ref().and_then(Value::as_str).as_slice())?;
        if !self.has_own_token_key() {
            self.files.ensure_token()?;
        }
        self.generate_nodes(cluster)
    }

    /// Generates a certificate for each process that has none.
    pub(super) fn generate_nodes(&self, cluster: &Cluster) -> Result<()> {
        cluster.processes.iter().try_for_each(|process| self.files.ensure_node(&process.name))
    }

    /// The files that clients need.
    pub(super) fn instructions(&self) -> Instructions {
        Instructions {
            ca_file: self
                .configured("broker.tls.cert_file")
                .is_none()
                .then(|| self.files.ca_file(&CLIENT_CA)),
            token_file: (!self.has_own_token_key()).then(|| self.files.token_file()),
            super_users: match self.configured("broker.auth.super_users") {
                Some(Value::String(list)) => list.split(',').map(|role| role.trim().to_owned()).collect(),
                other => other.and_then(|roles| roles.try_into().ok()).unwrap_or_default(),
            },
        }
    }

    /// The keys of the table `metadata` with which the process `name` connects to etcd.
    pub(super) fn etcd_client(&self, name: &str) -> [(&'static str, PathBuf); 3] {
        let own = self.files.node_file(name);
        [("ca_file", self.files.ca_file(&CLUSTER_CA)), ("certificate_file", own.clone()), ("key_file", own)]
    }

    /// Adds TLS and authentication to the command that starts `process`.
    pub(super) fn apply(&self, process: &Process, command: &mut Command) {
        let ca = self.files.ca_file(&CLUSTER_CA);
        let own = self.files.node_file(&process.name);
        let role = match process.kind {
            Kind::Etcd => {
                for flag in ["--", "--peer-"] {
                    command.arg(format!("{flag}client-cert-auth"));
                    command.arg(format!("{flag}trusted-ca-file")).arg(&ca);
                    command
                        .arg(format!("{flag}cert-file"))
                        .arg(&own)
                        .arg(format!("{flag}key-file"))
                        .arg(&own);
                }
                return;
            }
            Kind::Bookie => "bookie",
            Kind::Broker => "broker",
        };
        command.arg("--no-plain-ports");
        let mut set = |key: &str, value: &Path| {
            command.env(variable_of(&format!("{role}.{key}")), value);
        };
        for (key, file) in self.etcd_client(&process.name) {
            set(&format!("metadata.{key}"), &file);
        }
        if self.configured(&format!("{role}.tls.cert_file")).is_none() {
            set("tls.cert_file", &self.files.server_file());
            set("tls.key_file", &self.files.server_file());
        }
        if self.configured(&format!("{role}.tls.cluster_ca_file")).is_none() {
            set("tls.cluster_ca_file", &ca);
            set("tls.cluster_cert_file", &own);
            set("tls.cluster_key_file", &own);
        }
        if process.kind == Kind::Broker && !self.has_own_token_key() {
            set("auth.token_secret_key_file", &self.files.token_key_file());
            if self.configured("broker.auth.super_users").is_none() {
                command.env(variable_of("broker.auth.super_users"), ADMIN_ROLE);
            }
        }
    }

    fn has_own_token_key(&self) -> bool {
        let keys = ["broker.auth.token_secret_key_file", "broker.auth.token_public_key_file"];
        keys.iter().any(|key| self.configured(key).is_some())
    }

    fn configured(&self, key: &str) -> Option<Value> {
        super::shared_settings::configured(&self.config, key)
    }
}
