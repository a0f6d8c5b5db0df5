//! Fuzzes tokens, `Authorization` headers, SCRAM's first message and imported password hashes. An input is a byte that
//! selects the kind, and the text.
//!
//! Checks that nothing panics, that a request stays within its limits, and that no credentials are accepted unless
//! the target has signed them.

use crate::alloc::within_request_limits;
use crate::broker::runtime;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use geminga_broker::auth::{Config, Credentials, Security, revocation, scram};
use geminga_common::clock::SystemClock;
use jsonwebtoken::{Algorithm, EncodingKey};
use std::sync::OnceLock;

pub(crate) const SUPER_USER: &str = "root";
const SECRET: &[u8] = &[7; 32];

/// Accepts the tokens of [`sign`].
pub(crate) fn security() -> Security {
    static SECURITY: OnceLock<Security> = OnceLock::new();
    let security = SECURITY.get_or_init(|| {
        let file = std::env::current_exe().expect("the program has a path").with_extension("key");
        std::fs::write(&file, SECRET).expect("the build directory can be written");
        let config = Config {
            token_secret_key_file: file,
            super_users: vec![SUPER_USER.to_owned()],
            ..Config::default()
        };
        config.load(SystemClock::shared()).expect("the key can be read").expect("a key is set")
    });
    security.clone()
}

/// Returns a token with a valid HS256 signature, whatever its header and claims are.
pub(crate) fn sign(header: &[u8], claims: &[u8]) -> String {
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let key = EncodingKey::from_secret(SECRET).expect("the secret is long enough");
    let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), &key, Algorithm::HS256);
    format!("{signed}.{}", signature.expect("HS256 signs any text"))
}

fn is_accepted(credentials: &Credentials) -> bool {
    runtime().block_on(security().authenticator.authenticate(credentials)).is_ok()
}

/// Runs one fuzz input.
pub fn run(data: &[u8]) {
    let Some((mode, text)) = data.split_first() else { return };
    within_request_limits(|| match mode % 4 {
        0 => signed_token(text),
        1 => assert!(!is_accepted(&Credentials::from_authorization(text))),
        2 => _ = scram::ClientFirst::parse(&String::from_utf8_lossy(text)),
        _ => _ = scram::from_mosquitto(&String::from_utf8_lossy(text)),
    });
}

/// The text is a header, a zero byte, and the claims.
fn signed_token(text: &[u8]) {
    let mut parts = text.splitn(2, |byte| *byte == 0);
    let token = sign(parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let can_be_revoked = revocation(token.as_bytes()).is_ok();
    assert!(!is_accepted(&Credentials::Token(token.into())) || can_be_revoked);
}

/// Returns small valid inputs.
#[must_use]
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let header = r#"{"alg":"HS256","typ":"JWT","kid":"1"}"#;
    let claims = r#"{"sub":"a","exp":9.9e9,"nbf":1,"iat":1,"aud":["b"],"iss":"c"}"#;
    let seeds = [
        ("token", format!("\0{header}\0{claims}")),
        ("bearer", format!("\x01Bearer {}.e30.AAAA", URL_SAFE_NO_PAD.encode(header))),
        ("basic", "\x01Basic YTpi".to_owned()),
        ("scram", "\x02n,a=b=2C,n=b=3D,r=nonce".to_owned()),
        ("mosquitto", format!("\x03$7$101$c2FsdA==${}==", "A".repeat(86))),
    ];
    seeds.map(|(name, text)| (name.to_owned(), text.into_bytes())).into()
}
