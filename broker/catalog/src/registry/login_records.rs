//! The records of users and of revoked tokens, and the operations on them.
//!
//! Creating a user rewrites the tenant's record, and deleting a tenant compares the revision of that record. So no
//! user outlives its tenant. Deleting a user removes it from the tenant's administrators in the same transaction.

use super::Namespaces;
use super::cas::{self, ATTEMPTS, Step};
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::policies::Tenant;
use crate::record_cache::WriteResult;
use crate::secrets::Secret;
use crate::user_roles::user_role;
use bytes::Bytes;
use geminga_api::users::{RevokedToken, ScramMechanism};
use geminga_common::metadata::{Compare, Op, TXN_OPS_MAX, Txn, TxnOutcome};
use geminga_common::names::{TenantName, percent_decode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// The most users of a tenant. Every broker keeps all users in memory.
const USERS_MAX: usize = 10_000;
const REVOKED_TOKENS_MAX: usize = 100_000;

/// A hashed password, as RFC 5802 defines it. The texts are base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    /// The rounds of PBKDF2.
    pub iterations: u32,
    /// Its salt.
    pub salt: String,
    /// Verifies the client's proof.
    pub stored_key: String,
    /// Signs the server's answer.
    pub server_key: String,
    /// Set if the hashed secret is not the password, but RabbitMQ's hash of it. SCRAM cannot use such a credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported_salt: Option<[u8; 4]>,
    /// The same for Mosquitto's hash. From cluster level 8 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mosquitto_salt: Option<MosquittoSalt>,
}

/// How Mosquitto has hashed a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MosquittoSalt {
    /// The rounds of PBKDF2 with SHA-512. `None` for one SHA-512 of the password and the salt.
    pub iterations: Option<u32>,
    /// The salt, in base64.
    pub salt: String,
}

impl ScramCredential {
    /// Whether a password matches it. A user without a password has one credential that none matches.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        !self.stored_key.is_empty()
    }
}

/// A user of a tenant. It exists while it has a credential.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct User {
    /// Its hashed passwords.
    pub credentials: BTreeMap<ScramMechanism, ScramCredential>,
    /// The tags that RabbitMQ's management API has given it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// The secrets of its access keys, by id. They cannot be hashed, because clients send only signatures.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub access_keys: BTreeMap<String, Secret<String>>,
    /// A keyed digest of a password that has been verified against this version of the record.
    #[serde(skip)]
    pub verified: OnceLock<[u8; 32]>,
}

impl User {
    /// The credentials with which it can log in.
    pub fn passwords(&self) -> impl Iterator<Item = (ScramMechanism, &ScramCredential)> {
        self.credentials.iter().filter(|(_, it)| it.is_usable()).map(|(mechanism, it)| (*mechanism, it))
    }

    /// The number of its access keys and tags.
    fn parts(&self) -> usize {
        self.access_keys.len() + self.tags.len()
    }

    /// `None` if it does not exist.
    fn into_stored(mut self) -> Option<Bytes> {
        if self.passwords().next().is_some() {
            self.credentials.retain(|_, credential| credential.is_usable());
        }
        (!self.credentials.is_empty()).then(|| encode(&self))
    }
}

/// A user with its place among the tenant's administrators.
pub struct Account {
    /// Its record. A missing user has no credentials, and one that is left without any is deleted.
    pub user: User,
    /// Whether the tenant's administrators include its role or its name.
    pub is_admin: bool,
}

impl Tenant {
    /// Whether a user of this tenant administers it.
    #[must_use]
    pub fn is_administered_by(&self, tenant: &TenantName, user: &str) -> bool {
        self.admin_roles.contains(user) || self.admin_roles.contains(&user_role(tenant, user))
    }

    fn set_administrator(&mut self, tenant: &TenantName, user: &str, is_admin: bool) {
        let role = user_role(tenant, user);
        if is_admin {
            self.admin_roles.insert(role);
        } else {
            self.admin_roles.retain(|it| *it != role && it != user);
        }
    }
}

/// Access to the users and revoked tokens of a [`Namespaces`]. Reads are served from memory.
#[derive(Clone, Copy)]
pub struct LoginRecords<'a>(pub(crate) &'a Namespaces);

