//! SCRAM (RFC 5802) without channel binding: the stored credentials, and both sides of the exchange.
//!
//! As in Kafka, names and passwords are used as they are, without SASLprep.

use crate::secrecy::{WRONG_PASSWORD, random};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use geminga_api::users::ScramMechanism;
use geminga_broker_catalog::{LoginRecords, MosquittoSalt, ScramCredential};
use geminga_common::names::TenantName;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

/// The rounds of PBKDF2 that a credential may have; Kafka's range.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;
/// The rounds for a password that the broker hashes.
const OWN_ITERATIONS: u32 = 8192;
const SALT_BYTES: usize = 24;
const MALFORMED: &str = "malformed SCRAM message";

fn mac(mechanism: ScramMechanism, key: &[u8], message: &[u8]) -> hmac::Tag {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    };
    hmac::sign(&hmac::Key::new(algorithm, key), message)
}

/// The stored key that belongs to a client's key.
fn stored_key(mechanism: ScramMechanism, client_key: &[u8]) -> String {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => &digest::SHA256,
        ScramMechanism::Sha512 => &digest::SHA512,
    };
    STANDARD.encode(digest::digest(algorithm, client_key))
}

fn has_key(credential: &ScramCredential, stored_key: &str) -> bool {
    verify_slices_are_equal(credential.stored_key.as_bytes(), stored_key.as_bytes()).is_ok()
}

fn decoded(stored: &str) -> Vec<u8> {
    STANDARD.decode(stored).unwrap_or_default()
}

/// The credential for a password that the client has salted and hashed.
#[must_use]
pub fn from_salted(
    mechanism: ScramMechanism,
    salted: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    ScramCredential {
        iterations,
        salt: STANDARD.encode(salt),
        stored_key: stored_key(mechanism, mac(mechanism, salted, b"Client Key").as_ref()),
        server_key: STANDARD.encode(mac(mechanism, salted, b"Server Key")),
        imported_salt: None,
        mosquitto_salt: None,
    }
}

fn salted(mechanism: ScramMechanism, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
    let (algorithm, mut salted) = match mechanism {
        ScramMechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; 32]),
        ScramMechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; 64]),
    };
    let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(algorithm, rounds, salt, password, &mut salted);
    salted
}

fn hash(mechanism: ScramMechanism, password: &[u8], salt: &[u8], iterations: u32) -> ScramCredential {
    from_salted(mechanism, &salted(mechanism, password, salt, iterations), salt, iterations)
}

/// Hashes a password for both mechanisms, each with a new salt. It takes milliseconds.
#[must_use]
pub fn from_password(password: &[u8]) -> [(ScramMechanism, ScramCredential); 2] {
    [ScramMechanism::Sha256, ScramMechanism::Sha512]
        .map(|mechanism| (mechanism, hash(mechanism, password, &random::<SALT_BYTES>(), OWN_ITERATIONS)))
}

/// The credential of a user who has no password. A login takes as long as with a wrong password.
#[must_use]
pub fn without_password() -> (ScramMechanism, ScramCredential) {
    let mechanism = ScramMechanism::Sha256;
    (mechanism, of_unknown_user(mechanism, &STANDARD.encode(random::<SALT_BYTES>())))
}

/// Hashes RabbitMQ's hash of a password, which is a salt of four bytes and the digest of the salt and the password.
/// `None` unless it has the length of SHA-256 or SHA-512. It takes milliseconds.
#[must_use]
pub fn from_imported(salted: &[u8]) -> Option<(ScramMechanism, ScramCredential)> {
    let (salt, digest) = salted.split_first_chunk()?;
    let mechanism = match digest.len() {
        32 => ScramMechanism::Sha256,
        64 => ScramMechanism::Sha512,
        _ => return None,
    };
    let credential = hash(mechanism, digest, &random::<SALT_BYTES>(), OWN_ITERATIONS);
    Some((mechanism, ScramCredential { imported_salt: Some(*salt), ..credential }))
}

