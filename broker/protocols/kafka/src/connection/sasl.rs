//! The server's side of SASL PLAIN (RFC 4616), OAUTHBEARER (RFC 7628) and SCRAM (RFC 5802).

use crate::context::Context;
use geminga_api::users::ScramMechanism;
use geminga_broker_auth::{Credentials, scram};
use geminga_common::names::NamespaceName;

/// The message that the server expects next.
pub(super) enum Expected {
    Plain,
    OAuthBearer,
    ScramFirst(ScramMechanism),
    /// With the namespace and the authorization identity of the first message.
    ScramFinal(Box<scram::Exchange>, Option<NamespaceName>, Option<String>),
}

/// The mechanisms, each with the start of its exchange.
pub(super) const MECHANISMS: [(&str, Expected); 4] = [
    ("PLAIN", Expected::Plain),
    ("OAUTHBEARER", Expected::OAuthBearer),
    ("SCRAM-SHA-256", Expected::ScramFirst(ScramMechanism::Sha256)),
    ("SCRAM-SHA-512", Expected::ScramFirst(ScramMechanism::Sha512)),
];

/// What follows a client's message.
pub(super) enum Step {
    Continue(Expected),
    LogIn(Presented),
}

/// The contents of a client's message.
pub(super) struct Presented {
    pub(super) credentials: Credentials,
    pub(super) namespace: Option<NamespaceName>,
    /// The authorization identity, which must be the role that the credentials prove.
    pub(super) role: Option<String>,
}

impl Expected {
    /// Returns the next step and the server's answer.
    pub(super) fn receive(self, cx: &Context, message: &[u8]) -> Result<(Step, String), &'static str> {
        let message = str::from_utf8(message).map_err(|_| "the SASL message is not UTF-8")?;
        match self {
            Self::Plain => Ok((Step::LogIn(plain(message)?), String::new())),
            Self::OAuthBearer => Ok((Step::LogIn(bearer(message)?), String::new())),
            Self::ScramFirst(mechanism) => {
                let first = scram::ClientFirst::parse(message)?;
                let (namespace, user) = split_name(&first.name)?;
                let tenant = namespace.as_ref().unwrap_or(&cx.ports.namespace).tenant();
                let user = user.ok_or("the user name must be USER or TENANT/NAMESPACE/USER")?;
                let (exchange, answer) = scram::Exchange::start(
                    cx.shared.core.catalog().logins(),
                    mechanism,
                    tenant,
                    user,
                    &first,
                );
                let role = first.authorization.filter(|role| *role != first.name);
                Ok((Step::Continue(Self::ScramFinal(Box::new(exchange), namespace, role)), answer))
            }
            Self::ScramFinal(exchange, namespace, role) => {
                let (proof, answer) = exchange.finish(message)?;
                Ok((
                    Step::LogIn(Presented { credentials: Credentials::Scram(proof), namespace, role }),
                    answer,
                ))
            }
        }
    }
}

const INVALID_NAMESPACE: &str = "the namespace must have the form tenant/namespace";

fn namespace(name: &str) -> Result<NamespaceName, &'static str> {
    NamespaceName::parse(name).map_err(|_| INVALID_NAMESPACE)
}

/// The user name is `tenant/namespace` with a token, `tenant/namespace/user` with a password, or any other name
/// with either.
fn split_name(name: &str) -> Result<(Option<NamespaceName>, Option<&str>), &'static str> {
    NamespaceName::split_login(name).map_err(|_| INVALID_NAMESPACE)
}

fn plain(message: &str) -> Result<Presented, &'static str> {
    let [role, name, password] = message.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err("a PLAIN message must have three fields");
    };
    let (namespace, user) = split_name(name)?;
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
