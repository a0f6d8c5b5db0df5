//! Settings for a cluster's etcd, and connecting to it.

use anyhow::Context as _;
use geminga_common::metadata::etcd::{Config, EtcdStore, Tls};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, clusters};
use geminga_common::tasks::TaskGroup;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Table `metadata` of a broker or bookie. An empty string means not set. Secrets come from files, because
/// other users can see a process's flags.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(!default)]
pub(crate) struct Settings {
    /// `etcd:` followed by the client URLs (`http` or `https`) of all etcd members, separated by commas.
    pub(crate) url: String,
    /// User name, if etcd has authentication enabled.
    pub(crate) user: String,
    /// File that contains the user's password on one line. Required with `user`.
    pub(crate) password_file: PathBuf,
    /// PEM file with the CA certificate that signed etcd's certificate. Required for `https`.
    pub(crate) ca_file: PathBuf,
    /// PEM file with a client certificate, if etcd requires mutual TLS.
    pub(crate) certificate_file: PathBuf,
    /// PEM file with the client certificate's private key. Required with `certificate_file`.
    pub(crate) key_file: PathBuf,
    /// Timeout of one etcd call in milliseconds, 100 to 10000. Keep it at or below a third of `lease_ms`, or
    /// one slow call can let the lease expire.
    pub(crate) call_timeout_ms: u64,
    /// How long to wait for etcd at start-up, in milliseconds, 0 to 3600000.
    pub(crate) start_timeout_ms: u64,
    /// etcd's `--quota-backend-bytes`, at least 1048576. It applies if etcd does not report its quota, as before 3.6.
    pub(crate) quota_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            url: "etcd:http://127.0.0.1:2379".to_owned(),
            user: String::new(),
            password_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            certificate_file: PathBuf::new(),
            key_file: PathBuf::new(),
            call_timeout_ms: 2_000,
            start_timeout_ms: 30_000,
            quota_bytes: 2 << 30,
        }
    }
}

#[allow(clippy::disallowed_methods)] // start-up only, never simulated
fn read(what: &str, path: &Path) -> anyhow::Result<Vec<u8>> {
    let failed = || format!("GM-6005: {what} {} cannot be read", path.display());
    let bytes = std::fs::read(path).with_context(failed)?;
    Ok(geminga_common::text::to_utf8(&bytes).with_context(failed)?.into_owned())
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

impl Settings {
    /// Checks the values and reads the key files, without connecting.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        self.etcd().map(drop)
    }

    fn etcd(&self) -> anyhow::Result<Config> {
        let endpoints = self.url.strip_prefix("etcd:").with_context(|| {
            format!("GM-6004: metadata.url is `{}`; expected etcd:http://host:port", self.url)
        })?;
        let mut config = Config::plain(endpoints.split(',').map(|url| url.trim().to_owned()).collect());
        anyhow::ensure!(
            (100..=10_000).contains(&self.call_timeout_ms) && self.start_timeout_ms <= 3_600_000,
            "GM-6004: metadata.call_timeout_ms must be 100 to 10000, metadata.start_timeout_ms at most \
             3600000"
        );
        anyhow::ensure!(
            self.quota_bytes >= 1 << 20,
            "GM-6004: metadata.quota_bytes must be at least 1048576"
        );
        config.quota_bytes = self.quota_bytes;
        config.call_timeout = Duration::from_millis(self.call_timeout_ms);
        config.start_timeout = Duration::from_millis(self.start_timeout_ms);
        if !self.user.is_empty() {
            anyhow::ensure!(is_set(&self.password_file), "GM-6004: metadata.user needs password_file");
            let password = String::from_utf8(read("the password file", &self.password_file)?);
            let password = password.context("GM-6004: the password of metadata.user is not valid UTF-8")?;
            config.user = Some((self.user.clone(), password.trim_end_matches(['\r', '\n']).to_owned()));
        }
        if is_set(&self.ca_file) {
            let identity = match (is_set(&self.certificate_file), is_set(&self.key_file)) {
                (true, true) => {
                    Some((read("the certificate", &self.certificate_file)?, read("the key", &self.key_file)?))
                }
                (false, false) => None,
                _ => anyhow::bail!("GM-6004: metadata.certificate_file and key_file must be set together"),
            };
            config.tls = Some(Tls { ca: read("the CA certificate", &self.ca_file)?, identity });
        }
        config.check().context("GM-6004: invalid [metadata] settings")?;
        Ok(config)
    }
}

