//! Limits the bytes of a tenant's metadata: its records in the metadata store, and its AMQP declarations.
//!
//! No counter is stored. A broker measures a tenant by listing its records, and adds what it has admitted since. It measures
//! again before it refuses a write, and after it has admitted a small share of the quota. So a tenant far below its quota is
//! rarely measured, and brokers that write at the same time exceed the quota by little.

use super::Namespaces;
use crate::error::NamespaceError;
use crate::tenant_limit::TenantLimit;
use geminga_common::metadata::MetaError;
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A broker may admit this part of a quota without measuring.
const UNMEASURED_PART: u64 = 1024;
/// After a recent measurement, it may admit this part of the room that was left.
const RECENT_PART: u64 = 8;
const RECENT: Duration = Duration::from_secs(10);
/// A measurement is not repeated for 100 ms per MiB that it has read, which limits the load on the store.
const PAUSE_PER_MIB: Duration = Duration::from_millis(100);
/// The bytes above the quota that are left for taking rights away.
const RESTRICTION_RESERVE: u64 = 4 << 20;
/// The records that are read at once. Each can have a megabyte.
const PAGE: usize = 48;

type Declarations = Box<dyn Fn(&TenantName) -> u64 + Send + Sync>;

/// This broker's knowledge of the tenants that have written metadata through it.
#[derive(Default)]
pub(crate) struct MetadataUsage {
    tenants: Mutex<HashMap<TenantName, Arc<Account>>>,
    declarations: OnceLock<Declarations>,
}

#[derive(Default)]
struct Account {
    measured: tokio::sync::Mutex<Option<Measurement>>,
    /// The bytes of the writes in progress.
    writing: AtomicU64,
    /// The bytes of all writes that have ended, with or without success.
    written: AtomicU64,
}

#[derive(Clone, Copy)]
struct Measurement {
    bytes: u64,
    at: Instant,
    /// [`Account::written`] when it began.
    written: u64,
}

impl Measurement {
    fn may_repeat(self) -> bool {
        self.at.elapsed() >= PAUSE_PER_MIB * (self.bytes >> 20) as u32
    }
}

impl Account {
    /// The admitted bytes that a measurement may lack.
    fn added_since(&self, measured: Option<Measurement>) -> u64 {
        self.writing.load(SeqCst) + self.written.load(SeqCst) - measured.map_or(0, |it| it.written)
    }
}

/// Room for one write. Hold it until the write has ended.
#[must_use]
pub struct Admission(Option<(Arc<Account>, u64)>);

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some((account, bytes)) = &self.0 {
            account.written.fetch_add(*bytes, SeqCst);
            account.writing.fetch_sub(*bytes, SeqCst);
        }
    }
}

/// Admits writes of metadata within each tenant's quota.
#[derive(Clone, Copy)]
pub struct MetadataQuota<'a>(pub(crate) &'a Namespaces);

impl MetadataQuota<'_> {
    /// Sets the source of the bytes of a tenant's declarations, which are not in the metadata store.
    pub fn count_declarations(self, bytes_of: impl Fn(&TenantName) -> u64 + Send + Sync + 'static) {
        self.0.inner.metadata_usage.declarations.get_or_init(|| Box::new(bytes_of));
    }

    /// The bytes that a tenant uses.
    pub async fn used(self, tenant: &TenantName) -> Result<u64, MetaError> {
        let account = self.account(tenant);
        let mut measured = account.measured.lock().await;
        let measurement = self.measure(tenant, &account, &mut measured).await?;
        Ok(measurement.bytes + account.added_since(Some(measurement)))
    }

    /// Admits a write that adds `bytes`.
    pub async fn admit(self, tenant: &TenantName, bytes: usize) -> Result<Admission, NamespaceError> {
        self.admit_with(tenant, bytes, 0).await
    }

    /// Admits a write that may take rights away. It can exceed the quota a little.
    pub(crate) async fn admit_restriction(
        self,
        tenant: &TenantName,
        bytes: usize,
    ) -> Result<Admission, NamespaceError> {
        self.admit_with(tenant, bytes, RESTRICTION_RESERVE).await
    }

    async fn admit_with(
        self,
        tenant: &TenantName,
        bytes: usize,
        reserve: u64,
    ) -> Result<Admission, NamespaceError> {
        let bytes = bytes as u64;
        let Some(max) = self.0.quotas().metadata_limits(tenant).max_metadata_bytes.filter(|_| bytes > 0)
        else {
            return Ok(Admission(None));
        };
        let account = self.account(tenant);
        let mut measured = account.measured.lock().await;
        let room = |measured: Option<Measurement>| {
            max.saturating_add(reserve).saturating_sub(measured.map_or(0, |it| it.bytes))
        };
        let is_recent = measured.is_some_and(|it| it.at.elapsed() < RECENT);
        let share = if is_recent { room(*measured) / RECENT_PART } else { 0 };
        if account.added_since(*measured) + bytes > share.max(max / UNMEASURED_PART).min(room(*measured)) {
            Box::pin(self.measure(tenant, &account, &mut measured)).await?;
            if account.added_since(*measured) + bytes > room(*measured) {
                return Err(NamespaceError::TenantLimit(TenantLimit::Metadata(tenant.clone(), max)));
            }
        }
        account.writing.fetch_add(bytes, SeqCst);
        Ok(Admission(Some((account.clone(), bytes))))
    }

    /// Forgets a deleted tenant.
    pub(super) fn forget(self, tenant: &TenantName) {
        self.0.inner.metadata_usage.tenants.lock().remove(tenant);
    }

    fn account(self, tenant: &TenantName) -> Arc<Account> {
        self.0.inner.metadata_usage.tenants.lock().entry(tenant.clone()).or_default().clone()
    }

    /// Returns the last measurement if it is too early to repeat that.
    async fn measure(
        self,
        tenant: &TenantName,
        account: &Account,
        last: &mut Option<Measurement>,
    ) -> Result<Measurement, MetaError> {
        if let Some(last) = last.filter(|it| !it.may_repeat()) {
            return Ok(last);
        }
        let written = account.written.load(SeqCst);
        let mut bytes = self.0.inner.metadata_usage.declarations.get().map_or(0, |bytes_of| bytes_of(tenant));
        for prefix in self.0.keys().metadata_prefixes(tenant) {
            let mut after = None;
            loop {
                let mut page = self.0.store().list(&prefix, after.as_deref(), PAGE).await?;
                bytes +=
                    page.iter().map(|record| (record.key.len() + record.value.len()) as u64).sum::<u64>();
                if page.len() < PAGE {
                    break;
                }
                after = page.pop().map(|record| record.key);
            }
        }
        Ok(*last.insert(Measurement { bytes, at: Instant::now(), written }))
    }
}
