//! Reads the certificates and tokens with which replicators connect. The files are read for each new
//! connection, so they can be replaced.

use geminga_broker_catalog::clusters::{Login, TlsFiles};
use geminga_broker_rules::replication::Stall;
use geminga_broker_rules::replication::StallCause::Misconfigured;
use geminga_common::tls::{Connector, system_ca_file};
use geminga_common::watched_files::File;
use geminga_proto::pulsar::AuthData;
use reqwest::ClientBuilder;
use std::path::Path;

fn read(path: &Path) -> Result<Vec<u8>, Stall> {
    File::read(path).map(|file| file.utf8().into_owned()).map_err(|error| Misconfigured.with(error))
}

pub(super) fn token(login: &Login) -> Result<Option<String>, Stall> {
    Ok(match login {
        Login::Token(token) => Some(token.clone()),
        Login::TokenFile(path) => {
            let text = String::from_utf8_lossy(&read(path)?).trim().to_owned();
            if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(Misconfigured.with(format!("{} does not hold a token", path.display())));
            }
            Some(text)
        }
        Login::None | Login::Certificate => None,
    })
}

/// The credentials for CONNECT and AUTH_RESPONSE.
pub(super) fn auth_data(login: &Login) -> Result<AuthData, Stall> {
    let (method, data) = match token(login)? {
        Some(token) => ("token", token),
        None if *login == Login::Certificate => ("tls", String::new()),
        None => return Ok(AuthData::default()),
    };
    Ok(AuthData { auth_method_name: Some(method.to_owned()), auth_data: Some(data.into()) })
}

fn ca_file(tls: &TlsFiles) -> Result<&Path, Stall> {
    let missing =
        || Misconfigured.with("this system has no CA certificates; set brokerClientTrustCertsFilePath");
    tls.ca.as_deref().or(system_ca_file()).ok_or_else(missing)
}

pub(super) fn connector(tls: &TlsFiles) -> Result<Connector, Stall> {
    Connector::load(ca_file(tls)?, tls.own.as_ref(), &[]).map_err(|error| Misconfigured.with(error))
}

/// Sets up TLS for an HTTP client. With TLS, the client refuses plain URLs.
pub(super) fn secure_http(builder: ClientBuilder, tls: Option<&TlsFiles>) -> Result<ClientBuilder, Stall> {
    let Some(tls) = tls else { return Ok(builder.tls_certs_only([])) };
    Ok(builder.tls_backend_preconfigured(connector(tls)?.config()).https_only(true))
}
