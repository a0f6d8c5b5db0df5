//! The table `auth`. `docs/reference/configuration.md` is generated from the doc comments of the fields.

use crate::methods::Methods;
use crate::oidc::{self, Oidc};
use crate::passwords::Passwords;
use crate::token::ClaimRules;
use crate::{Roles, Security, check_role_name, key_files};
use geminga_common::clock::Clock;
use geminga_common::watched_files::FileError;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Authentication and authorization. Setting any key turns both on. Changed files are reloaded within seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// File with the secret key of HS256, HS384 and HS512 tokens: at least 32 raw bytes.
    pub token_secret_key_file: PathBuf,
    /// File with the public key of RS256, RS384, RS512, ES256 or ES384 tokens, as DER or PEM. A PEM file may
    /// hold several keys, for key rotation.
    pub token_public_key_file: PathBuf,
    /// The claim that holds the role in tokens that are signed with these keys.
    pub token_role_claim: String,
    /// If set, tokens that are signed with these keys must have this value in their `aud` claim.
    pub token_audience: String,
    /// Refuse tokens without an `exp` claim. Tokens of OpenID Connect issuers always need one.
    pub token_require_expiry: bool,
    /// URLs of the OpenID Connect issuers to trust, exactly as in the `iss` claim. They must use HTTPS, except
    /// on a loopback address.
    pub oidc_issuers: Vec<String>,
    /// An issuer's token must have one of these values in its `aud` claim. Required with `oidc_issuers`.
    pub oidc_audiences: Vec<String>,
    /// The claim that holds the role in an issuer's tokens.
    pub oidc_role_claim: String,
    /// PEM file with the CA certificates of the issuers. If empty, the system's are used.
    pub oidc_ca_file: PathBuf,
    /// An htpasswd file with bcrypt or Apache MD5 hashes, for basic authentication. The user name is the role.
    pub htpasswd_file: PathBuf,
    /// The role of clients that present no credentials. If empty, they are refused.
    pub anonymous_role: String,
    /// Roles that may do everything.
    pub super_users: Vec<String>,
    /// Roles of proxies. They must name the client's role, and both roles need each permission.
    pub proxy_roles: Vec<String>,
    /// Roles that may read all of `/metrics`, without other rights.
    pub metrics_roles: Vec<String>,
    /// Tenants whose administrators may deploy functions. Their code [can do all that a super user can](../operations/functions.md#security).
    pub function_tenants: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            token_secret_key_file: PathBuf::new(),
            token_public_key_file: PathBuf::new(),
            token_role_claim: "sub".to_owned(),
            token_audience: String::new(),
            token_require_expiry: false,
            oidc_issuers: Vec::new(),
            oidc_audiences: Vec::new(),
            oidc_role_claim: "sub".to_owned(),
            oidc_ca_file: PathBuf::new(),
            htpasswd_file: PathBuf::new(),
            anonymous_role: String::new(),
            super_users: Vec::new(),
            proxy_roles: Vec::new(),
            metrics_roles: Vec::new(),
            function_tenants: Vec::new(),
        }
    }
}

fn set(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}

impl Config {
    /// Whether any key is set.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        *self != Self::default()
    }

    fn anonymous(&self) -> Option<&String> {
        Some(&self.anonymous_role).filter(|role| !role.is_empty())
    }

    /// Checks that the keys fit together. `has_client_ca` says whether client certificates are verified.
    pub fn validate(&self, has_client_ca: bool) -> Result<(), String> {
        let has_keys = set(&self.token_secret_key_file).or(set(&self.token_public_key_file)).is_some();
        let has_issuers = !self.oidc_issuers.is_empty();
        let has_method = has_keys || has_issuers || has_client_ca || set(&self.htpasswd_file).is_some();
        let has_token_rules =
            self.token_role_claim != "sub" || !self.token_audience.is_empty() || self.token_require_expiry;
        let has_oidc_rules = self.oidc_role_claim != "sub"
            || !self.oidc_audiences.is_empty()
            || set(&self.oidc_ca_file).is_some();
        let conflicts = [
            (
                has_token_rules && !has_keys,
                "the token keys need token_secret_key_file or token_public_key_file",
            ),
            (has_oidc_rules && !has_issuers, "the oidc keys need oidc_issuers"),
            (has_issuers && self.oidc_audiences.is_empty(), "oidc_issuers needs oidc_audiences"),
            (
                self.is_enabled() && !has_method,
                "no authentication method is configured. Set token_secret_key_file, token_public_key_file, \
                 oidc_issuers, htpasswd_file or tls.ca_file",
            ),
            (
                self.anonymous().is_some_and(|role| self.proxy_roles.contains(role)),
                "anonymous_role must not be one of proxy_roles",
            ),
        ];
        if let Some((_, reason)) = conflicts.into_iter().find(|(applies, _)| *applies) {
            return Err(reason.to_owned());
        }
        for role in [&self.super_users, &self.proxy_roles, &self.metrics_roles]
            .into_iter()
            .flatten()
            .chain(self.anonymous())
        {
            check_role_name(role).map_err(|reason| format!("{role:?}: {reason}"))?;
        }
        self.oidc_issuers.iter().try_for_each(|issuer| {
            oidc::check_url(issuer).map(drop).map_err(|reason| format!("oidc_issuers: {reason}"))
        })
    }

    /// Reads the key and password files. Returns `None` if authentication is off. Issuers are not contacted
    /// until a client presents one of their tokens.
    pub fn load(&self, clock: Arc<dyn Clock>) -> Result<Option<Security>, FileError> {
        if !self.is_enabled() {
            return Ok(None);
        }
        let oidc_rules = ClaimRules {
            role_claim: self.oidc_role_claim.clone(),
            audiences: self.oidc_audiences.clone(),
            require_expiry: true,
        };
        let methods = Methods {
            keys: key_files::watch(set(&self.token_secret_key_file), set(&self.token_public_key_file))?,
            rules: ClaimRules {
                role_claim: self.token_role_claim.clone(),
                audiences: Some(self.token_audience.clone())
                    .filter(|it| !it.is_empty())
                    .into_iter()
                    .collect(),
                require_expiry: self.token_require_expiry,
            },
            oidc: Oidc::new(&self.oidc_issuers, oidc_rules, set(&self.oidc_ca_file))?,
            passwords: set(&self.htpasswd_file).map(Passwords::watch).transpose()?,
            anonymous_role: self.anonymous().map(|role| role.as_str().into()),
            clock,
        };
        let roles = Roles {
            super_users: self.super_users.iter().cloned().collect(),
            proxies: self.proxy_roles.iter().cloned().collect(),
            metrics: self.metrics_roles.iter().cloned().collect(),
            function_tenants: self.function_tenants.iter().cloned().collect(),
        };
        Ok(Some(Security { authenticator: Arc::new(methods), roles }))
    }
}
