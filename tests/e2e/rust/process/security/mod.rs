//! Authentication, authorization and TLS on a running server with two tenants, `blue` and `green`.

mod isolation;
mod open_connections;
mod tls_ports;

use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar as wire;
use geminga_tests::process::Standalone;
use geminga_tests::wire::Wire;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;

const SECRET: &[u8] = b"canary-secret-key-of-at-least-32-bytes";

fn sign(claims: &Value, secret: &[u8]) -> Result<String> {
    Ok(jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(secret)?)?)
}

fn token(role: &str) -> Result<String> {
    sign(&json!({ "sub": role }), SECRET)
}

/// Writes the secret key and a configuration with token authentication and `more`. Returns its path.
fn write_config(dir: &Path, more: &str) -> Result<String> {
    let key = dir.join("secret.key");
    let config = dir.join("geminga.toml");
    std::fs::write(&key, SECRET)?;
    let auth =
        format!("token_secret_key_file = {key:?}\nsuper_users = [\"root\"]\nmetrics_roles = [\"monitor\"]");
    std::fs::write(&config, format!("{more}\n[standalone.auth]\n{auth}\n"))?;
    Ok(config.to_str().context("the path is text")?.to_owned())
}

struct Secure {
    server: Standalone,
    dir: TempDir,
}

impl Secure {
    /// Starts a server with the namespaces `blue/ns` and `green/ns`. Each has the tenant admin `TENANT-admin`,
    /// and the role `TENANT-app`, which may produce and consume.
    fn start(log_level: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let args = ["--config", &write_config(dir.path(), "")?, "--log", log_level];
        let this = Self {
            server: Standalone::start_logged(&dir.path().join("data"), &args, &dir.path().join("log"))?,
            dir,
        };
        for tenant in ["blue", "green"] {
            let admin = format!("{tenant}-admin");
            let record = json!({ "adminRoles": [admin], "allowedClusters": ["standalone"] });
            this.change("root", "PUT", &format!("tenants/{tenant}"), &record.to_string())?;
            this.change(&admin, "PUT", &format!("namespaces/{tenant}/ns"), "")?;
            let grant = format!("namespaces/{tenant}/ns/permissions/{tenant}-app");
            this.change(&admin, "POST", &grant, r#"["produce","consume"]"#)?;
        }
        Ok(this)
    }

    /// Sends a request as `role`. A path without a leading slash is below `/admin/v2/`.
    fn request(&self, role: &str, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/admin/v2/{path}") };
        self.server.request_with_headers(
            method,
            &path,
            &format!("Authorization: Bearer {}\r\n", token(role)?),
            body,
        )
    }

    fn change(&self, role: &str, method: &str, path: &str, body: &str) -> Result<()> {
        let (status, text) = self.request(role, method, path, body)?;
        ensure!(status == 204, "{method} {path}: {status} {text}");
        Ok(())
    }

    fn connect_with(&self, token: &str, supports_auth_refresh: bool) -> Result<Wire> {
        let connect = wire::CommandConnect {
            auth_method_name: Some("token".to_owned()),
            auth_data: Some(token.to_owned().into()),
            feature_flags: Some(wire::FeatureFlags {
                supports_auth_refresh: Some(supports_auth_refresh),
                ..Default::default()
            }),
            ..Default::default()
        };
        Wire::connect_with(&self.server.pulsar, connect)
    }

    fn connect(&self, role: &str) -> Result<Wire> {
        self.connect_with(&token(role)?, false)
    }

    fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join("log"))?)
    }
}

/// The text of the error with which `result` failed.
fn failure<T>(result: Result<T>) -> Result<String> {
    Ok(format!("{:#}", result.err().context("it succeeded")?))
}