/// Hashes Mosquitto's hash of a password: `$6$SALT$HASH` or `$7$ROUNDS$SALT$HASH`. It takes milliseconds.
#[must_use]
pub fn from_mosquitto(text: &str) -> Option<(ScramMechanism, ScramCredential)> {
    let (iterations, salt, digest) = match text.split('$').collect::<Vec<_>>()[..] {
        ["", "6", salt, digest] => (None, salt, digest),
        ["", "7", rounds, salt, digest] => {
            (Some(rounds.parse().ok().filter(|it| (1..=*ITERATIONS.end()).contains(it))?), salt, digest)
        }
        _ => return None,
    };
    STANDARD.decode(salt).ok().filter(|it| (1..=64).contains(&it.len()))?;
    let digest = STANDARD.decode(digest).ok().filter(|it| it.len() == 64)?;
    let mechanism = ScramMechanism::Sha256;
    let credential = hash(mechanism, &digest, &random::<SALT_BYTES>(), OWN_ITERATIONS);
    let mosquitto_salt = Some(MosquittoSalt { iterations, salt: salt.to_owned() });
    Some((mechanism, ScramCredential { mosquitto_salt, ..credential }))
}

fn mosquitto_hash(MosquittoSalt { iterations, salt }: &MosquittoSalt, password: &[u8]) -> Vec<u8> {
    match iterations {
        Some(rounds) => salted(ScramMechanism::Sha512, password, &decoded(salt), *rounds),
        None => digest::digest(&digest::SHA512, &[password, &decoded(salt)].concat()).as_ref().to_vec(),
    }
}

/// Whether a password is that of a credential. It takes milliseconds.
pub(crate) fn matches(mechanism: ScramMechanism, credential: &ScramCredential, password: &[u8]) -> bool {
    let algorithm = if mechanism == ScramMechanism::Sha256 { &digest::SHA256 } else { &digest::SHA512 };
    let imported =
        credential.imported_salt.map(|salt| digest::digest(algorithm, &[&salt, password].concat()));
    let of_mosquitto = credential.mosquitto_salt.as_ref().map(|salt| mosquitto_hash(salt, password));
    let password = imported.as_ref().map(AsRef::as_ref).or(of_mosquitto.as_deref()).unwrap_or(password);
    has_key(
        credential,
        &hash(mechanism, password, &decoded(&credential.salt), credential.iterations).stored_key,
    )
}

/// A credential that no password matches. Its salt stays the same for a name, like a real user's.
pub(crate) fn of_unknown_user(mechanism: ScramMechanism, name: &str) -> ScramCredential {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(random);
    let salt = STANDARD.encode(&mac(mechanism, &*KEY, name.as_bytes()).as_ref()[..SALT_BYTES]);
    ScramCredential {
        iterations: OWN_ITERATIONS,
        salt,
        stored_key: String::new(),
        server_key: String::new(),
        imported_salt: None,
        mosquitto_salt: None,
    }
}

/// The client's first message.
pub struct ClientFirst {
    /// The user name.
    pub name: String,
    /// The authorization identity.
    pub authorization: Option<String>,
    nonce: String,
    /// The GS2 header, and the rest of the message.
    parts: (String, String),
}

impl ClientFirst {
    /// Parses the message. Extensions are ignored.
    pub fn parse(message: &str) -> Result<Self, &'static str> {
        let unescape = |name: &str| name.replace("=2C", ",").replace("=3D", "=");
        let [binding, authorization, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(MALFORMED);
        };
        if !matches!(binding, "n" | "y") {
            return Err("SCRAM with channel binding is not supported");
        }
        let authorization = match authorization {
            "" | "a=" => None,
            given => Some(unescape(given.strip_prefix("a=").ok_or(MALFORMED)?)),
        };
        let mut fields = bare.split(',');
        let mut field = |prefix| fields.next().and_then(|it| it.strip_prefix(prefix)).ok_or(MALFORMED);
        let name = unescape(field("n=")?);
        let nonce = field("r=")?.to_owned();
        let header = message[..message.len() - bare.len()].to_owned();
        Ok(Self { name, authorization, nonce, parts: (header, bare.to_owned()) })
    }
}