impl LoginRecords<'_> {
    /// A number that rises when credentials that were valid may no longer be.
    #[must_use]
    pub fn version(self) -> u64 {
        self.0.caches().logins_version.load(Ordering::Acquire)
    }

    /// Whether any tenant has a user.
    #[must_use]
    pub fn has_users(self) -> bool {
        !self.0.caches().users.is_empty()
    }

    /// Whether a tenant exists.
    #[must_use]
    pub fn has_tenant(self, tenant: &TenantName) -> bool {
        self.0.tenant(tenant).is_some()
    }

    /// The secret of an access key. `None` if this broker cannot decrypt it.
    #[must_use]
    pub fn open_secret(self, secret: &Secret<String>) -> Option<String> {
        self.0.secrets().open(secret).ok()
    }

    /// A user's record.
    #[must_use]
    pub fn user(self, tenant: &TenantName, name: &str) -> Option<Arc<User>> {
        self.0.caches().users.get(&self.0.keys().user(tenant, name))
    }

    /// The name and the record of the user who has an access key.
    #[must_use]
    pub fn key_holder(self, tenant: &TenantName, key: &str) -> Option<(String, Arc<User>)> {
        let prefix = self.0.keys().user(tenant, "");
        let holder = |stored: &str, user: &Arc<User>| {
            user.access_keys.get(key)?;
            Some((percent_decode(&stored[prefix.len()..])?, user.clone()))
        };
        self.0.caches().users.collect_under(&prefix, holder).pop()
    }

    /// The users of a tenant, including those that another broker has just changed.
    pub async fn users(self, tenant: &TenantName) -> Result<BTreeMap<String, Arc<User>>, NamespaceError> {
        let cache = &self.0.caches().users;
        let prefix = self.0.keys().user(tenant, "");
        cache.reload(self.0.store(), &prefix).await?;
        let named = |key: &str, user: &Arc<User>| Some((percent_decode(&key[prefix.len()..])?, user.clone()));
        Ok(cache.collect_under(&prefix, named).into_iter().collect())
    }

    /// Changes a user by compare-and-set; `change` may run several times.
    ///
    /// # Errors
    /// The tenant does not exist or has too many users, or a metadata error.
    pub async fn update_user(
        self,
        tenant: &TenantName,
        name: &str,
        change: &mut (dyn FnMut(&mut Account) + Send),
    ) -> Result<(), NamespaceError> {
        let store = self.0.store();
        let caches = self.0.caches();
        let key = self.0.keys().user(tenant, name);
        let tenant_key = self.0.keys().tenant(tenant);
        let _only_change = self.0.inner.record_locks.lock(&tenant_key).await;
        for _ in 0..ATTEMPTS {
            let owner = store.get(&tenant_key).await?;
            let owner = owner.ok_or_else(|| NamespaceError::TenantNotFound(tenant.clone()))?;
            let mut record: Tenant = decode(&owner.value)?;
            let was_admin = record.is_administered_by(tenant, name);
            let found = store.get(&key).await?;
            let user = found.as_ref().map(|it| decode(&it.value)).transpose()?.unwrap_or_default();
            let mut account = Account { user, is_admin: was_admin };
            let parts_before = account.user.parts();
            change(&mut account);
            // A new password or secret ends the old one, so a quota must not refuse it.
            let has_grown = found.is_none() || account.user.parts() > parts_before;
            let value = account.user.into_stored();
            let is_admin = account.is_admin && value.is_some();
            let is_same_user = value.as_ref() == found.as_ref().map(|it| &it.value);
            if is_same_user && (is_admin == was_admin || found.is_none()) {
                return Ok(());
            }
            if found.is_none()
                && caches.users.collect_under(&self.0.keys().user(tenant, ""), |_, _| Some(())).len()
                    >= USERS_MAX
            {
                return Err(NamespaceError::Refused("a tenant has at most 10000 users"));
            }
            let new_size = value.as_ref().map(Bytes::len).filter(|_| has_grown);
            let _admitted =
                self.0.charge(tenant).admit(&key, found.as_ref().map(|it| it.value.len()), new_size).await?;
            let mut txn = Txn {
                compares: vec![
                    Compare::ModRevision(tenant_key.clone(), owner.mod_revision),
                    found.as_ref().map_or_else(
                        || Compare::Absent(key.clone()),
                        |found| Compare::ModRevision(key.clone(), found.mod_revision),
                    ),
                ],
                ops: Vec::new(),
            };
            if is_admin != was_admin {
                record.set_administrator(tenant, name, is_admin);
            }
            let tenant_value = if is_admin == was_admin { owner.value } else { encode(&record) };
            if is_admin != was_admin || found.is_none() {
                txn.ops.push(Op::put(&tenant_key, tenant_value.clone()));
            }
            let applied = if is_same_user {
                cas::commit(store, &tenant_key, txn, Some(tenant_value))
                    .await?
                    .map(|_| WriteResult::Unchanged)
            } else {
                txn.ops.push(value.clone().map_or_else(|| Op::delete(&key), |value| Op::put(&key, value)));
                cas::commit(store, &key, txn, value).await?
            };
            if let Some(applied) = applied {
                caches.users.apply(&key, applied);
                if is_admin != was_admin {
                    let _the_watch_follows = caches.tenants.refresh(store, &tenant_key).await;
                }
                caches.notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// Deletes the users of a tenant while `guard` holds. Returns whether none is left.
    pub(super) async fn delete_users(
        self,
        tenant: &TenantName,
        guard: &[Compare],
    ) -> Result<bool, NamespaceError> {
        let store = self.0.store();
        let prefix = self.0.keys().user(tenant, "");
        loop {
            let users = store.list_keys(&prefix, None, TXN_OPS_MAX).await?;
            if users.is_empty() {
                return Ok(true);
            }
            let ops = users.iter().map(|it| Op::delete(&it.key)).collect();
            let TxnOutcome::Committed(revision) = store.txn(Txn { compares: guard.to_vec(), ops }).await?
            else {
                return Ok(false);
            };
            for user in users {
                self.0.caches().users.apply(&user.key, WriteResult::Written(revision, None));
            }
        }
    }

    /// Whether the token whose id `id` returns is revoked.
    pub fn is_revoked(self, id: impl FnOnce() -> String) -> bool {
        let cache = &self.0.caches().revoked_tokens;
        !cache.is_empty() && cache.get(&self.0.keys().revoked_token(&id())).is_some()
    }

    /// The revoked tokens, by id.
    #[must_use]
    pub fn revoked_tokens(self) -> BTreeMap<String, RevokedToken> {
        let prefix = self.0.keys().revoked_token("");
        let named =
            |key: &str, it: &Arc<RevokedToken>| Some((key[prefix.len()..].to_owned(), (**it).clone()));
        self.0.caches().revoked_tokens.collect_under(&prefix, named).into_iter().collect()
    }

    /// Revokes a token, and drops the records of some that expired before `expired_ms`.
    ///
    /// # Errors
    /// Too many tokens are revoked, or a metadata error.
    pub async fn revoke(self, id: &str, token: &RevokedToken, expired_ms: u64) -> Result<(), NamespaceError> {
        const DROPPED_MAX: usize = 8;
        let mut all = self.revoked_tokens();
        let is_expired = |_: &String, it: &mut RevokedToken| it.expires_ms.is_some_and(|at| at < expired_ms);
        for (expired, _) in Vec::from_iter(all.extract_if(.., is_expired).take(DROPPED_MAX)) {
            self.write_token(&expired, None).await?;
        }
        if all.len() >= REVOKED_TOKENS_MAX {
            return Err(NamespaceError::Refused(
                "at most 100000 tokens can be revoked. Replace the key instead",
            ));
        }
        self.write_token(id, Some(token)).await
    }

    /// Makes a revoked token valid again.
    pub async fn restore(self, id: &str) -> Result<(), NamespaceError> {
        self.write_token(id, None).await
    }

    async fn write_token(self, id: &str, token: Option<&RevokedToken>) -> Result<(), NamespaceError> {
        let key = self.0.keys().revoked_token(id);
        let value = token.map(encode);
        let applied = cas::update(self.0.store(), &key, &mut |_| {
            let write = value.clone().map_or_else(|| Op::delete(&key), |value| Op::put(&key, value));
            Ok(Step::Write(Txn { compares: Vec::new(), ops: vec![write] }, value.clone()))
        })
        .await?;
        self.0.caches().revoked_tokens.apply(&key, applied);
        self.0.caches().notify();
        Ok(())
    }
}
