//! Offload settings and their validation. The field comments are the reference for the configuration keys.

use crate::disk_cache::Settings;
use crate::format::block::Compression;
use crate::store_name::StoreName;
use geminga_common::config::ByteSize;
use geminga_common::names::TenantName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Tiered storage settings. Offloading is disabled unless `url` is set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The object store: `s3://bucket/prefix`, `gs://bucket/prefix` (Google), `az://container/prefix` (Azure)
    /// or `file:///directory`. Default empty: offloading is disabled. All brokers of a cluster must use the
    /// same store. A broker recognises the store by an identity object in it, not by the URL, and refuses to
    /// start with a different one (`GM-6010`, `GM-6011`). If you remove the URL, ledgers that are only in the
    /// store become unreadable. The URL must not contain credentials or a query; credentials come from the
    /// server's environment.
    ///
    /// S3 credentials, in order of precedence: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
    /// `AWS_SESSION_TOKEN`; a web identity; a container role; the profile `AWS_PROFILE` (or `default`) in the
    /// shared AWS files; the machine's role. The source is chosen at startup. Keys in the environment stay
    /// fixed until a restart. All other credentials are refreshed automatically; a changed profile takes
    /// effect within seconds. `AWS_SERVER_SIDE_ENCRYPTION` (`AES256`, `aws:kms`) and `AWS_SSE_KMS_KEY_ID`
    /// apply to every object. S3 client variables (`AWS_…`) that cannot be honoured are rejected at startup.
    /// `AWS_CA_BUNDLE` is ignored; see `endpoint`. `AWS_CONTAINER_CREDENTIALS_FULL_URI` needs
    /// `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE`. A profile with `role_arn`, SSO or `credential_process` is
    /// rejected, and so is `AWS_EC2_METADATA_DISABLED=true` without other credentials.
    ///
    /// Google credentials: the service account key file in `GOOGLE_APPLICATION_CREDENTIALS`, or else the
    /// account of the machine or GKE workload. That account needs the role Service Account Token Creator on
    /// itself, because every write is signed. `gcloud` user credentials cannot sign and are rejected.
    ///
    /// Azure credentials: `AZURE_STORAGE_ACCOUNT_NAME`, plus one of: `AZURE_STORAGE_ACCOUNT_KEY`;
    /// `AZURE_TENANT_ID` and `AZURE_CLIENT_ID` with `AZURE_CLIENT_SECRET` or `AZURE_FEDERATED_TOKEN_FILE`
    /// (workload identity); the machine's managed identity. All but the account key need the role Storage
    /// Blob Data Contributor on the account, not just on the container. A shared access signature is
    /// rejected.
    pub url: String,
    /// A custom endpoint, `http://host:port` or `https://…`. Default empty: the provider's public endpoint.
    /// For Azure, put the account name in the host or the path (`http://host:port/account`). With `http://`,
    /// data and signatures are sent unencrypted. For a private CA, set `SSL_CERT_FILE` in the server's
    /// environment to a PEM file; it replaces the system's certificates.
    pub endpoint: String,
    /// Region of an S3 bucket. Default empty: `AWS_REGION`, else `us-east-1`.
    pub region: String,
    /// Put the S3 bucket name in the URL path instead of the host name. Default true. Newer AWS regions need
    /// false.
    pub path_style: bool,
    /// Use only the environment variables with this prefix for the store: with `EU_`, the access key is in
    /// `EU_AWS_ACCESS_KEY_ID`. Default empty.
    pub env_prefix: String,
    /// The id or ARN of the KMS key that encrypts new objects in an S3 bucket. Default empty: as the environment
    /// says, else the bucket's default. For Google and Azure, set a default key on the bucket or container.
    pub encryption_key: String,
    /// More object stores, for some tenants. Each is a table with a permanent `name` (up to 24 lower-case letters,
    /// digits and hyphens), a list of `tenants`, and its own `url`, `endpoint`, `region`, `path_style`,
    /// `env_prefix` and `encryption_key`. A tenant that ends in `*` is a prefix; the longest match wins. All other
    /// tenants use `url`. Objects stay in the store that they were written to. Needs `url`.
    pub stores: Vec<NamedStore>,
    /// Block size before compression. A block is the smallest unit that is read. Default 512 KiB, 4 KiB to 16
    /// MiB. Smaller blocks make single-entry reads cheaper and the index larger (40 bytes per block).
    pub block_size: ByteSize,
    /// Part size for multipart uploads. Default 8 MiB, 5 MiB to 512 MiB. Each upload holds two parts in
    /// memory. The size grows automatically to keep an object below 10 000 parts. An object that fits in one
    /// part is uploaded with one request.
    pub part_size: ByteSize,
    /// Block compression: `none` or `zstd`. Default `none`, because most producers already compress.
    pub compression: Compression,
    /// Omit topic names from objects. Default false. The keys of ledgers never contain names. With this set, `geminga
    /// admin storage rebuild` cannot recover topic names from the bucket.
    pub hide_names: bool,
    /// Size of the in-memory block cache, shared by all topics. Default 192 MiB, at least 16 MiB. The default
    /// lets up to 11 topics read at once with requests of 9 MiB or more. With less memory or more topics,
    /// requests get smaller and the same bytes cost more. The memory is used once offloaded ledgers are read,
    /// in addition to `read_in_flight_max`: 280 MiB in total by default.
    pub cache: ByteSize,
    /// Directory for a disk cache behind the memory cache. Its contents survive restarts. Default empty: no
    /// disk cache. Use a dedicated directory per process. If the directory is unusable, the broker logs
    /// `GM-4029` and runs without the cache. Messages are stored as they were sent, and those of deleted
    /// topics remain until they are evicted. Needs `url` and `disk_cache_size`.
    pub disk_cache_dir: String,
    /// Maximum total size of the disk cache's files. Default 0; 512 MiB to 1 PiB if `disk_cache_dir` is set.
    /// The cache also uses about 150 bytes of memory per block (30 MiB for 100 GiB of 512 KiB blocks) and up
    /// to 32 MiB for pending writes. A cache that is smaller than the data that is read repeatedly saves few
    /// requests. Needs `disk_cache_dir`.
    pub disk_cache_size: ByteSize,
    /// Percentage of the file system that the disk cache leaves free. If other files use up that space, the
    /// cache deletes its oldest files. Default 25, 1 to 99. With 15 or less, the cache can stop bookies on
    /// the same file system from accepting new ledgers.
    pub disk_cache_free_percent: u64,
    /// Maximum bytes in flight for all reads of offloaded ledgers on this broker. Default 88 MiB, 16 MiB to 1
    /// TiB. This memory is in addition to `cache`; one request uses up to 7/32 of it. A lower limit slows
    /// down many concurrent readers or a high-latency store (`offloadWaitReason` shows `GM-4026`). A higher
    /// limit uses more memory and connections.
    pub read_in_flight_max: ByteSize,
    /// Threads for object store work. They have a lower priority than the threads that serve publishers.
    /// Default 0: a quarter of the cores, at least 1. At most 64. One thread checks and copies a few hundred
    /// MB per second. With one thread per core, offloaded reads can take CPU time from consumers of new
    /// messages.
    pub threads: usize,
    /// Ledgers of a topic that are smaller than this are combined into compound objects. Default 0: one
    /// object per ledger. At most 64 MiB. This saves requests and objects when there are many small ledgers,
    /// for example below `block_size`. Setting it back to 0 does not change existing objects.
    pub compound_below: ByteSize,
    /// Target size of a compound object. Default 64 MiB, 1 MiB to 1 GiB. A larger size saves requests, but
    /// the object is kept until its last ledger leaves the topic, and a failed upload is repeated in full. An
    /// object never holds more than 1000 ledgers.
    pub compound_size: ByteSize,
    /// Maximum seconds that a small ledger waits for others after it is closed. Default 3 600, 0 to 31 536
    /// 000. A small ledger can therefore stay on bookies this much longer than the offload thresholds say.
    /// With 0, only ledgers that are due at the same time are combined.
    pub compound_age_s: u64,
    /// Maximum concurrent uploads to each store. Default 2, 1 to 64. A topic that waits for a slot shows this in
    /// `offloadWaitReason`.
    pub uploads_max: usize,
    /// Seconds that bookies keep a ledger after it is offloaded, unless a policy overrides it. Default 600, 0
    /// to 31 536 000. The lag lets reads in progress finish.
    pub deletion_lag_s: u64,
    /// Timeout of one upload attempt of up to 1 GiB, in seconds. Default 3 600, 10 to 86 400. It grows in
    /// proportion for a larger one, up to 6 days. A crashed broker's partial upload
    /// is deleted only after this time plus `settle_s`.
    pub attempt_timeout_s: u64,
    /// Seconds after an attempt's timeout during which its requests may still reach the store. Default 1 020,
    /// 1 to 86 400. The default allows 2 minutes for a request in flight and 15 minutes of clock skew, the
    /// most that S3 accepts. Failed uploads are deleted after this time. If skew or delay is larger, they may
    /// be left behind permanently.
    pub settle_s: u64,
    /// Seconds between removing a ledger from its topic and deleting its object. Default 600, 0 to 31 536
    /// 000; `settle_s` applies if it is larger. The delay lets reads finish and gives an operator time to
    /// notice a mistake.
    pub removal_grace_s: u64,
    /// Seconds between sweeps, which delete unreferenced objects. Default 60, 1 to 86 400.
    pub sweep_interval_s: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            region: String::new(),
            path_style: true,
            env_prefix: String::new(),
            encryption_key: String::new(),
            stores: Vec::new(),
            block_size: ByteSize(512 << 10),
            part_size: ByteSize(8 << 20),
            compression: Compression::None,
            hide_names: false,
            cache: ByteSize(192 << 20),
            disk_cache_dir: String::new(),
            disk_cache_size: ByteSize(0),
            disk_cache_free_percent: 25,
            read_in_flight_max: ByteSize(88 << 20),
            threads: 0,
            compound_below: ByteSize(0),
            compound_size: ByteSize(64 << 20),
            compound_age_s: 3_600,
            uploads_max: 2,
            deletion_lag_s: 600,
            attempt_timeout_s: 3_600,
            settle_s: 1_020,
            removal_grace_s: 600,
            sweep_interval_s: 60,
        }
    }
}

