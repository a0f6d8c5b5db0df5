//! Tests of the methods as a broker loads them, with real files, keys and a local issuer.
#![allow(clippy::disallowed_methods)] // real files and sockets

mod oidc;
mod passwords;
mod tokens;

use crate::{AuthError, Authenticator, Config, Credentials};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use geminga_common::clock::ManualClock;
use geminga_common::tls::PeerCertificate;
use jsonwebtoken::EncodingKey;
use std::path::PathBuf;
use std::sync::Arc;

/// The time at which the tests start, in seconds since the Unix epoch.
const NOW: u64 = 1_800_000_000;

struct Fixture {
    dir: tempfile::TempDir,
    clock: Arc<ManualClock>,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), clock: Arc::new(ManualClock::at_wall_ms(NOW * 1000)) }
    }

    fn file(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, contents).unwrap();
        path
    }

    fn try_load(&self, config: Config) -> Result<Arc<dyn Authenticator>, String> {
        config.validate(false)?;
        Ok(config.load(self.clock.clone()).map_err(|error| error.to_string())?.unwrap().authenticator)
    }

    fn load(&self, config: Config) -> Arc<dyn Authenticator> {
        self.try_load(config).unwrap()
    }
}

async fn role(methods: &Arc<dyn Authenticator>, credentials: Credentials) -> Result<String, AuthError> {
    Ok(methods.authenticate(&credentials).await?.role.to_string())
}

async fn role_of_token(methods: &Arc<dyn Authenticator>, token: &str) -> Result<String, AuthError> {
    role(methods, Credentials::Token(token.into())).await
}

fn p256() -> (EcdsaKeyPair, EncodingKey) {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let key = EncodingKey::from_ec_der(pair.to_pkcs8v1().unwrap().as_ref());
    (pair, key)
}

#[tokio::test]
async fn only_missing_credentials_get_the_anonymous_role() {
    let fixture = Fixture::new();
    let config = Config { token_secret_key_file: fixture.file("key", [7; 32]), ..Config::default() };
    assert!(role(&fixture.load(config.clone()), Credentials::None).await.is_err());
    let methods = fixture.load(Config { anonymous_role: "guest".into(), ..config });
    assert_eq!(role(&methods, Credentials::None).await.unwrap(), "guest");
    for bad in
        [Credentials::Token(Vec::new()), Credentials::Password("a:b".into()), Credentials::Malformed("x")]
    {
        assert!(role(&methods, bad).await.is_err());
    }
}

#[tokio::test]
async fn a_certificate_needs_one_common_name_and_must_not_have_expired() {
    let fixture = Fixture::new();
    let methods =
        fixture.load(Config { token_secret_key_file: fixture.file("key", [7; 32]), ..Config::default() });
    let certificate = |name: Option<&str>, expires: u64| {
        Credentials::Certificate(PeerCertificate {
            common_name: name.map(Into::into),
            expires_ms: expires * 1000,
        })
    };
    assert_eq!(role(&methods, certificate(Some("alice"), NOW + 1)).await.unwrap(), "alice");
    assert!(role(&methods, certificate(Some("alice"), NOW)).await.is_err());
    assert!(role(&methods, certificate(None, NOW + 1)).await.is_err());
}

#[test]
fn settings_that_cannot_work_are_refused_at_start() {
    let fixture = Fixture::new();
    let secret = |contents: &[u8]| Config {
        token_secret_key_file: fixture.file(&format!("key{}", contents.len()), contents),
        ..Config::default()
    };
    let issuer = |url: &str| Config { oidc_issuers: vec![url.into()], ..Config::default() };
    for (config, reason) in [
        (Config { super_users: vec!["root".into()], ..Config::default() }, "no authentication method"),
        (Config { token_audience: "a".into(), ..Config::default() }, "need token_secret_key_file"),
        (Config { super_users: vec!["root ".into()], ..secret(&[7; 32]) }, "white space"),
        (secret(b"short"), "at least 32 bytes"),
        (secret(b"-----BEGIN PUBLIC KEY-----\nAAAAAAAAAAAAAAAAAAAA"), "not a secret key"),
        (
            Config { token_public_key_file: fixture.file("public", [7; 99]), ..Config::default() },
            "expected public keys",
        ),
        (issuer("https://issuer.example"), "needs oidc_audiences"),
        (
            Config { oidc_audiences: vec!["a".into()], ..issuer("http://issuer.example") },
            "must start with https://",
        ),
    ] {
        let error = fixture.try_load(config).err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}
