//! Basic authentication against an htpasswd file.
//!
//! Password hashes are slow by design, so they are computed off the broker's threads, one at a time. A keyed
//! digest of each user's last valid password is kept, so that HTTP clients do not pay for every request.

use crate::AuthError::{self, Refused, Unavailable};
use crate::check_role_name;
use aws_lc_rs::hmac;
use geminga_common::watched_files::{File, FileError, Watched};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The longest `user:password`, in bytes.
const CREDENTIALS_MAX: usize = 1024;
/// How long a client waits for its turn to have a hash computed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for an unknown user and a wrong password, so that user names cannot be guessed.
const WRONG: AuthError = Refused("wrong user name or password");

pub(crate) struct Passwords {
    users: Watched<Users>,
    /// The random key of the digests in [`User::verified`].
    digest_key: hmac::Key,
    hashing: Arc<Semaphore>,
}

type Users = BTreeMap<String, User>;

struct User {
    hash: Hash,
    verified: Mutex<Option<hmac::Tag>>,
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
    let text = str::from_utf8(&file.bytes).map_err(|_| file.invalid("it is not UTF-8 text"))?;
    let mut users = Users::new();
    for (line, number) in text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let invalid = |reason| file.invalid(format!("line {number}: {reason}"));
        let (name, hash) = line.split_once(':').ok_or_else(|| invalid("expected user:hash"))?;
        check_role_name(name).map_err(invalid)?;
        let hash = Hash::parse(hash)
            .ok_or_else(|| invalid("expected a bcrypt or Apache MD5 hash; use `htpasswd -B`"))?;
        if users.insert(name.to_owned(), User { hash, verified: Mutex::default() }).is_some() {
            return Err(invalid("the user is listed twice"));
        }
    }
    Ok(users)
}

impl Passwords {
    /// Loads the file, and reloads it when it changes.
    pub(crate) fn watch(path: &Path) -> Result<Self, FileError> {
        let random = aws_lc_rs::rand::SystemRandom::new();
        Ok(Self {
            users: Watched::load(vec![path.to_owned()], |files| parse(&files[0]))?,
            digest_key: hmac::Key::generate(hmac::HMAC_SHA256, &random)
                .expect("the system has a random source"),
            hashing: Arc::new(Semaphore::new(1)),
        })
    }

    pub(crate) fn version(&self) -> u64 {
        self.users.version()
    }

    /// Verifies `user:password` and returns the user's name.
    pub(crate) async fn verify(&self, credentials: &[u8]) -> Result<Arc<str>, AuthError> {
        let colon = credentials
            .iter()
            .position(|byte| *byte == b':')
            .filter(|_| credentials.len() <= CREDENTIALS_MAX);
        let colon = colon.ok_or(Refused("expected user:password, with at most 1024 bytes"))?;
        let name = str::from_utf8(&credentials[..colon]).map_err(|_| WRONG)?;
        let (password, users) = (credentials[colon + 1..].to_vec(), self.users.get());
        let user = users.get(name);
        let is_verified = || {
            let digest = user.and_then(|user| *user.verified.lock());
            digest.is_some_and(|digest| hmac::verify(&self.digest_key, credentials, digest.as_ref()).is_ok())
        };
        if is_verified() {
            return Ok(name.into());
        }
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, self.hashing.clone().acquire_owned()).await;
        let turn = turn.map_err(|_| Unavailable("too many passwords are being checked"))?;
        // Another connection of this user may have been verified during the wait.
        if is_verified() {
            return Ok(name.into());
        }
        // For an unknown user, compute another user's hash, so that the refusal takes as long.
        let hash = user.or(users.values().next()).ok_or(WRONG)?.hash.clone();
        #[allow(clippy::disallowed_methods)] // computation, not disk work
        let hashed = tokio::task::spawn_blocking(move || (hash.matches(&password), turn)).await;
        let (matches, _turn) = hashed.map_err(|_| Unavailable("the broker is stopping"))?;
        let user = user.filter(|_| matches).ok_or(WRONG)?;
        *user.verified.lock() = Some(hmac::sign(&self.digest_key, credentials));
        Ok(name.into())
    }
}