/// Connects to etcd, waiting up to `start_timeout_ms`. The etcd client's background tasks run in `tasks`.
pub(crate) async fn open(
    settings: &Settings,
    cluster: &str,
    tasks: &TaskGroup,
) -> anyhow::Result<Arc<EtcdStore>> {
    let config = Config { prefix: Keys::new(cluster).root().to_owned(), ..settings.etcd()? };
    let store = EtcdStore::connect(config, tasks).await;
    Ok(Arc::new(store.context("GM-5001: opening the metadata store")?))
}

/// Repeats an idempotent step of start-up while etcd does not answer, for up to `start_timeout_ms`.
pub(crate) async fn until_available<T>(
    settings: &Settings,
    mut step: impl AsyncFnMut() -> Result<T, MetaError>,
) -> Result<T, MetaError> {
    let deadline = tokio::time::sleep(Duration::from_millis(settings.start_timeout_ms));
    tokio::pin!(deadline);
    loop {
        let result = step().await;
        if !matches!(result, Err(MetaError::Unavailable(_) | MetaError::Unknown(_))) {
            return result;
        }
        if tokio::time::timeout(RETRY_PAUSE, &mut deadline).await.is_ok() {
            return result;
        }
    }
}

/// Whether a starting process expects bookies in its cluster. Used to detect a mistyped cluster name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expect {
    /// Bookies should have registered already, so warn if there are none.
    Bookies,
    /// The cluster may be new. Warn about missing bookies only if this etcd holds other clusters.
    MaybeNew,
}

/// Warns if the cluster name looks mistyped, and names the clusters that etcd holds.
pub(crate) async fn check_cluster_name(store: &EtcdStore, cluster: &str, expect: Expect) {
    // If etcd fails now, the caller's next call reports it.
    if clusters::has_bookies(store, cluster).await.unwrap_or(true) {
        return;
    }
    let others = clusters::with_bookies(store).await.map(|mut names| {
        // Leave out our own cluster, whose first bookie may have registered since the check above.
        names.retain(|name| name != cluster);
        names
    });
    let held = match others {
        Ok(names) if !names.is_empty() => format!("This etcd holds the clusters {names:?}"),
        _ if expect == Expect::MaybeNew => return,
        Ok(_) => "This etcd holds no other cluster".to_owned(),
        Err(error) => format!("The other clusters in this etcd cannot be listed ({error})"),
    };
    tracing::warn!(
        "cluster {cluster:?} has no bookies yet. {held}. Unless the cluster is new, check --cluster and \
         --metadata"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_step_of_start_up_is_repeated_until_the_timeout() {
        for (start_timeout_ms, succeeds) in [(60_000, true), (0, false)] {
            let mut answers = vec![Ok(()), Err(MetaError::Unknown("leader changed".into()))];
            let settings = Settings { start_timeout_ms, ..Settings::default() };
            assert_eq!(until_available(&settings, async || answers.pop().unwrap()).await.is_ok(), succeeds);
        }
    }

    #[test]
    fn errors_name_an_invalid_url_or_a_missing_secret() {
        let refused = |settings: Settings| format!("{:#}", settings.etcd().unwrap_err());
        let url = Settings { url: "zk:localhost:2181".into(), ..Settings::default() };
        assert!(refused(url).contains("zk:localhost:2181"));
        let user = Settings { user: "geminga".into(), ..Settings::default() };
        assert!(refused(user).contains("password_file"));
        let half = Settings {
            ca_file: "/dev/null".into(),
            certificate_file: "/dev/null".into(),
            ..Settings::default()
        };
        assert!(refused(half).contains("key_file"));
        let two = Settings { url: "etcd:http://a:1,http://b:2".into(), ..Settings::default() };
        assert_eq!(two.etcd().unwrap().endpoints, ["http://a:1", "http://b:2"]);
    }
}
