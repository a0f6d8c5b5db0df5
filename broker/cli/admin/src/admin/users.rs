//! `geminga admin users` and `geminga admin tokens`.

use super::mosquitto_users;
use super::operands::Tenant;
use crate::input;
use crate::output::{Column, table};
use crate::refusal::{unless, unless_unsupported};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{some_of, text, time};
use anyhow::{Context as _, Result};
use geminga_api::acls::PatternType;
use geminga_api::users::{NewPassword, NewSecret, Revocation, RevokedToken, UserRights, UserSummary};
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

/// More than the longest password or token.
const SECRET_BYTES_MAX: u64 = 32 << 10;

#[derive(clap::Args, Clone, Debug)]
pub struct User {
    #[command(flatten)]
    tenant: Tenant,
    /// The user's name.
    name: String,
}

#[derive(clap::Args, Clone, Debug)]
pub struct WithPassword {
    #[command(flatten)]
    user: User,
    /// File whose first line is the password, or `-` for standard input.
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
pub struct AccessKey {
    #[command(flatten)]
    user: User,
    /// The id of the access key.
    key: String,
}

impl AccessKey {
    fn resource(&self) -> Resource {
        Resource::user(&self.user.tenant.tenant, &self.user.name).at("accessKeys").named(&self.key)
    }
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the users of a tenant.
    #[command(alias = "ls")]
    List(Tenant),
    /// Create a user. It has the grants and ACLs of its name, which the command lists.
    Create(WithPassword),
    /// Replace a user's password, and end its connections.
    SetPassword(WithPassword),
    /// Delete a user, and end its connections. Its grants and ACLs stay, but not its role as an administrator.
    #[command(alias = "rm")]
    Delete(User),
    /// Create the users of a Mosquitto password file, with their passwords. Existing users stay as they are.
    ImportMosquitto {
        #[command(flatten)]
        tenant: Tenant,
        /// The file that Mosquitto's `password_file` names.
        file: PathBuf,
    },
    /// Add or replace an access key, with which RocketMQ clients sign their requests.
    SetAccessKey {
        #[command(flatten)]
        access_key: AccessKey,
        /// File whose first line is the secret key, or `-` for standard input.
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
    /// Delete an access key, and end its connections.
    DeleteAccessKey(AccessKey),
}

/// Reads the first line of a file. Secrets are not arguments, which other users of the machine can see.
pub(super) fn read_secret(path: &Path) -> Result<String> {
    let failed = || format!("cannot read {}", path.display());
    // A terminal does not end its input after the line.
    let mut reader = BufReader::new(input::open(Some(path))?.0.take(SECRET_BYTES_MAX));
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).with_context(failed)?;
    if line.starts_with(&[0xff, 0xfe]) || line.starts_with(&[0xfe, 0xff]) {
        reader.read_to_end(&mut line).with_context(failed)?;
    }
    geminga_common::text::first_line(&line).with_context(failed)
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        let (method, User { tenant: Tenant { tenant }, name }, password_file, outcome) = match self {
            Self::List(Tenant { tenant }) => {
                let columns: &[Column<UserSummary>] = &[
                    ("NAME", |it| text(&it.name)),
                    ("ROLE", |it| text(&it.role)),
                    ("ADMINISTRATOR", |it| text(it.is_administrator)),
                    ("ITERATIONS", |it| text(&it.iterations)),
                    ("ACCESS KEYS", |it| text(&it.access_keys)),
                ];
                return out
                    .list(&client.get::<Vec<_>>(&Resource::tenant(&tenant).at("users")).await?, columns);
            }
            Self::ImportMosquitto { tenant, file } => {
                return mosquitto_users::import(session, &tenant.tenant, &file).await;
            }
            Self::SetAccessKey { access_key: id, secret_file } => {
                client
                    .write(Method::PUT, &id.resource(), &NewSecret { secret: read_secret(&secret_file)? })
                    .await?;
                return out.done(format_args!("Set the access key of {}.", id.resource().label));
            }
            Self::DeleteAccessKey(id) => {
                client.call(Method::DELETE, &id.resource()).await?;
                return out.done(format_args!("Deleted the access key of {}.", id.resource().label));
            }
            Self::Create(it) => (Method::PUT, it.user, Some(it.password_file), "Created"),
            Self::SetPassword(it) => {
                (Method::POST, it.user, Some(it.password_file), "Changed the password of")
            }
            Self::Delete(user) => (Method::DELETE, user, None, "Deleted"),
        };
        let user = Resource::user(&tenant, &name);
        let mut remark = String::new();
        if method != Method::POST {
            // Release 0.3 lacks the route.
            let rights = unless_unsupported(client.get(&user.at("rights")).await);
            let rights = unless(StatusCode::NOT_FOUND, rights)?.flatten();
            remark = rights.map(|it| describe_rights(&it, method == Method::DELETE)).unwrap_or_default();
        }
        match password_file {
            Some(path) => {
                client
                    .write(
                        method,
                        &user,
                        &NewPassword { password: Some(read_secret(&path)?), mosquitto_hash: None },
                    )
                    .await?
            }
            None => client.call(method, &user).await?,
        }
        out.done(format_args!("{outcome} {}.{remark}", user.label))
    }
}

/// Sentences about the rights that a name had before its user was created or deleted.
fn describe_rights(rights: &UserRights, is_deleted: bool) -> String {
    let mut sentences = match (rights.is_administrator, is_deleted) {
        (false, _) => "",
        (true, false) => " It administers the tenant, whose administrators already included it.",
        (true, true) => " Its role and its name no longer administer the tenant.",
    }
    .to_owned();
    let mut rules = Vec::new();
    for (namespace, acls) in &rights.acls {
        rules.extend(acls.iter().map(|acl| {
            let effect = if acl.deny { "deny " } else { "" };
            let prefix = if acl.pattern == PatternType::Prefixed { " prefix" } else { "" };
            format!(
                "{effect}{} on {}{prefix} {} in {namespace}",
                text(acl.operation),
                text(acl.resource),
                acl.name
            )
        }));
    }
    if !rules.is_empty() {
        let subject =
            if is_deleted { "These grants and ACLs stay" } else { "It already has these grants and ACLs" };
        sentences += &format!(" {subject}: {}.", some_of(rules));
    }
    sentences
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum TokenVerb {
    /// Refuse one token from now on, and end its connections.
    Revoke {
        /// File with the token, or `-` for standard input.
        file: PathBuf,
    },
    /// List the revoked tokens.
    Revoked,
    /// Make a revoked token valid again.
    Restore {
        /// Its id in the list.
        id: String,
    },
}

impl TokenVerb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let all = Resource::cluster("revokedTokens");
        match self {
            Self::Revoke { file } => {
                let id: String =
                    client.exchange(Method::POST, &all, &Revocation { token: read_secret(&file)? }).await?;
                out.show(&json!({ "id": id }), || {
                    format!("Revoked the token. Its id is {}.", crate::output::escape(&id))
                })
            }
            Self::Revoked => {
                let tokens: BTreeMap<String, RevokedToken> = client.get(&all).await?;
                let columns: &[Column<(String, RevokedToken)>] = &[
                    ("ID", |(name, _)| text(name)),
                    ("SUBJECT", |(_, it)| text(&it.subject)),
                    ("EXPIRES", |(_, it)| time(it.expires_ms)),
                ];
                out.show(&json!(tokens), || table(tokens, columns))
            }
            Self::Restore { id } => {
                client.call(Method::DELETE, &all.named(&id)).await?;
                out.done("The token is valid again.")
            }
        }
    }
}
