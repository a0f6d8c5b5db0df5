//! Parses PEM files.

use crate::watched_files::{File, FileError};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(super) fn certificates(file: &File) -> Result<Vec<CertificateDer<'static>>, FileError> {
    match CertificateDer::pem_slice_iter(&file.utf8()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => Err(file.invalid("it contains no valid PEM certificate")),
    }
}

pub(super) fn private_key(file: &File) -> Result<PrivateKeyDer<'static>, FileError> {
    // The parser's message may quote a line of the key.
    PrivateKeyDer::from_pem_slice(&file.utf8())
        .map_err(|_| file.invalid("it contains no unencrypted PEM private key"))
}

pub(super) fn roots(file: &File) -> Result<RootCertStore, FileError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).map_err(|error| file.invalid(error))?;
    }
    Ok(roots)
}

/// The error for a certificate and key that rustls refuses as a pair.
pub(super) fn unusable_pair(cert: &File, error: &rustls::Error) -> FileError {
    match error {
        rustls::Error::InconsistentKeys(_) => cert.invalid("the certificate does not match the private key"),
        other => cert.invalid(other),
    }
}
