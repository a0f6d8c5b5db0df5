//! A minimal HTTPS client.

use anyhow::{Context as _, Result};
use geminga_common::tls::Connector;
use std::path::Path;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Sends a GET without credentials to the server at `url`, and returns the whole response. The server's
/// certificate must be issued by `ca` for the host `name`.
///
/// # Errors
/// The connection or the handshake fails.
pub fn get(url: &str, name: &str, ca: &Path, path: &str) -> Result<String> {
    let address = url.strip_prefix("https://").with_context(|| format!("{url} is not an HTTPS URL"))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket = tokio::net::TcpStream::connect(address).await?;
        let mut stream = Connector::load(ca, None, &[])?.connect(name, socket).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    })
}