/// One more object store. The fields without a comment are those of [`Config`], with the same defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NamedStore {
    /// The metadata refers to the store by this name.
    name: String,
    /// The tenants whose new objects go here.
    tenants: Vec<String>,
    url: String,
    endpoint: String,
    region: String,
    path_style: Option<bool>,
    env_prefix: String,
    encryption_key: String,
}

impl NamedStore {
    fn name(&self) -> StoreName {
        StoreName::parse(&self.name).unwrap_or_default()
    }
}

/// Stores refuse signatures that are valid for more than 7 days.
const UPLOAD_TIMEOUT_MAX_S: u64 = 6 * 86_400;
/// Timeout of a disk cache read. After a timeout, readers use the object store for a minute before they try
/// the disk again.
const DISK_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of ledgers that share one (compound) object. Bounded because one metadata transaction
/// changes all of them, and each is checked separately before its bookie copies are deleted.
pub const COMPOUND_LEDGERS_MAX: usize = 1000;

/// Rules for combining several small ledgers into one object, called a compound object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CompoundPolicy {
    /// Ledgers smaller than this many bytes are combined; 0 disables it.
    pub below: u64,
    /// Target object size in bytes.
    pub size: u64,
    /// How long a small closed ledger waits for more ledgers to share its object, in ms.
    pub age_ms: u64,
}

