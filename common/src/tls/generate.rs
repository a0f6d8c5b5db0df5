//! Generates a private CA and certificates, for `--secure` and for tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose,
};
use std::time::{Duration, SystemTime};

pub use rcgen::Error;

/// How long generated certificates are valid.
const VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Certificates are valid from this long ago, for peers whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(24 * 3600);

/// A certificate and its private key, as PEM.
pub struct Issued {
    /// The certificate.
    pub cert: String,
    /// The private key.
    pub key: String,
}

/// A certificate authority.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    now: SystemTime,
}

impl Authority {
    /// Creates a CA. It and its certificates are valid for ten years from `now`.
    pub fn new(common_name: &str, now: SystemTime) -> Result<Self, Error> {
        Self::with_key(common_name, KeyPair::generate()?, now)
    }

    /// Restores a CA from its name and the result of [`Self::key`]. The certificates that it issues are
    /// trusted by peers that hold its earlier certificate.
    pub fn restore(common_name: &str, key: &str, now: SystemTime) -> Result<Self, Error> {
        Self::with_key(common_name, KeyPair::from_pem(key)?, now)
    }

    fn with_key(common_name: &str, key: KeyPair, now: SystemTime) -> Result<Self, Error> {
        let mut params = params(common_name, &[], now)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self { issuer: CertifiedIssuer::self_signed(params, key)?, now })
    }

    /// The CA's certificate as PEM.
    #[must_use]
    pub fn cert(&self) -> String {
        self.issuer.pem()
    }

    /// The CA's private key as PEM.
    #[must_use]
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for a server with these DNS names or IP addresses.
    pub fn server(&self, common_name: &str, hosts: &[&str]) -> Result<Issued, Error> {
        self.issue(common_name, hosts, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// Issues a certificate for a client. The common name is its role.
    pub fn client(&self, common_name: &str) -> Result<Issued, Error> {
        self.issue(common_name, &[], vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    /// Issues a certificate for a broker or bookie, which acts as both server and client on internal links.
    pub fn node(&self, common_name: &str, hosts: &[&str]) -> Result<Issued, Error> {
        self.issue(
            common_name,
            hosts,
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        )
    }

    fn issue(
        &self,
        common_name: &str,
        hosts: &[&str],
        usages: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<Issued, Error> {
        let mut params = params(common_name, hosts, self.now)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Issued { cert: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem() })
    }
}

fn params(common_name: &str, hosts: &[&str], now: SystemTime) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + VALIDITY).into();
    Ok(params)
}
