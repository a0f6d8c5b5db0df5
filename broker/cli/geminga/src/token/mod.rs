//! `geminga token`: creates keys and JSON Web Tokens in the formats of Pulsar's `tokens` tool.
//!
//! | Module | Contents |
//! |---|---|
//! | `keys` | generates and parses keys, and signs tokens |
//! | `show` | prints a token's header and claims |

pub(crate) mod keys;
mod show;

use crate::failure;
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use geminga_common::clock::{Clock as _, SystemClock};
use geminga_common::error::Code;
use geminga_common::watched_files::File;
use keys::{Algorithm, Claims, SigningKey};
use std::fmt::Display;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Subcommands of `token`.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Command {
    /// Generate a secret key or a key pair for signing tokens. Existing files are never overwritten.
    CreateKey(CreateKeyArgs),
    /// Sign a token for a role, and print it.
    Create(CreateArgs),
    /// Print a token's header and claims, without verifying its signature.
    Show {
        /// File with the token. Default: standard input.
        file: Option<PathBuf>,
    },
}

/// Flags of `token create-key`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("key").required(true)))]
pub(crate) struct CreateKeyArgs {
    /// Write a secret key, as raw bytes, to this file. Brokers need it as `auth.token_secret_key_file`.
    #[arg(long, value_name = "FILE", group = "key")]
    secret_key_file: Option<PathBuf>,
    /// Write a private key, as PKCS#8 DER, to this file. Only `token create` needs it.
    #[arg(long, value_name = "FILE", group = "key", requires = "public_key_file")]
    private_key_file: Option<PathBuf>,
    /// Write the public key, as X.509 DER, to this file. Brokers need it as `auth.token_public_key_file`.
    #[arg(long, value_name = "FILE", conflicts_with = "secret_key_file")]
    public_key_file: Option<PathBuf>,
    /// Signature algorithm. Default: HS256 for a secret key, RS256 for a key pair.
    #[arg(long, value_enum, ignore_case = true)]
    algorithm: Option<Algorithm>,
}

/// Flags of `token create`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("key").required(true)))]
pub(crate) struct CreateArgs {
    /// The role that the token authenticates.
    #[arg(long, value_name = "ROLE", value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// Lifetime of the token, such as `10m`, `12h` or `30d`. Default: it never expires.
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    expires_in: Option<Duration>,
    /// The token's audience (claim `aud`).
    #[arg(long)]
    audience: Option<String>,
    /// Sign with this secret key: raw bytes.
    #[arg(long, value_name = "FILE", group = "key")]
    secret_key_file: Option<PathBuf>,
    /// Sign with this RSA or EC private key: PKCS#8, as DER or PEM.
    #[arg(long, value_name = "FILE", group = "key")]
    private_key_file: Option<PathBuf>,
    /// Signature algorithm. Default: the strongest that the key's size allows, as in Pulsar's tool.
    #[arg(long, value_enum, ignore_case = true)]
    algorithm: Option<Algorithm>,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    const LONGEST: Duration = Duration::from_secs(1000 * 366 * 24 * 3600);
    match humantime::parse_duration(text).map_err(|error| error.to_string())? {
        lifetime if (Duration::from_secs(1)..=LONGEST).contains(&lifetime) => Ok(lifetime),
        _ => Err("expected one second to 1000 years".to_owned()),
    }
}

/// Runs one subcommand of `geminga token`.
pub(crate) fn main(command: Command) -> Result<()> {
    let now = SystemClock::new().wall_ms() / 1000;
    let output = match command {
        Command::CreateKey(args) => create_key(&args)?,
        Command::Create(args) => create(&args, now)?,
        Command::Show { file } => show::show(file.as_deref(), now)?,
    };
    Ok(writeln!(std::io::stdout(), "{output}")?)
}

fn unusable(reason: impl Display) -> anyhow::Error {
    failure::coded(Code::TOKEN_UNUSABLE, reason)
}

fn create_key(args: &CreateKeyArgs) -> Result<String> {
    if let Some(path) = &args.secret_key_file {
        let algorithm = args.algorithm.unwrap_or(Algorithm::HS256);
        write_new(path, &keys::generate_secret(algorithm)?)?;
        return Ok(format!("wrote an {algorithm:?} secret key to {}", path.display()));
    }
    let (private_path, public_path) =
        args.private_key_file.as_ref().zip(args.public_key_file.as_ref()).expect("clap requires both");
    let algorithm = args.algorithm.unwrap_or(Algorithm::RS256);
    let pair = keys::generate_pair(algorithm)?;
    write_new(private_path, &pair.private)?;
    write_new(public_path, &pair.public).inspect_err(|_| discard(private_path))?;
    Ok(format!(
        "wrote an {algorithm:?} private key to {} and its public key to {}",
        private_path.display(),
        public_path.display()
    ))
}

/// Creates a file that only its owner can read. Fails if it exists.
fn write_new(path: &Path, bytes: &[u8]) -> Result<()> {
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::AlreadyExists => {
            unusable(format_args!("{} exists and was not changed. Choose another file", path.display()))
        }
        _ => unusable(format_args!("cannot write {}: {error}", path.display())),
    };
    let mut file =
        std::fs::File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(failed).inspect_err(|_| discard(path))
}

/// Removes a file that this command created, so that the command can be repeated after a failure.
#[allow(clippy::disallowed_methods)] // a command-line tool, never simulated
fn discard(path: &Path) {
    let _the_first_error_is_reported = std::fs::remove_file(path);
}

fn create(args: &CreateArgs, now: u64) -> Result<String> {
    let key = match (&args.secret_key_file, &args.private_key_file) {
        (Some(path), _) => File::read(path).and_then(|file| SigningKey::secret(&file)),
        (None, Some(path)) => File::read(path).and_then(|file| SigningKey::private(&file)),
        (None, None) => unreachable!("clap requires a key"),
    };
    let claims = Claims {
        aud: args.audience.as_deref(),
        exp: args.expires_in.map(|lifetime| now + lifetime.as_secs()),
        ..Claims::new(&args.subject)
    };
    key.map_err(unusable)?.sign(&claims, args.algorithm)
}