/// An invalid setting.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Invalid {
    /// The value is outside its range.
    #[error("offload.{key} is {value}; the allowed range is {range}")]
    OutOfRange {
        /// The name of the setting that is out of range.
        key: &'static str,
        /// The configured value.
        value: String,
        /// The allowed range.
        range: &'static str,
    },
    /// The setting in the first field requires the setting in the second. The third field is advice.
    #[error("offload.{0} is set without offload.{1}; {2}")]
    MissingSetting(&'static str, &'static str, &'static str),
    /// The disk cache directory and a `file://` store overlap.
    #[error(
        "offload.disk_cache_dir {0} overlaps the directory in offload.url; give the cache a separate \
         directory"
    )]
    Overlap(String),
    /// The named store is invalid, for this reason.
    #[error("the store '{0}' in offload.stores is invalid: {1}")]
    Store(String, String),
}

/// Strips the user info, query and fragment, which may hold secrets. Also strips a trailing slash, which does
/// not change the store.
#[must_use]
pub fn redact_url(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default().trim_end_matches('/');
    let plain = |c: &char| !c.is_control();
    let Some((scheme, rest)) = url.split_once("://") else { return url.chars().filter(plain).collect() };
    let (host, path) = rest.split_once('/').map_or((rest, None), |(host, path)| (host, Some(path)));
    let host = host.rsplit('@').next().unwrap_or_default();
    let path = path.map_or(String::new(), |path| format!("/{path}"));
    format!("{scheme}://{host}{path}").chars().filter(plain).collect()
}

