//! Client certificates of X.509 version 1, which `openssl x509 -req` writes when it is given no extensions.
//!
//! rustls verifies only version 3. A version 1 certificate has no extensions, so its issuer, signature and validity
//! are all there is to check. No path is built: the issuer itself must be in the CA file. A version 1 certificate
//! that a client sends never acts as an issuer.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

/// Why a version 1 certificate is refused, with the remedy.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the issuer of the peer's X.509 version 1 certificate is not in the CA file, or has name constraints. \
         Add the direct issuer to the file, or issue a version 3 certificate"
    )]
    Issuer,
    #[error(
        "the peer's X.509 version 1 certificate is signed with an unsupported algorithm, such as SHA-1. Issue it \
         again with SHA-256"
    )]
    Algorithm,
}

impl From<Refusal> for CertificateError {
    fn from(refusal: Refusal) -> Self {
        Self::Other(OtherError(Arc::new(refusal)))
    }
}

/// The contents of the DER elements in `der`, if there are exactly `N`.
fn elements<const N: usize>(mut der: &[u8]) -> Option<[&[u8]; N]> {
    let mut contents = [&der[..0]; N];
    for content in &mut contents {
        let (rest, element) = Any::from_der(der).ok()?;
        der = rest;
        *content = element.data;
    }
    der.is_empty().then_some(contents)
}

/// `key` is the contents of a SubjectPublicKeyInfo.
fn is_signed(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    // A bit string starts with its number of unused bits.
    let Some([kind, [0, bits @ ..]]) = elements(key) else { return false };
    *algorithm.public_key_alg_id() == *kind && algorithm.verify_signature(bits, message, signature).is_ok()
}

/// A version 1 certificate that has not been verified. The slices are DER contents, without tag and length.
pub(super) struct Certificate<'a> {
    parsed: X509Certificate<'a>,
    algorithm: &'a [u8],
    issuer: &'a [u8],
    key: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Returns `None` unless the certificate has exactly the fields of version 1.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let [certificate] = elements(der)?;
        let [signed, outer_algorithm, [0, signature @ ..]] = elements(certificate)? else { return None };
        let [_serial, algorithm, issuer, _validity, _subject, key] = elements(signed)?;
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        (parsed.version() == X509Version::V1 && algorithm == outer_algorithm).then_some(Self {
            parsed,
            algorithm,
            issuer,
            key,
            signature,
        })
    }

    /// The whole SubjectPublicKeyInfo.
    pub(super) fn public_key(&self) -> &[u8] {
        self.parsed.public_key().raw
    }

    fn verify(
        &self,
        roots: &RootCertStore,
        supported: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let mut issuers =
            roots.roots.iter().filter(|ca| *ca.subject == *self.issuer && ca.name_constraints.is_none());
        let algorithms = supported.all.iter().filter(|it| *it.signature_alg_id() == *self.algorithm);
        issuers.clone().next().ok_or(Refusal::Issuer)?;
        algorithms.clone().next().ok_or(Refusal::Algorithm)?;
        let signed = self.parsed.tbs_certificate.as_ref();
        let is_signed_by =
            |key: &[u8]| algorithms.clone().any(|it| is_signed(*it, key, signed, self.signature));
        if !issuers.any(|ca| is_signed_by(&ca.subject_public_key_info)) {
            return Err(CertificateError::BadSignature);
        }
        let validity = self.parsed.validity();
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
            now if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }
}

/// Verifies version 1 certificates, and passes all others to `standard`.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) standard: Arc<dyn ClientCertVerifier>,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(certificate) = Certificate::parse(der) else {
            return self.standard.verify_client_cert(der, intermediates, now);
        };
        certificate.verify(&self.roots, &self.algorithms, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = Certificate::parse(der) else {
            return self.standard.verify_tls12_signature(message, der, signed);
        };
        // In TLS 1.2, a scheme does not name the curve, so it stands for several algorithms.
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        if !algorithms.any(|it| is_signed(*it, certificate.key, message, signed.signature())) {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = Certificate::parse(der) else {
            return self.standard.verify_tls13_signature(message, der, signed);
        };
        verify_tls13_signature_with_raw_key(
            message,
            &certificate.public_key().into(),
            signed,
            &self.algorithms,
        )
    }
}

#[cfg(test)]
mod tests;
