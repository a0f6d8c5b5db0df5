//! Explains failed TLS handshakes in an operator's terms.

use super::version1::Refusal;
use rustls::{AlertDescription as Alert, CertificateError, Error, InvalidMessage};

/// Whether `bytes`, the first that a peer sent, begin a TLS alert or handshake record.
#[must_use]
pub fn starts_like_tls(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(0x15 | 0x16))
}

/// The reason for an error of a TLS handshake or stream. In TLS 1.3, a client learns that its certificate was
/// refused only from its first read.
#[must_use]
pub fn explain(error: &std::io::Error) -> String {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match cause {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "the peer does not use TLS".to_owned(),
        Error::NoCertificatesPresented => "the peer presented no certificate".to_owned(),
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the peer's certificate was not issued by a trusted CA".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Other(other)) if other.0.is::<Refusal>() => {
            other.0.to_string()
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the peer requires a client certificate".to_owned()
        }
        Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate),
        ) => format!("the peer refused our certificate ({alert:?})"),
        other => other.to_string(),
    }
}
