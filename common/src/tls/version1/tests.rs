//! What a real client cannot be made to send: changed certificates, and the wrong private key.

use super::super::provider;
use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rcgen::{CertificateParams, KeyPair, SigningKey as _};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use std::time::Duration;

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let header = match (content.len() as u16).to_be_bytes() {
        [0, low @ ..128] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

/// A trusted certificate for `localhost`, and a version 1 certificate with the same key and issuer.
struct Fixture {
    key: KeyPair,
    trusted: CertificateDer<'static>,
    version1: Vec<u8>,
    verifier: Arc<Verifier>,
}

impl Fixture {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let trusted = CertificateParams::new(["localhost".to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap()
            .der()
            .clone();
        let [signed, algorithm, _] = elements(elements::<1>(&trusted).unwrap()[0]).unwrap();
        let [_version, serial, fields @ .., _extensions] = elements::<8>(signed).unwrap();
        let signed =
            element(0x30, &[element(2, serial), fields.map(|it| element(0x30, it)).concat()].concat());
        let signature = element(3, &[vec![0], key.sign(&signed).unwrap()].concat());
        let version1 = element(0x30, &[signed, element(0x30, algorithm), signature].concat());
        let mut roots = RootCertStore::empty();
        roots.add(trusted.clone()).unwrap();
        let roots = Arc::new(roots);
        let algorithms = provider().signature_verification_algorithms;
        let standard =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build().unwrap();
        Self { key, trusted, version1, verifier: Arc::new(Verifier { standard, roots, algorithms }) }
    }

    fn verify(&self, der: &[u8], year: u64) -> Result<(), Error> {
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
        self.verifier.verify_client_cert(&der.into(), &[], now).map(drop)
    }
}

fn presenting(der: &[u8], key: &KeyPair) -> Arc<SingleCertAndKey> {
    let key = provider().key_provider.load_private_key(key.serialize_der().try_into().unwrap()).unwrap();
    Arc::new(CertifiedKey::new(vec![der.to_vec().into()], key).into())
}

#[test]
fn the_validity_and_the_key_of_the_issuer_are_checked() {
    let it = Fixture::new();
    assert_eq!(it.verify(&it.version1, 2030), Ok(()));
    assert_eq!(it.verify(&it.version1, 1971), Err(CertificateError::NotValidYet.into()));
    assert_eq!(it.verify(&it.version1, 5000), Err(CertificateError::Expired.into()));
    assert_eq!(it.verify(&Fixture::new().version1, 2030), Err(CertificateError::BadSignature.into()));
}

#[tokio::test]
async fn a_client_must_hold_the_key_of_its_certificate() {
    let it = Fixture::new();
    let other_key = KeyPair::generate().unwrap();
    for version in rustls::ALL_VERSIONS {
        for (key, is_accepted) in [(&it.key, true), (&other_key, false)] {
            let server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_client_cert_verifier(it.verifier.clone())
                .with_cert_resolver(presenting(&it.trusted, &it.key));
            let client = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(it.verifier.roots.clone())
                .with_client_cert_resolver(presenting(&it.version1, key));
            let (near, far) = tokio::io::duplex(1 << 16);
            let accept = tokio_rustls::TlsAcceptor::from(Arc::new(server)).accept(near);
            let connect = tokio_rustls::TlsConnector::from(Arc::new(client))
                .connect("localhost".try_into().unwrap(), far);
            assert_eq!(tokio::join!(accept, connect).0.is_ok(), is_accepted, "{version:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_truncated_or_changed_certificate_is_refused(at: proptest::sample::Index, flip in 1..=255u8) {
        let it = Fixture::new();
        prop_assert!(it.verify(&it.version1[..at.index(it.version1.len())], 2030).is_err());
        let signed = Certificate::parse(&it.version1).unwrap().parsed.tbs_certificate.as_ref().len();
        let mut changed = it.version1.clone();
        // The signed part follows a header of four bytes.
        changed[4 + at.index(signed)] ^= flip;
        prop_assert!(it.verify(&changed, 2030).is_err());
    }
}
