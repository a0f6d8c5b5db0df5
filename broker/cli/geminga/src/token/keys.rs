//! Generates and parses the keys of tokens, and signs with them.
//!
//! Key sizes and formats are those of Pulsar's `tokens` tool. As there, a key's size selects its algorithm.

use super::unusable;
use anyhow::Result;
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    KeyPair as _, RsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use geminga_common::watched_files::{File, FileError};
use jsonwebtoken::{EncodingKey, Header};

/// A signature algorithm, by its name in RFC 7518.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Algorithm {
    HS256,
    HS384,
    HS512,
    RS256,
    RS384,
    RS512,
    ES256,
    ES384,
}

/// Each HMAC algorithm with the size of its key in bytes, ascending.
const SECRETS: [(Algorithm, usize); 3] =
    [(Algorithm::HS256, 32), (Algorithm::HS384, 48), (Algorithm::HS512, 64)];
/// Each RSA algorithm with the size of its key, ascending.
const RSA: [(Algorithm, KeySize); 3] = [
    (Algorithm::RS256, KeySize::Rsa2048),
    (Algorithm::RS384, KeySize::Rsa3072),
    (Algorithm::RS512, KeySize::Rsa4096),
];
static CURVES: [(Algorithm, &EcdsaSigningAlgorithm); 2] = [
    (Algorithm::ES256, &ECDSA_P256_SHA256_FIXED_SIGNING),
    (Algorithm::ES384, &ECDSA_P384_SHA384_FIXED_SIGNING),
];

fn row<T: Copy>(table: &[(Algorithm, T)], algorithm: Algorithm) -> Option<T> {
    table.iter().find(|(name, _)| *name == algorithm).map(|(_, value)| *value)
}

/// The algorithms in `table` that `fits` accepts.
fn matching<T: Copy>(table: &[(Algorithm, T)], fits: impl Fn(T) -> bool) -> Vec<Algorithm> {
    table.iter().filter(|(_, value)| fits(*value)).map(|(name, _)| *name).collect()
}

/// Generates a secret key.
pub(crate) fn generate_secret(algorithm: Algorithm) -> Result<Vec<u8>> {
    let size = row(&SECRETS, algorithm).ok_or_else(|| {
        unusable(format_args!(
            "{algorithm:?} needs a key pair. Pass --private-key-file and --public-key-file"
        ))
    })?;
    let mut secret = vec![0; size];
    aws_lc_rs::rand::fill(&mut secret)?;
    Ok(secret)
}

/// A private key as PKCS#8 DER, and its public key as X.509 SubjectPublicKeyInfo DER.
pub(super) struct EncodedPair {
    pub(super) private: Vec<u8>,
    pub(super) public: Vec<u8>,
}

pub(super) fn generate_pair(algorithm: Algorithm) -> Result<EncodedPair> {
    let (private, public) = if let Some(size) = row(&RSA, algorithm) {
        let pair = RsaKeyPair::generate(size)?;
        (pair.as_der()?.as_ref().to_vec(), pair.public_key().as_der()?)
    } else if let Some(curve) = row(&CURVES, algorithm) {
        let pair = EcdsaKeyPair::generate(curve)?;
        (pair.to_pkcs8v1()?.as_ref().to_vec(), pair.public_key().as_der()?)
    } else {
        return Err(unusable(format_args!("{algorithm:?} needs a secret key. Pass --secret-key-file")));
    };
    Ok(EncodedPair { private, public: public.as_ref().to_vec() })
}

/// The claims of a token.
#[derive(serde::Serialize)]
pub(crate) struct Claims<'a> {
    /// The role.
    pub(crate) sub: &'a str,
    /// The audience.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) aud: Option<&'a str>,
    /// The expiry time, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exp: Option<u64>,
    /// Makes the token differ from all others, so that it can be revoked alone.
    pub(crate) jti: String,
}

impl<'a> Claims<'a> {
    /// The claims of a new token that never expires.
    pub(crate) fn new(role: &'a str) -> Self {
        let mut id = [0; 16];
        aws_lc_rs::rand::fill(&mut id).expect("the system has a random source");
        Self { sub: role, aud: None, exp: None, jti: format!("{:032x}", u128::from_be_bytes(id)) }
    }
}

/// A secret or private key.
pub(crate) struct SigningKey {
    key: EncodingKey,
    /// The algorithms that the key is large enough for, ascending. Never empty.
    algorithms: Vec<Algorithm>,
}

impl SigningKey {
    /// Parses a secret key: all bytes of the file.
    pub(crate) fn secret(file: &File) -> Result<Self, FileError> {
        let algorithms = matching(&SECRETS, |size| size <= file.bytes.len());
        let key = EncodingKey::from_secret(&file.bytes).ok().filter(|_| !algorithms.is_empty());
        Ok(Self { key: key.ok_or_else(|| file.invalid("a secret key needs at least 32 bytes"))?, algorithms })
    }

    /// Parses a PKCS#8 private key, as DER or PEM.
    pub(super) fn private(file: &File) -> Result<Self, FileError> {
        // jsonwebtoken reads RSA keys in PKCS#8 only as PEM.
        let label = "PRIVATE KEY-----";
        let wrapped = format!("-----BEGIN {label}\n{}\n-----END {label}\n", STANDARD.encode(&file.bytes));
        Self::from_pem(wrapped.as_bytes()).or_else(|| Self::from_pem(&file.utf8())).ok_or_else(|| {
            file.invalid(
                "expected an unencrypted PKCS#8 private key: RSA of 2048 bits or more, P-256 or P-384",
            )
        })
    }

    fn from_pem(pem: &[u8]) -> Option<Self> {
        let key = EncodingKey::from_rsa_pem(pem).or_else(|_| EncodingKey::from_ec_pem(pem)).ok()?;
        let algorithms = match key.family() {
            jsonwebtoken::AlgorithmFamily::Rsa => {
                let modulus = RsaKeyPair::from_der(key.as_bytes()).ok()?.public_modulus_len();
                matching(&RSA, |size| size.len() <= modulus)
            }
            _ => matching(&CURVES, |curve| EcdsaKeyPair::from_pkcs8(curve, key.as_bytes()).is_ok()),
        };
        (!algorithms.is_empty()).then_some(Self { key, algorithms })
    }

    /// Signs a token. Without an `algorithm`, uses the strongest that the key allows.
    pub(crate) fn sign(&self, claims: &Claims<'_>, algorithm: Option<Algorithm>) -> Result<String> {
        let algorithm = algorithm.unwrap_or(self.algorithms[self.algorithms.len() - 1]);
        if !self.algorithms.contains(&algorithm) {
            let allowed = &self.algorithms;
            return Err(unusable(format_args!(
                "--algorithm is {algorithm:?}, but the key allows only {allowed:?}"
            )));
        }
        let header = Header::new(format!("{algorithm:?}").parse()?);
        Ok(jsonwebtoken::encode(&header, claims, &self.key)?)
    }
}
