//! Finds the secrets in the records of users and mirrors, and moves them to the current key.

use super::Namespaces;
use super::cas::{self, Step};
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::secrets::{MissingKey, Secret, SecretKeys};
use bytes::Bytes;
use geminga_api::users::SecretsStatus;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::{Compare, MetaError, Op, Record, Txn, list_all};
use geminga_common::names::percent_decode;
use geminga_common::watched_files::Watched;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

fn count<T>(status: &mut SecretsStatus, secret: &Secret<T>, name: impl FnOnce() -> String) {
    let Secret::Encrypted(secret) = secret else { return status.unencrypted += 1 };
    match status.keys.iter().position(|id| *id == secret.key) {
        Some(0) => status.under_current_key += 1,
        Some(_) => status.under_older_keys += 1,
        None => status.unreadable.push(format!("{} (key {})", name(), secret.key)),
    }
}

/// The part of a mirror's record that is secret.
#[derive(Deserialize)]
struct MirrorRecord {
    settings: Secret<Value>,
}

/// The secrets in the record of a user or a mirror.
fn secrets_in(record: &mut Value) -> impl Iterator<Item = &mut Value> {
    record.as_object_mut().into_iter().flatten().flat_map(|(field, value)| match (field.as_str(), value) {
        ("access_keys", Value::Object(keys)) => keys.values_mut().collect(),
        ("settings", settings) => vec![settings],
        _ => Vec::new(),
    })
}

/// The record with all its readable secrets under the first key. `None` if nothing changes.
fn under_current_key(keys: &SecretKeys, stored: &[u8]) -> Result<Option<Bytes>, NamespaceError> {
    let Some(current) = keys.ids().into_iter().next() else { return Ok(None) };
    let mut record: Value = decode(stored)?;
    let mut has_changed = false;
    for slot in secrets_in(&mut record) {
        let plain = match Secret::<Value>::deserialize(&*slot) {
            Ok(Secret::Plain(plain)) => Some(plain),
            Ok(Secret::Encrypted(secret)) if secret.key != current => keys.decrypt(&secret).ok(),
            _ => None,
        };
        if let Some(plain) = plain {
            *slot = serde_json::json!(keys.encrypt(plain));
            has_changed = true;
        }
    }
    Ok(has_changed.then(|| encode(&record)))
}

/// Encrypts and decrypts the secrets of a [`Namespaces`].
#[derive(Clone, Copy)]
pub struct SecretRecords<'a>(pub(crate) &'a Namespaces);

impl SecretRecords<'_> {
    /// Sets this broker's keys.
    pub fn use_keys(self, keys: Arc<Watched<SecretKeys>>) {
        self.0.inner.secret_keys.get_or_init(|| keys);
    }

    /// This broker's keys.
    #[must_use]
    pub fn keys(self) -> Arc<SecretKeys> {
        self.0.inner.secret_keys.get().map(|keys| keys.get()).unwrap_or_default()
    }

    /// The keys for new writes. There are none below cluster level 8.
    async fn writing_keys(self) -> Result<Arc<SecretKeys>, MetaError> {
        let encrypts =
            self.0.inner.secret_keys.get().is_some() && self.0.has_level(Level::TENANT_ISOLATION).await?;
        Ok(if encrypts { self.keys() } else { Arc::default() })
    }

    /// The form in which a new secret is stored.
    pub async fn protect<T: Serialize>(self, secret: T) -> Result<Secret<T>, MetaError> {
        Ok(self.writing_keys().await?.encrypt(secret))
    }

    /// The text of a stored secret.
    pub fn open<T: Clone + DeserializeOwned>(self, secret: &Secret<T>) -> Result<T, MissingKey> {
        match secret {
            Secret::Plain(plain) => Ok(plain.clone()),
            Secret::Encrypted(secret) => self.keys().decrypt(secret),
        }
    }

    /// The form in which a backup has a user's record.
    pub async fn protect_record(self, stored: Bytes) -> Result<Bytes, NamespaceError> {
        Ok(under_current_key(&*self.writing_keys().await?, &stored)?.unwrap_or(stored))
    }

    /// Reads the users that another broker may just have changed.
    pub async fn refresh(self) -> Result<(), MetaError> {
        self.0.caches().users.reload(self.0.store(), &self.0.keys().all_users_prefix()).await
    }

    /// Counts the secrets by their key.
    pub async fn status(self) -> Result<SecretsStatus, NamespaceError> {
        let mut status = SecretsStatus { keys: self.keys().ids(), ..SecretsStatus::default() };
        let prefix = self.0.keys().all_users_prefix();
        let holders = self.0.caches().users.collect_under(&prefix, |key, user| {
            (!user.access_keys.is_empty())
                .then(|| (percent_decode(&key[prefix.len()..]).unwrap_or_default(), user.clone()))
        });
        for (name, user) in holders {
            for (id, secret) in &user.access_keys {
                count(&mut status, secret, || format!("the access key {id} of the user {name}"));
            }
        }
        let prefix = self.0.keys().mirror(None);
        for stored in list_all(self.0.store(), &prefix).await? {
            let record: MirrorRecord = decode(&stored.value)?;
            count(&mut status, &record.settings, || format!("the mirror of {}", &stored.key[prefix.len()..]));
        }
        Ok(status)
    }

    /// Stores every readable secret under the current key.
    pub async fn encrypt_all(self) -> Result<(), NamespaceError> {
        let keys = self.writing_keys().await?;
        for prefix in [self.0.keys().all_users_prefix(), self.0.keys().mirror(None)] {
            for listed in list_all(self.0.store(), &prefix).await? {
                tokio::task::consume_budget().await;
                if under_current_key(&keys, &listed.value)?.is_none() {
                    continue;
                }
                let mut rewrite = |found: Option<Record>| {
                    let Some(found) = found else { return Ok(Step::Unchanged) };
                    let Some(value) = under_current_key(&keys, &found.value)? else {
                        return Ok(Step::Unchanged);
                    };
                    let compares = vec![Compare::ModRevision(found.key.clone(), found.mod_revision)];
                    Ok(Step::Write(
                        Txn { compares, ops: vec![Op::put(found.key, value.clone())] },
                        Some(value),
                    ))
                };
                cas::update(self.0.store(), &listed.key, &mut rewrite).await?;
            }
        }
        Ok(self.refresh().await?)
    }
}
