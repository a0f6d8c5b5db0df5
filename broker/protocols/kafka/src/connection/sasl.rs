//! Parses the client's message of SASL PLAIN (RFC 4616) and OAUTHBEARER (RFC 7628).

use geminga_broker_auth::Credentials;
use geminga_common::names::NamespaceName;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mechanism {
    Plain,
    OAuthBearer,
}

pub(super) const MECHANISMS: [(&str, Mechanism); 2] =
    [("PLAIN", Mechanism::Plain), ("OAUTHBEARER", Mechanism::OAuthBearer)];

/// The contents of a client's message.
pub(super) struct Presented {
    pub(super) credentials: Credentials,
    pub(super) namespace: Option<NamespaceName>,
    /// The authorization identity, which must be the role that the credentials prove.
    pub(super) role: Option<String>,
}

impl Mechanism {
    pub(super) fn parse(self, message: &[u8]) -> Result<Presented, &'static str> {
        let message = str::from_utf8(message).map_err(|_| "the SASL message is not UTF-8")?;
        match self {
            Self::Plain => plain(message),
            Self::OAuthBearer => bearer(message),
        }
    }
}

fn namespace(name: &str) -> Result<NamespaceName, &'static str> {
    NamespaceName::parse(name).map_err(|_| "the namespace must have the form tenant/namespace")
}

/// The user name is `tenant/namespace` with a token, `tenant/namespace/user` with a password, or any other name
/// with either.
fn plain(message: &str) -> Result<Presented, &'static str> {
    let [role, name, password] = message.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err("a PLAIN message must have three fields");
    };
    let (namespace, user) = match name.match_indices('/').nth(1) {
        Some((at, _)) => (Some(namespace(&name[..at])?), Some(&name[at + 1..])),
        None if name.contains('/') => (Some(namespace(name)?), None),
        None => (None, Some(name)),
    };
    let token = password.strip_prefix("token:").unwrap_or(password);
    let is_jwt = token.starts_with("ey") && token.matches('.').count() == 2;
    let credentials = match user {
        Some(user) if !is_jwt => Credentials::Password(format!("{user}:{password}").into_bytes()),
        _ => Credentials::Token(token.into()),
    };
    Ok(Presented {
        credentials,
        namespace,
        role: (!role.is_empty() && role != name).then(|| role.to_owned()),
    })
}

/// The extension `namespace` selects the namespace. Other extensions are ignored, as the RFC requires.
fn bearer(message: &str) -> Result<Presented, &'static str> {
    const MALFORMED: &str = "malformed OAUTHBEARER message";
    let (header, pairs) = message.split_once(",\x01").ok_or(MALFORMED)?;
    let role = match header.split_once(',') {
        Some(("n" | "y", "" | "a=")) => None,
        Some(("n" | "y", role)) => {
            Some(role.strip_prefix("a=").ok_or(MALFORMED)?.replace("=2C", ",").replace("=3D", "="))
        }
        _ => return Err(MALFORMED),
    };
    let value = |prefix: &str| pairs.split('\x01').find_map(|pair| pair.strip_prefix(prefix));
    let auth = value("auth=").and_then(|auth| auth.split_once(' '));
    let (_, token) = auth.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).ok_or(MALFORMED)?;
    let namespace = value("namespace=").map(namespace).transpose()?;
    Ok(Presented { credentials: Credentials::Token(token.trim().into()), namespace, role })
}