/// The result of a successful exchange. It stays valid until the user's credential changes.
#[derive(Clone)]
pub struct Proof {
    pub(crate) tenant: TenantName,
    pub(crate) user: String,
    mechanism: ScramMechanism,
    stored_key: String,
}

impl Proof {
    pub(crate) fn is_current(&self, records: LoginRecords<'_>) -> bool {
        let user = records.user(&self.tenant, &self.user);
        user.is_some_and(|user| {
            user.credentials.get(&self.mechanism).is_some_and(|it| has_key(it, &self.stored_key))
        })
    }
}

/// An exchange that waits for the client's final message.
pub struct Exchange {
    tenant: TenantName,
    user: String,
    mechanism: ScramMechanism,
    credential: ScramCredential,
    header: String,
    nonce: String,
    /// The first messages of both sides, which the proof covers.
    transcript: String,
}

impl Exchange {
    /// Returns the exchange and the server's first message. An unknown user fails only at the end.
    #[must_use]
    pub fn start(
        records: LoginRecords<'_>,
        mechanism: ScramMechanism,
        tenant: &TenantName,
        user: &str,
        first: &ClientFirst,
    ) -> (Self, String) {
        let stored = records.user(tenant, user).and_then(|it| it.credentials.get(&mechanism).cloned());
        let credential = stored
            .filter(|it| it.imported_salt.is_none() && it.mosquitto_salt.is_none())
            .unwrap_or_else(|| of_unknown_user(mechanism, &format!("{tenant}/{user}")));
        Self::with_nonce(mechanism, tenant, user, credential, first, &STANDARD.encode(random::<24>()))
    }

    fn with_nonce(
        mechanism: ScramMechanism,
        tenant: &TenantName,
        user: &str,
        credential: ScramCredential,
        first: &ClientFirst,
        own_nonce: &str,
    ) -> (Self, String) {
        let nonce = format!("{}{own_nonce}", first.nonce);
        let answer = format!("r={nonce},s={},i={}", credential.salt, credential.iterations);
        let header = first.parts.0.clone();
        let transcript = format!("{},{answer}", first.parts.1);
        let tenant = tenant.clone();
        let user = user.to_owned();
        (Self { tenant, user, mechanism, credential, header, nonce, transcript }, answer)
    }

    /// Verifies the client's final message, and returns the server's.
    pub fn finish(self, message: &str) -> Result<(Proof, String), &'static str> {
        let Self { tenant, user, mechanism, credential, header, nonce, transcript } = self;
        let (signed, proof) = message.rsplit_once(",p=").ok_or(MALFORMED)?;
        let mut fields = signed.split(',');
        let mut field = |prefix| fields.next().and_then(|it| it.strip_prefix(prefix)).ok_or(MALFORMED);
        // librdkafka before 2.6.1 repeats its own nonce in front of the combined one.
        if field("c=")? != STANDARD.encode(header) || !field("r=")?.ends_with(&nonce) {
            return Err("the final SCRAM message does not belong to this exchange");
        }
        let transcript = format!("{transcript},{signed}");
        let signature = mac(mechanism, &decoded(&credential.stored_key), transcript.as_bytes());
        let proof = STANDARD.decode(proof).ok().filter(|it| it.len() == signature.as_ref().len());
        let client_key: Vec<u8> =
            proof.ok_or(MALFORMED)?.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let stored_key = stored_key(mechanism, &client_key);
        if !has_key(&credential, &stored_key) {
            return Err(WRONG_PASSWORD);
        }
        let verifier =
            STANDARD.encode(mac(mechanism, &decoded(&credential.server_key), transcript.as_bytes()));
        Ok((Proof { tenant, user, mechanism, stored_key }, format!("v={verifier}")))
    }
}

