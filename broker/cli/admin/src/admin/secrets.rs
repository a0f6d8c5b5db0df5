//! `geminga admin secrets`.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Column, details, escape, note};
use crate::refusal::unless_unsupported;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::Result;
use geminga_api::users::SecretsStatus;
use geminga_common::error::Code;
use reqwest::Method;
use serde_json::json;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Count the stored secrets by their key, and list those that the broker cannot read.
    Status,
    /// Encrypt all stored secrets with the first key of `secrets_key_file`. Other keys can then be removed.
    Encrypt,
}

const FIELDS: &[Column<SecretsStatus>] = &[
    ("Keys, the current one first", |it| text(&it.keys)),
    ("Under the current key", |it| text(it.under_current_key)),
    ("Under older keys", |it| text(it.under_older_keys)),
    ("Not encrypted", |it| text(it.unencrypted)),
];

fn unreadable(status: &SecretsStatus) -> impl Iterator<Item = String> {
    status.unreadable.iter().map(|name| {
        format!("Cannot decrypt {}. Add its key to secrets_key_file, or set it again", escape(name))
    })
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let resource = Resource::cluster("secrets");
        let status: SecretsStatus = match self {
            Self::Status => client.get(&resource).await?,
            Self::Encrypt => client.exchange(Method::POST, &resource.at("encrypt"), &()).await?,
        };
        out.show(&json!(status), || {
            [details(&status, FIELDS)].into_iter().chain(unreadable(&status)).collect::<Vec<_>>().join("\n")
        })?;
        let missing = status.unreadable.len();
        if matches!(self, Self::Encrypt) && missing > 0 {
            return Err(coded(
                Code::CONFLICT,
                format_args!("the broker lacks the key of {}", plural(missing as u64, "secret")),
            ));
        }
        Ok(())
    }
}

/// Names each secret that the broker cannot decrypt, and returns their number.
pub(crate) async fn report_unreadable(client: &Client) -> Result<u64> {
    // A broker of release 0.3 lacks the route, and has no encrypted secrets.
    let status = unless_unsupported(client.get::<SecretsStatus>(&Resource::cluster("secrets")).await)?;
    Ok(status.iter().flat_map(unreadable).map(note).count() as u64)
}
