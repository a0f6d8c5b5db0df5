//! The flags that all commands share, and the client and output format that result from them.

use crate::client::Client;
use crate::context::Contexts;
use crate::credentials::{CONNECTION, Credentials};
use crate::output::Output;
use anyhow::Result;

const DEFAULT_URL: &str = "http://127.0.0.1:8080";

/// The flags that select a broker.
#[derive(clap::Args, Clone, Debug)]
pub struct Connection {
    /// URL of the REST API of any broker, `http://` or `https://`. With this flag, the current context is not
    /// used. Default: the context's URL, or else `http://127.0.0.1:8080`.
    #[arg(long, value_name = "URL", global = true, help_heading = CONNECTION)]
    http: Option<String>,
    /// The saved context to use instead of the current one. Other flags override its values.
    #[arg(long, value_name = "NAME", global = true, help_heading = CONNECTION)]
    context: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
}

impl Connection {
    /// A context's credentials go to another URL only if both `--context` and `--http` are given.
    pub(crate) fn client(self) -> Result<Client> {
        let context = match (&self.context, &self.http) {
            (Some(name), _) => Some(Contexts::load()?.take(name)?),
            (None, Some(_)) => None,
            (None, None) => Contexts::load()?.take_current()?,
        };
        match context {
            Some(it) => Client::new(&self.http.unwrap_or(it.http), &self.credentials.or(it.credentials)),
            None => Client::new(self.http.as_deref().unwrap_or(DEFAULT_URL), &self.credentials),
        }
    }
}

/// The flags of every admin command that uses the REST API.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Format of the result.
    #[arg(
        long,
        short,
        value_enum,
        value_name = "FORMAT",
        default_value_t,
        global = true,
        display_order = 100
    )]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

impl Options {
    pub(crate) fn open(self) -> Result<Session> {
        Ok(Session { client: self.connection.client()?, out: self.output })
    }
}

/// What an admin command works with.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) out: Output,
}
