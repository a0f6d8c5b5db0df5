//! Tokens that are signed with keys from files.

use super::*;
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair as RsaKeyPair, KeySize};
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const SECRET: [u8; 64] = [7; 64];

/// Signs the header and claims exactly as they are written.
fn sign_text(header: &str, claims: &str, key: &EncodingKey, algorithm: Algorithm) -> String {
    let message = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    format!("{message}.{}", jsonwebtoken::crypto::sign(message.as_bytes(), key, algorithm).unwrap())
}

fn sign(claims: &str, key: &EncodingKey, algorithm: Algorithm) -> String {
    sign_text(&format!(r#"{{"alg":"{algorithm:?}"}}"#), claims, key, algorithm)
}

fn hs256(claims: &str) -> String {
    sign(claims, &EncodingKey::from_secret(&SECRET).unwrap(), Algorithm::HS256)
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

fn with_secret(fixture: &Fixture) -> Config {
    Config { token_secret_key_file: fixture.file("secret", SECRET), ..Config::default() }
}

#[tokio::test]
async fn each_key_accepts_only_its_own_algorithms() {
    let fixture = Fixture::new();
    let alice = r#"{"sub":"alice"}"#;
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let (ec, ec_key) = p256();
    let rsa_key =
        EncodingKey::from_rsa_pem(pem("PRIVATE KEY", rsa.as_der().unwrap().as_ref()).as_bytes()).unwrap();
    let rsa_public = rsa.public_key().as_der().unwrap();
    let ec_public = ec.public_key().as_der().unwrap();
    let load = |contents: &[u8]| {
        let path = fixture.file(&format!("public{}", contents.len()), contents);
        fixture.load(Config { token_public_key_file: path, ..Config::default() })
    };
    let both = [pem("PUBLIC KEY", rsa_public.as_ref()), pem("PUBLIC KEY", ec_public.as_ref())].concat();
    let brokers = [load(rsa_public.as_ref()), load(ec_public.as_ref()), load(both.as_bytes())];
    let as_secret = |bytes: &[u8]| EncodingKey::from_secret(bytes).unwrap();
    for (token, accepted) in [
        (sign(alice, &rsa_key, Algorithm::RS256), [true, false, true]),
        (sign(alice, &rsa_key, Algorithm::RS512), [true, false, true]),
        (sign(alice, &ec_key, Algorithm::ES256), [false, true, true]),
        (sign(alice, &p256().1, Algorithm::ES256), [false; 3]),
        (sign(alice, &rsa_key, Algorithm::PS256), [false; 3]),
        (sign(alice, &as_secret(rsa_public.as_ref()), Algorithm::HS256), [false; 3]),
        (sign(alice, &as_secret(both.as_bytes()), Algorithm::HS256), [false; 3]),
    ] {
        for (broker, accepted) in brokers.iter().zip(accepted) {
            assert_eq!(role_of_token(broker, &token).await.is_ok(), accepted, "{token}");
        }
    }
}

#[tokio::test]
async fn forged_and_malformed_tokens_are_refused() {
    let fixture = Fixture::new();
    let alice = r#"{"sub":"alice"}"#;
    let methods = fixture.load(with_secret(&fixture));
    let key = EncodingKey::from_secret(&SECRET).unwrap();
    assert_eq!(role_of_token(&methods, &format!("{}\n", hs256(alice))).await.unwrap(), "alice");
    let without_signature = |token: String| format!("{}.", token.rsplit_once('.').unwrap().0);
    let with_header = |header: &str| sign_text(header, alice, &key, Algorithm::HS256);
    for (token, reason) in [
        (without_signature(with_header(r#"{"alg":"none"}"#)), "unsigned"),
        (without_signature(hs256(alice)), "not signed"),
        (sign(alice, &EncodingKey::from_secret(&[8; 64]).unwrap(), Algorithm::HS256), "not signed"),
        (with_header(r#"{"alg":"HS256","jku":"https://keys.example"}"#), "jku"),
        (with_header(r#"{"alg":"HS256","crit":["x"],"x":1}"#), "crit"),
        (with_header(r#"{"alg":"HS256","x5u":"https://keys.example"}"#), "x5u"),
        (with_header(r#"{"alg":"HS256","jwk":{"kty":"oct","k":"AA"}}"#), "jwk"),
        (
            sign_text(
                r#"{"alg":"HS256","kid":"../empty"}"#,
                alice,
                &EncodingKey::from_secret(&[0]).unwrap(),
                Algorithm::HS256,
            ),
            "not signed",
        ),
        (hs256(r#"{"sub":"alice","sub":"root"}"#), "malformed"),
        (hs256(r#"{"sub":[["root"],"root"]}"#), "not a string"),
        (hs256(r#"{"sub":[]}"#), "not a string"),
        (hs256(r#"{"sub":5}"#), "not a string"),
        (hs256("{}"), "missing"),
        (hs256(&format!(r#"{{"sub":"alice","exp":{NOW}}}"#)), "expired"),
        (hs256(r#"{"sub":"alice","exp":-1}"#), "expired"),
        (hs256(r#"{"sub":"alice","exp":"never"}"#), "not a number"),
        (hs256(&format!(r#"{{"sub":"alice","nbf":{}}}"#, NOW + 30)), "not valid yet"),
        (hs256(&format!(r#"{{"sub":"alice","padding":"{}"}}"#, "x".repeat(1 << 20))), "longer than"),
        (String::new(), "malformed"),
    ] {
        let error = role_of_token(&methods, &token).await.unwrap_err();
        assert!(matches!(error, AuthError::Refused(text) if text.contains(reason)), "{reason}: {error}");
    }
}

#[tokio::test]
async fn audience_expiry_and_role_claim_can_be_required() {
    let fixture = Fixture::new();
    let token_role_claim = "team".to_owned();
    let token_audience = "geminga".to_owned();
    let methods = fixture.load(Config {
        token_role_claim,
        token_audience,
        token_require_expiry: true,
        ..with_secret(&fixture)
    });
    let exp = format!(r#""exp":{}"#, NOW + 5);
    let good = hs256(&format!(r#"{{"sub":"x","team":["blue","red"],"aud":["other","geminga"],{exp}}}"#));
    let identity = methods.authenticate(&Credentials::Token(good.into())).await.unwrap();
    assert_eq!((&*identity.role, identity.expires_ms), ("blue", Some((NOW + 5) * 1000)));
    for claims in [
        format!(r#"{{"team":"blue","aud":"other",{exp}}}"#),
        format!(r#"{{"team":"blue",{exp}}}"#),
        format!(r#"{{"sub":"blue","aud":"geminga",{exp}}}"#),
        r#"{"team":"blue","aud":"geminga"}"#.to_owned(),
    ] {
        assert!(role_of_token(&methods, &hs256(&claims)).await.is_err(), "{claims}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_token_with_any_changed_byte_is_refused(at: proptest::sample::Index, flip in 1..=255u8) {
        let fixture = Fixture::new();
        let mut token = hs256(r#"{"sub":"alice"}"#).into_bytes();
        *at.get_mut(&mut token) ^= flip;
        let methods = fixture.load(with_secret(&fixture));
        prop_assert!(futures::executor::block_on(role(&methods, Credentials::Token(token))).is_err());
    }
}
