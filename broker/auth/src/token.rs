//! Verifies a JSON Web Token and checks its claims.
//!
//! Each key accepts only the algorithms of its own type, whatever the token's header asks for. Keys come from
//! the configuration or a configured issuer, never from the token.

use crate::AuthError::{self, Refused};
use crate::Identity;
use aws_lc_rs::digest;
use geminga_api::users::RevokedToken;
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value};

/// The longest token, in bytes.
const TOKEN_MAX: usize = 16 << 10;
/// How far `nbf` may be in the future, because the issuer's clock may be ahead.
const CLOCK_SKEW_MS: u64 = 5_000;
const MALFORMED: AuthError = Refused("the token is malformed, unsigned or uses an unsupported algorithm");

pub(crate) const HMAC: &[Algorithm] = &[Algorithm::HS256, Algorithm::HS384, Algorithm::HS512];
pub(crate) const RSA: &[Algorithm] = &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512];

/// A verification key with the algorithms that it is pinned to.
pub(crate) struct Key {
    /// The key's id in an issuer's key set.
    pub(crate) id: Option<String>,
    pub(crate) key: DecodingKey,
    pub(crate) algorithms: Vec<Algorithm>,
}

/// What a token's claims must satisfy.
pub(crate) struct ClaimRules {
    pub(crate) role_claim: String,
    /// `aud` must contain one of these. If empty, `aud` is not checked.
    pub(crate) audiences: Vec<String>,
    pub(crate) require_expiry: bool,
}

/// A well-formed token whose signature has not been verified.
pub(crate) struct Token<'a> {
    /// The encoded header and claims, which the signature covers.
    signed: &'a str,
    signature: &'a str,
    header: Header,
    claims: Map<String, Value>,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self, AuthError> {
        // Token files often end with a line break, which some clients send along.
        let text = text.trim_ascii();
        if text.len() > TOKEN_MAX {
            return Err(Refused("the token is longer than 16 KiB"));
        }
        let parsed = jsonwebtoken::dangerous::insecure_decode::<UniqueClaims>(text).map_err(|_| MALFORMED)?;
        let (signed, signature) =
            str::from_utf8(text).ok().and_then(|text| text.rsplit_once('.')).ok_or(MALFORMED)?;
        let header = parsed.header;
        if header.jku.is_some() || header.jwk.is_some() || header.x5u.is_some() || header.crit.is_some() {
            return Err(Refused("the token must not have the headers jku, jwk, x5u or crit"));
        }
        Ok(Self { signed, signature, header, claims: parsed.claims.0 })
    }

    /// The unverified `iss` claim.
    pub(crate) fn issuer(&self) -> Option<&str> {
        self.claims.get("iss")?.as_str()
    }

    /// Whether the token's algorithm and key id fit the key.
    pub(crate) fn fits(&self, key: &Key) -> bool {
        let same_id = key.id.as_ref().zip(self.header.kid.as_ref()).is_none_or(|(own, named)| own == named);
        same_id && key.algorithms.contains(&self.header.alg)
    }

    /// Verifies the signature, then the claims.
    pub(crate) fn verify(
        &self,
        keys: &[Key],
        rules: &ClaimRules,
        now_ms: u64,
    ) -> Result<Identity, AuthError> {
        // The library checks only the signature. Its checks of claims would use the system clock, not ours.
        let signed_with = |key: &Key| {
            jsonwebtoken::crypto::verify(self.signature, self.signed.as_bytes(), &key.key, self.header.alg)
                .unwrap_or(false)
        };
        if !keys.iter().any(|key| self.fits(key) && signed_with(key)) {
            return Err(Refused("the token is not signed with a key that this broker trusts"));
        }
        let expires_ms = self.time_ms("exp")?;
        match expires_ms {
            Some(at) if at <= now_ms => return Err(Refused("the token has expired")),
            None if rules.require_expiry => return Err(Refused("the token has no expiry time")),
            _ => {}
        }
        if self.time_ms("nbf")?.is_some_and(|at| at > now_ms + CLOCK_SKEW_MS) {
            return Err(Refused("the token is not valid yet"));
        }
        if !rules.audiences.is_empty() && !rules.audiences.iter().any(|audience| self.is_for(audience)) {
            return Err(Refused("the token is for another audience"));
        }
        // As in Pulsar, the first element of an array is the role.
        let role =
            self.claims.get(&rules.role_claim).and_then(|claim| claim.get(0).unwrap_or(claim).as_str());
        let role = role
            .ok_or(Refused("the token's role claim is missing, or is not a string or an array of strings"))?;
        Ok(Identity { role: role.into(), expires_ms })
    }

    /// A claim in seconds since the Unix epoch, as milliseconds.
    fn time_ms(&self, claim: &str) -> Result<Option<u64>, AuthError> {
        let Some(value) = self.claims.get(claim) else { return Ok(None) };
        let seconds = value.as_f64().ok_or(Refused("the token's exp or nbf claim is not a number"))?;
        // The cast saturates, so a negative time counts as 1970.
        Ok(Some((seconds * 1000.0) as u64))
    }

    fn is_for(&self, audience: &str) -> bool {
        match self.claims.get("aud") {
            Some(Value::Array(list)) => list.iter().any(|value| value == audience),
            other => other.is_some_and(|value| value == audience),
        }
    }
}

/// A token's id: the SHA-256 of its header and claims, in hex. It leaves out the signature, because anyone can turn an
/// ECDSA signature into a second valid one.
pub(crate) fn id(token: &[u8]) -> String {
    let token = token.trim_ascii();
    let signed = &token[..token.iter().rposition(|byte| *byte == b'.').unwrap_or(token.len())];
    digest::digest(&digest::SHA256, signed).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The id and the record with which a token is revoked. Its signature is not verified.
pub fn revocation(text: &[u8]) -> Result<(String, RevokedToken), AuthError> {
    const SUBJECT_CHARS_MAX: usize = 512;
    let token = Token::parse(text)?;
    let subject = token.claims.get("sub").and_then(Value::as_str);
    let subject = subject.map(|it| it.chars().take(SUBJECT_CHARS_MAX).collect());
    Ok((id(text), RevokedToken { subject, expires_ms: token.time_ms("exp")? }))
}

/// A claim set without repeated names. Parsers disagree on which of two values counts.
struct UniqueClaims(Map<String, Value>);

impl<'de> Deserialize<'de> for UniqueClaims {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Map::new()))
    }
}

impl<'de> Visitor<'de> for UniqueClaims {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object without repeated names")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = entries.next_entry()? {
            if self.0.insert(name, value).is_some() {
                return Err(de::Error::custom("a claim is repeated"));
            }
        }
        Ok(self)
    }
}