impl Config {
    /// Returns whether offloading is enabled.
    #[must_use]
    pub fn enabled(&self) -> bool {
        !self.url.is_empty()
    }

    /// Describes the store for messages: the URL and any custom endpoint, without secrets.
    #[must_use]
    pub fn location(&self) -> String {
        let url = redact_url(&self.url);
        let endpoint = redact_url(&self.endpoint);
        if endpoint.is_empty() { url } else { format!("{url} at {endpoint}") }
    }

    /// Validates all settings.
    ///
    /// # Errors
    /// The first setting that is out of range or conflicts with another.
    pub fn validate(&self) -> Result<(), Invalid> {
        self.validate_store()?;
        self.validate_named_stores()?;
        let year = 365 * 24 * 3600;
        let rows = [
            ("block_size", self.block_size.0, 4 << 10, 16 << 20, "4KiB to 16MiB"),
            ("part_size", self.part_size.0, 5 << 20, 512 << 20, "5MiB to 512MiB"),
            ("cache", self.cache.0, 16 << 20, u64::MAX, "16MiB and above"),
            ("disk_cache_size", self.disk_cache_size.0, self.disk_cache_min(), 1 << 50, "512MiB to 1PiB"),
            ("disk_cache_free_percent", self.disk_cache_free_percent, 1, 99, "1 to 99"),
            ("read_in_flight_max", self.read_in_flight_max.0, 16 << 20, 1 << 40, "16MiB to 1TiB"),
            ("threads", self.threads as u64, 0, 64, "0 to 64"),
            ("compound_below", self.compound_below.0, 0, 64 << 20, "0B to 64MiB"),
            ("compound_size", self.compound_size.0, 1 << 20, 1 << 30, "1MiB to 1GiB"),
            ("compound_age_s", self.compound_age_s, 0, year, "0 to 31536000"),
            ("uploads_max", self.uploads_max as u64, 1, 64, "1 to 64"),
            ("deletion_lag_s", self.deletion_lag_s, 0, year, "0 to 31536000"),
            ("attempt_timeout_s", self.attempt_timeout_s, 10, 86_400, "10 to 86400"),
            ("settle_s", self.settle_s, 1, 86_400, "1 to 86400"),
            ("removal_grace_s", self.removal_grace_s, 0, year, "0 to 31536000"),
            ("sweep_interval_s", self.sweep_interval_s, 1, 86_400, "1 to 86400"),
        ];
        match rows.into_iter().find(|(_, value, low, high, _)| !(low..=high).contains(&value)) {
            Some((key, value, _, _, range)) => {
                let is_size = range.contains("iB");
                let value = if is_size { ByteSize(value).to_string() } else { value.to_string() };
                Err(Invalid::OutOfRange { key, value, range })
            }
            None => Ok(()),
        }
    }

