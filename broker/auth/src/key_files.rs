//! Token keys in files, in the formats that Pulsar's `tokens` tool writes, and as PEM.

use crate::token::{HMAC, Key, RSA};
use geminga_common::watched_files::{File, FileError, Watched};
use jsonwebtoken::{Algorithm, DecodingKey};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use std::path::Path;
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

/// The shortest secret key in bytes, as RFC 7518 requires for HS256.
const SECRET_MIN: usize = 32;
/// The shortest RSA modulus in bytes.
const RSA_MODULUS_MIN: usize = 256;

/// Loads the keys, and reloads them when a file changes.
pub(crate) fn watch(secret: Option<&Path>, public: Option<&Path>) -> Result<Watched<Vec<Key>>, FileError> {
    let paths = secret.into_iter().chain(public).map(Path::to_owned);
    let secrets = usize::from(secret.is_some());
    Watched::load(paths.collect(), move |files| {
        let (secret, public) = files.split_at(secrets);
        let mut keys = public.first().map(public_keys).transpose()?.unwrap_or_default();
        keys.extend(secret.first().map(secret_key).transpose()?);
        Ok(keys)
    })
}

fn is_pem(file: &File) -> bool {
    file.utf8().windows(10).any(|window| window == b"-----BEGIN")
}

fn secret_key(file: &File) -> Result<Key, FileError> {
    // Anyone could sign tokens if a public key served as the secret.
    if is_pem(file) || SubjectPublicKeyInfo::from_der(&file.bytes).is_ok() {
        return Err(file.invalid("it holds part of a key pair, not a secret key. Use token_public_key_file"));
    }
    if file.bytes.len() < SECRET_MIN {
        return Err(
            file.invalid("a secret key needs at least 32 bytes. Create one with `geminga token create-key`")
        );
    }
    let key = DecodingKey::from_secret(&file.bytes).map_err(|error| file.invalid(error))?;
    Ok(Key { id: None, key, algorithms: HMAC.to_vec() })
}

fn public_keys(file: &File) -> Result<Vec<Key>, FileError> {
    let keys = if is_pem(file) {
        SubjectPublicKeyInfoDer::pem_slice_iter(&file.utf8()).map(|der| public_key(&der.ok()?)).collect()
    } else {
        public_key(&file.bytes).map(|key| vec![key])
    };
    keys.filter(|keys: &Vec<Key>| !keys.is_empty()).ok_or_else(|| {
        file.invalid(
            "expected public keys as X.509 SubjectPublicKeyInfo in DER or PEM: RSA with at least 2048 bits, \
             P-256 or P-384",
        )
    })
}

fn public_key(der: &[u8]) -> Option<Key> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let bits = &info.subject_public_key.data;
    if info.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION {
        let is_long =
            matches!(info.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.modulus.len() >= RSA_MODULUS_MIN);
        return is_long.then(|| Key {
            id: None,
            key: DecodingKey::from_rsa_der(bits),
            algorithms: RSA.to_vec(),
        });
    }
    let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?;
    let curves = [(OID_EC_P256, Algorithm::ES256), (OID_NIST_EC_P384, Algorithm::ES384)];
    let (_, algorithm) = curves.into_iter().find(|(oid, _)| *oid == curve)?;
    Some(Key { id: None, key: DecodingKey::from_ec_der(bits), algorithms: vec![algorithm] })
}
