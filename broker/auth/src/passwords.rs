//! Basic authentication against an htpasswd file.

use crate::AuthError::{self, Refused};
use crate::check_role_name;
use crate::hashing::{self, Hashing, Verified};
use crate::secrecy::WRONG_PASSWORD;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tenant_pool::TenantPool;
use geminga_common::watched_files::{File, FileError, Watched};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

pub(crate) struct Passwords {
    users: Watched<Users>,
    hashing: Hashing,
}

type Users = BTreeMap<String, User>;

struct User {
    hash: Hash,
    verified: Verified,
}

#[derive(Clone)]
enum Hash {
    Bcrypt(String),
    ApacheMd5(String),
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("$apr1$") {
            Some(rest) => {
                let (salt, digest) = rest.split_once('$')?;
                (text.is_ascii() && salt.len() <= 8 && digest.len() == 22)
                    .then(|| Self::ApacheMd5(text.to_owned()))
            }
            None => text.parse::<bcrypt::HashParts>().ok().map(|_| Self::Bcrypt(text.to_owned())),
        }
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::ApacheMd5(hash) => crypt3_rs::crypt::apr1::verify(password, hash),
        }
    }
}

fn parse(file: &File) -> Result<Users, FileError> {
    let mut users = Users::new();
    for (number, line) in file.lines()? {
        let invalid = |reason| file.invalid(format!("line {number}: {reason}"));
        let (name, hash) = line.split_once(':').ok_or_else(|| invalid("expected user:hash"))?;
        check_role_name(name).map_err(invalid)?;
        let hash = Hash::parse(hash)
            .ok_or_else(|| invalid("expected a bcrypt or Apache MD5 hash; use `htpasswd -B`"))?;
        if users.insert(name.to_owned(), User { hash, verified: Verified::new() }).is_some() {
            return Err(invalid("the user is listed twice"));
        }
    }
    Ok(users)
}

impl Passwords {
    /// Loads the file, and reloads it when it changes.
    pub(crate) fn watch(path: &Path) -> Result<Self, FileError> {
        Ok(Self {
            users: Watched::load(vec![path.to_owned()], |files| parse(&files[0]))?,
            // The file has no tenants. The logins of tenants reach it in their turns, and so need no other turn here.
            hashing: Hashing::new(TenantPool::new(LowPriorityPool::inline())),
        })
    }

    pub(crate) fn version(&self) -> u64 {
        self.users.version()
    }

    /// Whether `user:password` has been verified before.
    pub(crate) fn has_verified(&self, credentials: &[u8]) -> bool {
        hashing::split(credentials).is_ok_and(|(name, password)| {
            self.hashing.is_verified(password, self.users.get().get(name).map(|user| &user.verified))
        })
    }

    /// Verifies `user:password` and returns the user's name.
    pub(crate) async fn verify(&self, credentials: &[u8]) -> Result<Arc<str>, AuthError> {
        let (name, password) = hashing::split(credentials)?;
        let users = self.users.get();
        let user = users.get(name);
        // For an unknown user, compute another user's hash, so that the refusal takes as long.
        let hash = user.or(users.values().next()).ok_or(Refused(WRONG_PASSWORD))?.hash.clone();
        let verified = user.map(|it| &it.verified);
        if !self.hashing.is_verified(password, verified) {
            let turn = self.hashing.turn(None).await?;
            self.hashing.verify(&turn, password, verified, move |password| hash.matches(password)).await?;
        }
        Ok(name.into())
    }
}