    /// Returns the Pulsar offload driver name for this kind of store.
    #[must_use]
    pub fn driver(&self) -> &'static str {
        match self.url.split(':').next() {
            Some("file") => "filesystem",
            Some("gs") => "google-cloud-storage",
            Some("az") => "azureblob",
            _ => "aws-s3",
        }
    }

    /// Returns the bucket or container, and the configured endpoint. The bucket is empty for a `file://`
    /// store.
    #[must_use]
    pub fn bucket(&self) -> (&str, &str) {
        let place = self.url.split_once("://").filter(|(scheme, _)| *scheme != "file");
        let bucket = place.and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default();
        (bucket, self.endpoint.trim_end_matches('/'))
    }

    /// The settings of each store, starting with the default one. They must have been validated.
    #[must_use]
    pub fn each_store(&self) -> Vec<(StoreName, Self)> {
        let default = Self { stores: Vec::new(), ..self.clone() };
        let named = self.stores.iter().map(|store| {
            let NamedStore { url, endpoint, region, env_prefix, encryption_key, .. } = store.clone();
            let path_style = store.path_style.unwrap_or(true);
            (
                store.name(),
                Self { url, endpoint, region, path_style, env_prefix, encryption_key, ..default.clone() },
            )
        });
        [(StoreName::DEFAULT, default.clone())].into_iter().chain(named).collect()
    }

    /// Each tenant or prefix of tenants that has a named store.
    pub(crate) fn assignments(&self) -> impl Iterator<Item = (&str, StoreName)> {
        self.stores.iter().flat_map(|store| store.tenants.iter().map(|tenant| (&tenant[..], store.name())))
    }

    /// The time allowed for uploading an object, and again for reading it back.
    pub(crate) fn upload_timeout(&self, bytes: u64) -> Duration {
        let seconds = self.attempt_timeout_s.saturating_mul(bytes.max(1 << 30)) >> 30;
        Duration::from_secs(seconds.min(UPLOAD_TIMEOUT_MAX_S))
    }

    fn validate_store(&self) -> Result<(), Invalid> {
        if !self.encryption_key.is_empty() && !self.url.starts_with("s3://") {
            let advice = "remove it, and set a default key on the bucket or container";
            return Err(Invalid::MissingSetting("encryption_key", "url = s3://…", advice));
        }
        if !self.env_prefix.is_empty() && self.bucket().0.is_empty() {
            return Err(Invalid::MissingSetting("env_prefix", "url of a bucket", "remove it"));
        }
        self.validate_disk_cache()
    }

    fn validate_named_stores(&self) -> Result<(), Invalid> {
        if !self.enabled() && !self.stores.is_empty() {
            return Err(Invalid::MissingSetting("stores", "url", "set the store of the other tenants"));
        }
        let mut names = BTreeSet::from([StoreName::DEFAULT]);
        let mut tenants = BTreeSet::new();
        let mut places = BTreeSet::from([self.location()]);
        for (store, (name, config)) in self.stores.iter().zip(self.each_store().into_iter().skip(1)) {
            let invalid = |why: &str| Invalid::Store(store.name.clone(), why.to_owned());
            if !names.insert(name) {
                return Err(invalid(
                    "give it a unique name of 1 to 24 lower-case letters, digits and hyphens",
                ));
            }
            if !config.enabled() || !places.insert(config.location()) {
                return Err(invalid("give it a url that no other store has"));
            }
            config.validate_store().map_err(|error| invalid(&error.to_string()))?;
            for tenant in &store.tenants {
                let example = tenant.strip_suffix('*').map_or(tenant.clone(), |prefix| format!("{prefix}a"));
                TenantName::parse(&example)
                    .map_err(|_| invalid(&format!("'{tenant}' is not a tenant's name")))?;
                if !tenants.insert(tenant) {
                    return Err(invalid(&format!("the tenant '{tenant}' is assigned twice")));
                }
            }
        }
        Ok(())
    }

    fn disk_cache_min(&self) -> u64 {
        if self.disk_cache_dir.is_empty() { 0 } else { 512 << 20 }
    }

    /// Checks that the disk cache settings are complete and that its directory does not overlap the store.
    fn validate_disk_cache(&self) -> Result<(), Invalid> {
        let dir = &self.disk_cache_dir;
        let size = self.disk_cache_size.0;
        match (dir.is_empty(), size) {
            (true, 0) => return Ok(()),
            (true, _) => {
                return Err(Invalid::MissingSetting(
                    "disk_cache_size",
                    "disk_cache_dir",
                    "set a directory or remove the size",
                ));
            }
            (false, 0) => {
                return Err(Invalid::MissingSetting(
                    "disk_cache_dir",
                    "disk_cache_size",
                    "set the maximum size of the cache",
                ));
            }
            (false, _) if !self.enabled() => {
                return Err(Invalid::MissingSetting(
                    "disk_cache_dir",
                    "url",
                    "set a store or remove the cache",
                ));
            }
            (false, _) => {}
        }
        let cache = Path::new(dir);
        let store = self.url.strip_prefix("file://").map(Path::new);
        match store.filter(|store| store.starts_with(cache) || cache.starts_with(store)) {
            Some(_) => Err(Invalid::Overlap(dir.clone())),
            None => Ok(()),
        }
    }

    /// Returns the disk cache settings, or `None` if it is disabled.
    #[must_use]
    pub fn disk_cache(&self) -> Option<Settings> {
        let dir = &self.disk_cache_dir;
        let bytes = self.disk_cache_size.0;
        let settings = || Settings {
            dir: dir.into(),
            bytes,
            free_percent: self.disk_cache_free_percent,
            read_timeout: DISK_READ_TIMEOUT,
        };
        (!dir.is_empty()).then(settings)
    }

    /// Returns the rules for combining several small ledgers into one object.
    #[must_use]
    pub fn compound_policy(&self) -> CompoundPolicy {
        let below = self.compound_below.0;
        let size = self.compound_size.0;
        CompoundPolicy { below, size, age_ms: self.compound_age_s * 1000 }
    }

    /// Returns the size of the low-priority thread pool.
    #[must_use]
    pub fn threads(&self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        if self.threads == 0 { cores().div_ceil(4) } else { self.threads }
    }

    /// The time allowed for an object that is uploaded in one request.
    #[must_use]
    pub fn small_timeout(&self) -> Duration {
        Duration::from_secs(self.attempt_timeout_s.min(120))
    }

    /// Returns how long an object is kept after its ledger leaves the topic, in ms. At least `settle_s`, so
    /// that a delayed retry of an upload request cannot recreate the object.
    #[must_use]
    pub fn removal_grace_ms(&self) -> u64 {
        self.removal_grace_s.max(self.settle_s) * 1000
    }

    /// Returns the interval between sweeps, which delete unreferenced objects.
    #[must_use]
    pub fn sweep_interval(&self) -> Duration {
        Duration::from_secs(self.sweep_interval_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_errors_name_the_key_value_and_range() {
        let refused = |config: Config| config.validate().unwrap_err().to_string();
        let size = Config { part_size: "1 TiB".parse().unwrap(), ..Config::default() };
        assert_eq!(refused(size), "offload.part_size is 1TiB; the allowed range is 5MiB to 512MiB");
        let lag = Config { deletion_lag_s: u64::MAX, ..Config::default() };
        assert_eq!(
            refused(lag),
            "offload.deletion_lag_s is 18446744073709551615; the allowed range is 0 to 31536000"
        );
        assert_eq!(Config::default().validate(), Ok(()));
    }

    #[test]
    fn disk_cache_settings_must_be_complete_and_not_overlap_the_store() {
        let check = |dir: &str, size: &str, url: &str| {
            let disk_cache_dir = dir.into();
            let disk_cache_size = size.parse().unwrap();
            let url = url.into();
            let config = Config { disk_cache_dir, disk_cache_size, url, ..Config::default() };
            config.validate().map(|()| config.disk_cache().is_some()).map_err(|error| error.to_string())
        };
        let alone = |what, lacks, why| Err(format!("offload.{what} is set without offload.{lacks}; {why}"));
        assert_eq!(check("", "0", ""), Ok(false));
        assert_eq!(check("", "0", "s3://b/p"), Ok(false));
        assert_eq!(check("/c", "1 GiB", "s3://b/p"), Ok(true));
        assert_eq!(check("/c", "1 GiB", "file:///cc"), Ok(true));
        assert_eq!(
            check("", "1 GiB", "s3://b/p"),
            alone("disk_cache_size", "disk_cache_dir", "set a directory or remove the size")
        );
        assert_eq!(
            check("/c", "0", "s3://b/p"),
            alone("disk_cache_dir", "disk_cache_size", "set the maximum size of the cache")
        );
        assert_eq!(
            check("/c", "1 GiB", ""),
            alone("disk_cache_dir", "url", "set a store or remove the cache")
        );
        let small = "offload.disk_cache_size is 100MiB; the allowed range is 512MiB to 1PiB";
        assert_eq!(check("/c", "100 MiB", "s3://b/p"), Err(small.to_owned()));
        for (dir, url) in [("/c", "file:///c"), ("/c/d", "file:///c/"), ("/c", "file:///c/d")] {
            assert!(check(dir, "1 GiB", url).unwrap_err().contains("overlaps"), "{dir} {url}");
        }
        let share = Config { disk_cache_free_percent: 0, ..Config::default() };
        assert_eq!(
            share.validate().unwrap_err().to_string(),
            "offload.disk_cache_free_percent is 0; the allowed range is 1 to 99"
        );
    }

    #[test]
    fn the_timeout_of_an_upload_follows_its_size() {
        let hours = [0, 1 << 30, 50 << 30, u64::MAX]
            .map(|bytes| Config::default().upload_timeout(bytes).as_secs() / 3600);
        assert_eq!(hours, [1, 1, 50, 144]);
    }

    #[test]
    fn conflicting_stores_are_refused() {
        let store = |name: &str, url: &str, tenant: &str| NamedStore {
            name: name.into(),
            url: url.into(),
            tenants: vec![tenant.into()],
            ..NamedStore::default()
        };
        let with = |second| {
            let stores = vec![store("a", "s3://a", "acme"), second];
            Config { url: "s3://all".into(), stores, ..Config::default() }.validate()
        };
        assert_eq!(with(store("b", "s3://b", "acme*")), Ok(()));
        for (second, why) in [
            (store("a", "s3://b", "t"), "unique name"),
            (store("", "s3://b", "t"), "unique name"),
            (store("b/c", "s3://b", "t"), "unique name"),
            (store(&"b".repeat(25), "s3://b", "t"), "unique name"),
            (store("b", "", "t"), "url"),
            (store("b", "s3://all/", "t"), "url"),
            (store("b", "s3://b", "acme"), "twice"),
            (store("b", "s3://b", "acme/main"), "not a tenant"),
            (NamedStore { encryption_key: "k".into(), ..store("b", "gs://b", "t") }, "default key"),
        ] {
            assert!(with(second).unwrap_err().to_string().contains(why), "{why}");
        }
    }

    #[test]
    fn a_store_is_named_without_secrets() {
        let place = |url: &str, endpoint: &str| {
            Config { url: url.into(), endpoint: endpoint.into(), ..Config::default() }.location()
        };
        assert_eq!(place("s3://bucket/a/b/", ""), "s3://bucket/a/b");
        assert_eq!(
            place("s3://id:secret@bucket/a?token=t", "http://u:p@h:1/"),
            "s3://bucket/a at http://h:1"
        );
        assert_eq!(place("file:///var/x", ""), "file:///var/x");
        assert_eq!(place("nonsense", ""), "nonsense");
    }
}
