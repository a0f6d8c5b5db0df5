//! `geminga context`: named URLs and credentials. The file holds the paths of secrets, never their contents.

use crate::client::Client;
use crate::credentials::Credentials;
use crate::error::coded;
use crate::output::{Column, Output};
use crate::units::text;
use anyhow::{Context as _, Result, ensure};
use geminga_common::error::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Subcommands of `context`.
#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Save a context, or replace the one of this name. The first context becomes the current one.
    Add {
        /// Name of the context.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        /// URL of the REST API of any broker, `http://` or `https://`.
        #[arg(long, value_name = "URL")]
        http: String,
        #[command(flatten)]
        credentials: Credentials,
    },
    /// Make a context the current one, which commands use without --context or --http.
    Use {
        /// Name of the context.
        name: String,
    },
    /// List the contexts.
    #[command(alias = "ls")]
    List {
        /// Format of the result.
        #[arg(long, short, value_enum, value_name = "FORMAT", default_value_t)]
        output: Output,
    },
    /// Remove a context.
    #[command(alias = "rm")]
    Remove {
        /// Name of the context.
        name: String,
    },
}

#[derive(Serialize)]
struct Row {
    name: String,
    current: bool,
    http: String,
    credentials: Credentials,
}

const COLUMNS: &[Column<Row>] = &[
    ("NAME", |it| text(&it.name)),
    ("CURRENT", |it| text(it.current)),
    ("URL", |it| text(&it.http)),
    ("USER", |it| text(&it.credentials.user)),
    ("TOKEN FILE", |it| text(&it.credentials.token_file)),
    ("CERTIFICATE", |it| text(&it.credentials.tls_cert_file)),
];

impl Verb {
    pub(crate) fn run(self) -> Result<()> {
        let mut all = Contexts::load()?;
        let summary = match self {
            Self::List { output } => {
                let row = |(name, Context { http, credentials })| Row {
                    current: all.current.as_ref() == Some(&name),
                    name,
                    http,
                    credentials,
                };
                return output.list(&all.contexts.into_iter().map(row).collect::<Vec<_>>(), COLUMNS);
            }
            Self::Add { name, http, mut credentials } => {
                for path in credentials.paths() {
                    *path = std::path::absolute(&path)?;
                }
                // Report an invalid URL or an unreadable file now.
                Client::new(&http, &credentials)?;
                credentials.login()?;
                if all.contexts.is_empty() {
                    all.current = Some(name.clone());
                }
                let state =
                    if all.current.as_ref() == Some(&name) { " It is the current context." } else { "" };
                let summary = format!("Saved context {name}.{state}");
                all.contexts.insert(name, Context { http, credentials });
                summary
            }
            Self::Use { name } => {
                let summary = format!("Commands now go to {}.", all.get(&name)?.http);
                all.current = Some(name);
                summary
            }
            Self::Remove { name } => {
                all.take(&name)?;
                all.current.take_if(|current| *current == name);
                format!("Removed context {name}.")
            }
        };
        all.store()?;
        Output::Table.done(summary)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) http: String,
    #[serde(flatten)]
    pub(crate) credentials: Credentials,
}

/// The contents of `contexts.toml`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    current: Option<String>,
    contexts: BTreeMap<String, Context>,
}

impl Contexts {
    #[allow(clippy::disallowed_methods)] // a user's file, outside any simulation
    pub(crate) fn load() -> Result<Self> {
        let Some(path) = file() else { return Ok(Self::default()) };
        let failed = || format!("{}: reading {}", Code::CONFIG_UNREADABLE, path.display());
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => geminga_common::text::decode(&read.with_context(failed)?).with_context(failed)?,
        };
        toml::from_str(&text).map_err(|error| {
            let text =
                format_args!("{} is invalid: {}. Correct or delete it", path.display(), error.message());
            coded(Code::CONFIG_INVALID, text)
        })
    }

    fn get(&self, name: &str) -> Result<&Context> {
        self.contexts.get(name).ok_or_else(|| unknown(name))
    }

    pub(crate) fn take(&mut self, name: &str) -> Result<Context> {
        self.contexts.remove(name).ok_or_else(|| unknown(name))
    }

    pub(crate) fn take_current(mut self) -> Result<Option<Context>> {
        self.current.take().map(|name| self.take(&name)).transpose()
    }

    fn store(&self) -> Result<()> {
        let path = file();
        ensure!(path.is_some(), "{}: neither XDG_CONFIG_HOME nor HOME is set", Code::CONFIG_INVALID);
        let path = path.unwrap_or_default();
        replace(&path, &toml::to_string(self)?)
            .with_context(|| format!("{}: writing {}", Code::CONFIG_UNREADABLE, path.display()))
    }
}

fn unknown(name: &str) -> anyhow::Error {
    coded(Code::NOT_FOUND, format_args!("there is no context {name}. `geminga context list` shows the names"))
}

fn file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    Some(base.join("geminga/contexts.toml"))
}

/// Replaces a file atomically with one that only its owner can read.
#[allow(clippy::disallowed_methods)] // a user's file, outside any simulation
fn replace(path: &Path, text: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
