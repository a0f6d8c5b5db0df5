//! Tells the user how to connect to a server that was started with `--secure`.

use super::directory::{ADMIN_ROLE, TOKEN_KEY_FILE};
use std::fmt;
use std::path::{Path, PathBuf};

/// The paths of the generated files, and commands that use them. It never contains a secret.
#[derive(Default)]
pub(crate) struct Instructions {
    /// The CA certificate, unless the server's certificate was configured explicitly.
    pub(crate) ca_file: Option<PathBuf>,
    /// The token, unless a key for tokens was configured explicitly.
    pub(crate) token_file: Option<PathBuf>,
    /// The configured super users.
    pub(crate) super_users: Vec<String>,
}

impl Instructions {
    /// The text for a server with these TLS URLs.
    pub(crate) fn text(&self, pulsar: &str, https: &str) -> String {
        let mut text = "TLS and authentication are on.\n".to_owned();
        text += &match &self.ca_file {
            Some(file) => format!("  CA certificate: {}\n", file.display()),
            None => "  CA_FILE below is the CA certificate that issued tls.cert_file.\n".to_owned(),
        };
        let is_admin = self.super_users.is_empty() || self.super_users.iter().any(|role| role == ADMIN_ROLE);
        text += &match &self.token_file {
            Some(file) if !is_admin => format!(
                "  Create a token for your super user first:\n    geminga token create --subject {} \
                 --secret-key-file {} > TOKEN_FILE\n",
                ShellWord(Path::new(&self.super_users[0])),
                ShellWord(&file.with_file_name(TOKEN_KEY_FILE)),
            ),
            Some(file) => format!("  Token of the role {ADMIN_ROLE}: {}\n", file.display()),
            None => "  TOKEN_FILE below holds a token for the configured key (`geminga token create`).\n"
                .to_owned(),
        };
        let ca = ShellWord(self.ca_file.as_deref().unwrap_or(Path::new("CA_FILE")));
        let token =
            ShellWord(self.token_file.as_deref().filter(|_| is_admin).unwrap_or(Path::new("TOKEN_FILE")));
        // curl reads the header from standard input, which keeps the token out of the process list.
        text + &format!(
            "Try it:\n  geminga perf produce --url {pulsar} --tls-ca-file {ca} --token-file {token} --messages \
             100\n  sed 's/^/Authorization: Bearer /' {token} | curl -H @- --cacert {ca} \
             {https}/admin/v2/tenants"
        )
    }
}

/// Displays a path as one word of a shell command.
struct ShellWord<'a>(&'a Path);

impl fmt::Display for ShellWord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string_lossy();
        if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
            f.write_str(&text)
        } else {
            write!(f, "'{}'", text.replace('\'', r"'\''"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generated_token_is_offered_only_if_its_role_is_a_super_user() {
        let text = |role: &str| {
            let token_file = Some("d/admin.token".into());
            let super_users = vec![role.to_owned()];
            Instructions { ca_file: None, token_file, super_users }.text("P", "H")
        };
        assert!(text("admin").contains("--token-file d/admin.token"));
        let text = text("ops");
        assert!(
            text.contains("--subject ops --secret-key-file d/token.key") && !text.contains("admin.token"),
            "{text}"
        );
    }
}