/// The client's side of an exchange.
pub struct Login {
    mechanism: ScramMechanism,
    nonce: String,
    /// The first message without its GS2 header.
    bare: String,
}

impl Login {
    /// Returns the exchange and the client's first message.
    #[must_use]
    pub fn start(mechanism: ScramMechanism, user: &str) -> (Self, String) {
        let nonce = STANDARD.encode(random::<24>());
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let first = format!("n,,{bare}");
        (Self { mechanism, nonce, bare }, first)
    }

    /// Returns the client's final message, and the answer that proves the server. It takes milliseconds.
    pub fn finish(self, password: &str, challenge: &str) -> Result<(String, String), &'static str> {
        let Self { mechanism, nonce, bare } = self;
        let mut fields = challenge.split(',');
        let mut field = |prefix| fields.next().and_then(|it| it.strip_prefix(prefix)).ok_or(MALFORMED);
        let combined = field("r=")?;
        let salt = decoded(field("s=")?);
        let iterations = field("i=")?.parse().ok();
        let iterations = iterations
            .filter(|it| ITERATIONS.contains(it) && combined.starts_with(&nonce))
            .ok_or(MALFORMED)?;
        let salted = salted(mechanism, password.as_bytes(), &salt, iterations);
        let signed = format!("c=biws,r={combined}");
        let credential = from_salted(mechanism, &salted, &salt, iterations);
        let transcript = format!("{bare},{challenge},{signed}");
        let sign = |key: &str| mac(mechanism, &decoded(key), transcript.as_bytes());
        let client_key = mac(mechanism, &salted, b"Client Key");
        let signature = sign(&credential.stored_key);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        Ok((
            format!("{signed},p={}", STANDARD.encode(proof)),
            format!("v={}", STANDARD.encode(sign(&credential.server_key))),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    /// The example of RFC 7677.
    fn example() -> Exchange {
        static CREDENTIAL: LazyLock<ScramCredential> = LazyLock::new(|| {
            hash(ScramMechanism::Sha256, b"pencil", &decoded("W22ZaJ0SNY7soEsUEjb6gQ=="), 4096)
        });
        let first = ClientFirst::parse("n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        let tenant = TenantName::parse("t").unwrap();
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        Exchange::with_nonce(ScramMechanism::Sha256, &tenant, "user", CREDENTIAL.clone(), &first, nonce).0
    }

    #[test]
    fn the_example_of_the_rfc_gives_its_verifier() {
        assert_eq!(example().finish(FINAL).unwrap().1, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn a_password_matches_only_its_own_credentials() {
        for (mechanism, credential) in from_password(b"secret") {
            assert!(
                matches(mechanism, &credential, b"secret") && !matches(mechanism, &credential, b"Secret")
            );
            assert!(!matches(mechanism, &of_unknown_user(mechanism, "a"), b""));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_change_of_the_final_message_is_refused(at in 0..FINAL.len(), other in "[ -~é]{0,2}") {
            let changed = format!("{}{other}{}", &FINAL[..at], &FINAL[at + 1..]);
            prop_assert_eq!(example().finish(&changed).is_ok(), changed == FINAL);
        }

        #[test]
        fn names_are_unescaped(name in "[a=,é23CD]{0,8}") {
            let escaped = name.replace('=', "=3D").replace(',', "=2C");
            let first = ClientFirst::parse(&format!("n,a={escaped},n={escaped},r=x,tokenauth=false")).unwrap();
            prop_assert_eq!((&first.name, &first.authorization.unwrap_or_default()), (&name, &name));
            prop_assert!(ClientFirst::parse(&name).is_err());
        }
    }
}
