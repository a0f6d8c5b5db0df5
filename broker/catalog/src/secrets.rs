//! Encrypts the secrets that the broker must be able to read again: those of access keys, and the logins of mirrors.
//!
//! | Field of an encrypted secret | Contents |
//! |---|---|
//! | `key` | the first 4 bytes of the key's SHA-256, in hexadecimal digits |
//! | `encrypted` | base64 of a random nonce (12 bytes), the secret's JSON under AES-256-GCM, and the tag (16 bytes) |

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use geminga_common::text;
use geminga_common::watched_files::{File, FileError, Watched};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A stored secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Secret<T> {
    /// From cluster level 8 on, if the broker has a key.
    Encrypted(Encrypted),
    /// As it was given.
    Plain(T),
}

/// An encrypted secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Encrypted {
    pub(crate) key: String,
    encrypted: String,
}

/// This broker lacks the key of a secret.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot decrypt a secret with the key {0}. Add that key to secrets_key_file, or set the secret again"
)]
pub struct MissingKey(String);

struct Key {
    id: String,
    cipher: LessSafeKey,
}

/// The operator's keys. The first encrypts, and all decrypt.
#[derive(Default)]
pub struct SecretKeys(Vec<Key>);

impl SecretKeys {
    /// Loads a key file, and reloads it when it changes.
    pub fn watch(path: &Path) -> Result<Watched<Self>, FileError> {
        Watched::load(vec![path.to_owned()], |files: &[File]| {
            Self::parse(&files[0].bytes).map_err(|it| files[0].invalid(it))
        })
    }

    fn parse(file: &[u8]) -> Result<Self, String> {
        const ADVICE: &str =
            "each line must be a key of 32 bytes in base64, as `openssl rand -base64 32` prints it";
        let key = |line: &str| {
            let bytes = BASE64_STANDARD.decode(line).ok()?;
            let id = digest(&SHA256, &bytes).as_ref()[..4].iter().map(|byte| format!("{byte:02x}")).collect();
            Some(Key { id, cipher: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).ok()?) })
        };
        let mut keys = Vec::new();
        for (number, line) in text::lines(file).map_err(|error| error.to_string())? {
            keys.push(key(&line).ok_or_else(|| format!("line {number}: {ADVICE}"))?);
        }
        if keys.is_empty() { Err(ADVICE.to_owned()) } else { Ok(Self(keys)) }
    }

    /// The ids of the keys, in the order of the file.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        self.0.iter().map(|key| key.id.clone()).collect()
    }

    /// Without a key, the secret stays as it is.
    pub(crate) fn encrypt<T: Serialize>(&self, secret: T) -> Secret<T> {
        let Some(key) = self.0.first() else { return Secret::Plain(secret) };
        let mut nonce = [0; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).expect("the system has random numbers");
        let mut bytes = serde_json::to_vec(&secret).expect("a secret is serializable");
        let sealed = key.cipher.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut bytes,
        );
        sealed.expect("a secret is small");
        Secret::Encrypted(Encrypted {
            key: key.id.clone(),
            encrypted: BASE64_STANDARD.encode([&nonce[..], &bytes].concat()),
        })
    }

    pub(crate) fn decrypt<T: DeserializeOwned>(&self, secret: &Encrypted) -> Result<T, MissingKey> {
        let open = |key: &Key| {
            let mut bytes = BASE64_STANDARD.decode(&secret.encrypted).ok()?;
            let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
            let text =
                key.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), rest).ok()?;
            serde_json::from_slice(text).ok()
        };
        self.0
            .iter()
            .filter(|key| key.id == secret.key)
            .find_map(open)
            .ok_or_else(|| MissingKey(secret.key.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(bytes: &[u8]) -> SecretKeys {
        let lines: Vec<_> = bytes.iter().map(|byte| BASE64_STANDARD.encode([*byte; 32])).collect();
        SecretKeys::parse(format!("# a comment\n\n{}\r\n", lines.join("\n")).as_bytes()).unwrap()
    }

    #[test]
    fn any_listed_key_decrypts_and_a_changed_secret_is_refused() {
        let Secret::Encrypted(secret) = keys(&[1, 2]).encrypt("text") else { panic!("not encrypted") };
        assert_eq!(keys(&[2, 1]).decrypt::<String>(&secret).unwrap(), "text");
        assert!(keys(&[2]).decrypt::<String>(&secret).is_err());
        for length in 0..secret.encrypted.len() {
            let cut = Encrypted { encrypted: secret.encrypted[..length].to_owned(), ..secret.clone() };
            assert!(keys(&[1]).decrypt::<String>(&cut).is_err());
        }
    }

    #[test]
    fn the_stored_forms_do_not_change() {
        let parse = |text| serde_json::from_str::<Secret<String>>(text).unwrap();
        assert!(parse(r#""text""#) == Secret::Plain("text".to_owned()));
        let Secret::Encrypted(secret) =
            parse(r#"{"key":"72cd6e84","encrypted":"AAECAwQFBgcICQoLmdLwXlTcgEDDg3HZ1QQ02VmLzQathw=="}"#)
        else {
            panic!("not encrypted")
        };
        assert_eq!(keys(&[1]).decrypt::<String>(&secret).unwrap(), "text");
    }

    #[test]
    fn a_file_without_a_key_or_with_a_short_one_is_refused() {
        for file in ["", "# none", "c2hvcnQ=", "not base64"] {
            assert!(SecretKeys::parse(file.as_bytes()).is_err(), "{file}");
        }
    }
}
