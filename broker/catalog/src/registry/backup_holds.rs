//! The holds of running backups. In a held namespace no ledger is trimmed, and no compaction starts by itself.

use super::Namespaces;
use super::cas;
use crate::codec::encode;
use crate::error::NamespaceError;
use geminga_common::metadata::{MetaError, Op, Txn};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};

/// A hold ends when it has not been renewed for this long.
const LIFETIME_MS: u64 = 120_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct Hold {
    scope: String,
    /// The namespaces up to this one, in the order of their names, are no longer held.
    copied: String,
    until_ms: u64,
}

/// Whether a scope includes a namespace. A scope is a tenant, `tenant/namespace`, or empty for everything.
#[must_use]
pub fn is_in_scope(scope: &str, namespace: &NamespaceName) -> bool {
    ["", namespace.tenant().as_str(), namespace.as_str()].contains(&scope)
}

/// Reads and changes the holds.
#[derive(Clone, Copy)]
pub struct BackupHolds<'a>(pub &'a Namespaces);

impl BackupHolds<'_> {
    /// Whether any backup holds a namespace.
    #[must_use]
    pub fn cover(self, namespace: &NamespaceName, now_ms: u64) -> bool {
        let covers = |hold: &Hold| {
            now_ms < hold.until_ms
                && is_in_scope(&hold.scope, namespace)
                && *namespace.as_str() > *hold.copied
        };
        !self.0.caches().holds.collect_under("", |_, hold| covers(hold).then_some(())).is_empty()
    }

    /// Whether a backup's hold exists, as far as this broker knows.
    #[must_use]
    pub fn is_live(self, id: u64, now_ms: u64) -> bool {
        self.0.caches().holds.get(&self.0.keys().backup_hold(Some(id))).is_some_and(|it| now_ms < it.until_ms)
    }

    /// Like [`Self::is_live`], without waiting for the watch.
    pub async fn confirm(self, id: u64, now_ms: u64) -> Result<bool, MetaError> {
        self.0.caches().holds.refresh(self.0.store(), &self.0.keys().backup_hold(Some(id))).await?;
        Ok(self.is_live(id, now_ms))
    }

    /// Creates or renews a hold, and removes one that has expired.
    pub async fn put(
        self,
        id: u64,
        scope: String,
        copied: String,
        now_ms: u64,
    ) -> Result<(), NamespaceError> {
        let key = self.0.keys().backup_hold(Some(id));
        let holds = &self.0.caches().holds;
        let value = encode(&Hold { scope, copied, until_ms: now_ms + LIFETIME_MS });
        let is_expired = |other: &str, hold: &Hold| other != key && hold.until_ms + LIFETIME_MS < now_ms;
        let mut ops =
            holds.collect_under("", |other, hold| is_expired(other, hold).then(|| Op::delete(other)));
        ops.truncate(1);
        ops.push(Op::put(&key, value.clone()));
        let applied =
            cas::commit(self.0.store(), &key, Txn { compares: Vec::new(), ops }, Some(value)).await?;
        holds.apply(&key, applied.ok_or(NamespaceError::Conflict)?);
        Ok(())
    }

    /// Ends a hold.
    pub async fn release(self, id: u64) -> Result<(), MetaError> {
        let ops = vec![Op::delete(self.0.keys().backup_hold(Some(id)))];
        self.0.store().txn(Txn { compares: Vec::new(), ops }).await.map(drop)
    }
}
