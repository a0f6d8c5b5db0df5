//! The directory `security`, which holds generated certificates and keys. Only its owner can read it.
//!
//! | File | Contents |
//! |---|---|
//! | `ca.crt`, `ca.key` | the CA that clients trust |
//! | `server.pem` | the certificate and key of the ports for clients |
//! | `token.key`, `admin.token` | the secret key of tokens, and a token for the role `admin` |
//! | `cluster-ca.crt`, `cluster-ca.key` | a local cluster's CA for internal links |
//! | `node-NAME.pem` | the certificate and key of one process for internal links |
//!
//! A missing file is generated. Each file appears atomically and durably, and is removed before the file that
//! it derives from is replaced. The directory is therefore consistent after a crash at any point.
#![allow(clippy::disallowed_methods)] // start-up only, never simulated; needs file modes

use crate::failure;
use crate::token::keys::{self, Algorithm, Claims, SigningKey};
use anyhow::{Context as _, Result};
use geminga_common::error::{Code, Coded as _};
use geminga_common::tls::generate::{self, Authority, Issued};
use geminga_common::watched_files::File;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The role of the generated token.
pub(crate) const ADMIN_ROLE: &str = "admin";
/// The name of the file with the secret key of tokens.
pub(super) const TOKEN_KEY_FILE: &str = "token.key";
/// The names that every generated certificate is valid for.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// One of the generated certificate authorities.
pub(crate) struct Ca {
    /// The name of its files, without the extension.
    stem: &'static str,
    common_name: &'static str,
    /// How the names of the files that it has issued begin.
    issued_prefix: &'static str,
    issue: fn(&Authority, &str, &[&str]) -> Result<Issued, generate::Error>,
}

/// The CA that clients trust.
pub(crate) const CLIENT_CA: Ca =
    Ca { stem: "ca", common_name: "Geminga CA", issued_prefix: "server.pem", issue: Authority::server };
/// The CA of brokers, bookies and etcd.
pub(crate) const CLUSTER_CA: Ca = Ca {
    stem: "cluster-ca",
    common_name: "Geminga cluster CA",
    issued_prefix: "node-",
    issue: Authority::node,
};

/// The directory `security`. The caller of a method that generates files holds the lock on its parent.
pub(crate) struct SecurityDir(PathBuf);

impl SecurityDir {
    /// The directory inside `parent`. It may not exist yet.
    pub(crate) fn within(parent: &Path) -> Self {
        Self(parent.join("security"))
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// The file with a CA's certificate.
    pub(crate) fn ca_file(&self, ca: &Ca) -> PathBuf {
        self.0.join(format!("{}.crt", ca.stem))
    }

    /// The file with the certificate and key of the ports for clients.
    pub(crate) fn server_file(&self) -> PathBuf {
        self.0.join("server.pem")
    }

    /// The file with the certificate and key of the process `name` for internal links.
    pub(crate) fn node_file(&self, name: &str) -> PathBuf {
        self.0.join(format!("node-{name}.pem"))
    }

    pub(crate) fn token_key_file(&self) -> PathBuf {
        self.0.join(TOKEN_KEY_FILE)
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.0.join("admin.token")
    }

    /// Ensures that [`Self::server_file`] is valid for the loopback and for the non-empty `hosts`.
    pub(crate) fn ensure_server(&self, hosts: &[&str]) -> Result<()> {
        self.ensure_certificate(&CLIENT_CA, &self.server_file(), "Geminga server", hosts)
    }

    /// Ensures that [`Self::node_file`] is valid for the loopback.
    pub(crate) fn ensure_node(&self, name: &str) -> Result<()> {
        self.ensure_certificate(&CLUSTER_CA, &self.node_file(name), name, &[])
    }

    /// Ensures that there is a secret key, and a token for [`ADMIN_ROLE`] that it has signed.
    pub(crate) fn ensure_token(&self) -> Result<()> {
        let key_file = self.token_key_file();
        let token_file = self.token_file();
        if !exists(&key_file)? {
            self.remove_starting_with("admin.token")?;
            self.write(&key_file, &keys::generate_secret(Algorithm::HS256)?)?;
        }
        if !exists(&token_file)? {
            let key =
                SigningKey::secret(&read(&key_file)?).map_err(|error| failure::coded(error.code(), error))?;
            let token = key.sign(&Claims::new(ADMIN_ROLE), None)?;
            // No line break: not every Pulsar client removes it.
            self.write(&token_file, token.as_bytes())?;
        }
        Ok(())
    }

    /// Issues a certificate unless `path` holds one for the same hosts. The certificate and its key share a
    /// file, so that both are replaced at once. Its first line lists the hosts; PEM parsers skip that line.
    fn ensure_certificate(&self, ca: &Ca, path: &Path, name: &str, hosts: &[&str]) -> Result<()> {
        let key_file = self.ensure_ca(ca)?;
        let given = hosts.iter().map(|host| host.trim_matches(['[', ']'])).filter(|host| !host.is_empty());
        let mut hosts: Vec<&str> = given.chain(LOOPBACK).collect();
        hosts.sort_unstable();
        hosts.dedup();
        let first_line = format!("Hosts: {}\n", hosts.join(" "));
        if exists(path)? && read(path)?.bytes.starts_with(first_line.as_bytes()) {
            return Ok(());
        }
        let key = read(&key_file)?;
        // The parser's message may quote a line of the key.
        let authority =
            Authority::restore(ca.common_name, &String::from_utf8_lossy(&key.bytes), SystemTime::now())
                .map_err(|_| {
                    failure::coded(Code::CONFIG_UNREADABLE, key.invalid("it contains no PEM private key"))
                })?;
        let Issued { cert, key } = (ca.issue)(&authority, name, &hosts)
            .with_context(|| format!("{}: cannot issue a certificate for {hosts:?}", Code::CONFIG_INVALID))?;
        self.write(path, format!("{first_line}{cert}{key}").as_bytes())
    }

    /// Generates the CA if its certificate is missing. Returns the file with its key.
    fn ensure_ca(&self, ca: &Ca) -> Result<PathBuf> {
        let cert_file = self.ca_file(ca);
        let key_file = cert_file.with_extension("key");
        if !exists(&cert_file)? {
            let authority = Authority::new(ca.common_name, SystemTime::now())?;
            self.remove_starting_with(ca.issued_prefix)?;
            self.write(&key_file, authority.key().as_bytes())?;
            self.write(&cert_file, authority.cert().as_bytes())?;
        }
        Ok(key_file)
    }

    fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        self.0.parent().map_or(Ok(()), sync_dir)
    }

    fn remove_starting_with(&self, prefix: &str) -> Result<()> {
        let remove = || {
            self.create()?;
            for entry in fs::read_dir(&self.0)? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(prefix) {
                    fs::remove_file(entry.path())?;
                }
            }
            sync_dir(&self.0)
        };
        remove().map_err(|error| failure::disk(&error, "preparing", &self.0))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let write = || {
            let next = self.0.join("next.tmp");
            let mut file =
                fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&next, path)?;
            sync_dir(&self.0)
        };
        write().map_err(|error| failure::disk(&error, "writing", path))
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

/// Fails if it is unknown whether `path` exists, so that an I/O error never causes a key to be replaced.
fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(|error| failure::disk(&error, "reading", path))
}

fn read(path: &Path) -> Result<File> {
    File::read(path).map_err(|error| failure::coded(error.code(), error))
}
