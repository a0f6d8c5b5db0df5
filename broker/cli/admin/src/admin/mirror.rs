//! `geminga admin mirror`.

use super::scope::Namespace;
use super::users::read_secret;
use crate::error::coded;
use crate::input;
use crate::output::{Column, escape, table};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::Result;
use geminga_api::mirrors::{
    Mirror, MirrorItem, MirrorRegistry, MirrorSasl, MirrorSchemas, MirrorStatus, MirrorTls, MirrorTopic,
    Promotion,
};
use geminga_common::error::Code;
use geminga_common::text::to_utf8;
use reqwest::Method;
use serde_json::json;
use std::path::PathBuf;

const PEM_BYTES_MAX: u64 = 1 << 20;

#[derive(clap::Args, Clone, Debug)]
pub struct Source {
    #[command(flatten)]
    namespace: Namespace,
    /// Brokers of the source, separated by commas.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    source: Vec<String>,
    /// Regular expression for whole topic names. By default, all that do not start with `_`.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Regular expression for the groups whose offsets are copied. By default, all.
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Connect with TLS, and trust the CAs of the brokers' system. The next flags imply it.
    #[arg(long)]
    source_tls: bool,
    /// The CAs to trust instead, also for the registry.
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// Client certificate for the source.
    #[arg(long, value_name = "FILE", requires = "source_key_file")]
    source_cert_file: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "source_cert_file")]
    source_key_file: Option<PathBuf>,
    /// SASL mechanism.
    #[arg(long, value_parser = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"], requires = "source_user")]
    source_mechanism: Option<String>,
    /// SASL user name.
    #[arg(long, value_name = "NAME", requires_all = ["source_mechanism", "source_password_file"])]
    source_user: Option<String>,
    /// File whose first line is that user's password, or `-` for standard input.
    #[arg(long, value_name = "FILE", requires = "source_user")]
    source_password_file: Option<PathBuf>,
    /// URL of the source's Schema Registry. End it with `/contexts/.NAME` to copy that context.
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// User name for the registry.
    #[arg(long, value_name = "NAME", requires_all = ["registry", "registry_password_file"])]
    registry_user: Option<String>,
    /// File whose first line is that user's password.
    #[arg(long, value_name = "FILE", requires = "registry_user")]
    registry_password_file: Option<PathBuf>,
}

impl Source {
    fn body<'a>(&'a self) -> Result<Mirror> {
        let read = |path| {
            input::read(path, PEM_BYTES_MAX, |bytes| {
                Ok(String::from_utf8_lossy(&to_utf8(bytes)?).into_owned())
            })
        };
        let pem = |path: &'a Option<PathBuf>| path.as_deref().map(read).transpose();
        let secret = |path: &Option<PathBuf>| path.as_deref().map(read_secret).transpose();
        let uses_tls = self.source_tls || self.source_ca_file.is_some() || self.source_cert_file.is_some();
        let tls = MirrorTls {
            ca: pem(&self.source_ca_file)?,
            certificate: pem(&self.source_cert_file)?,
            key: pem(&self.source_key_file)?,
        };
        let login = self
            .source_mechanism
            .clone()
            .zip(self.source_user.clone())
            .zip(secret(&self.source_password_file)?);
        let username = self.registry_user.clone();
        let password = secret(&self.registry_password_file)?;
        Ok(Mirror {
            bootstrap_servers: self.source.clone(),
            topics: self.topics.clone(),
            groups: self.groups.clone(),
            tls: uses_tls.then_some(tls),
            sasl: login.map(|((mechanism, username), password)| MirrorSasl { mechanism, username, password }),
            schema_registry: self.registry.clone().map(|url| MirrorRegistry { url, username, password }),
        })
    }
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Start to copy topics, configs, group offsets and schemas, or replace the settings of the mirror.
    Start(Box<Source>),
    /// Show the topics with their state and lag. The exit status is not 0 if a topic, group or subject fails.
    Status(Namespace),
    /// Wait until topics have caught up, and let them take producers. Stop their producers and consumers first.
    ///
    /// The exit status is not 0 if anything was left behind. The other topics are promoted even then.
    Promote {
        #[command(flatten)]
        namespace: Namespace,
        /// Their Kafka names. By default, all topics of the mirror.
        topics: Vec<String>,
        /// Do not ask the source, for a fail-over. Records and offsets that are not copied yet are left behind.
        #[arg(long)]
        force: bool,
    },
    /// Stop copying, and forget the login. The topics stay as they are.
    Stop(Namespace),
}

fn render(status: &MirrorStatus) -> String {
    let columns: &[Column<MirrorTopic>] = &[
        ("TOPIC", |it| text(&it.name)),
        ("STATE", |it| text(it.state)),
        ("LAG", |it| text(it.lag)),
        ("REASON", |it| text(&it.reason)),
    ];
    let mut lines = Vec::new();
    if let Some(MirrorSchemas { subjects, pending }) = &status.schemas {
        lines.push(format!("Subjects: {subjects}, of which {pending} are still to be compared."));
    }
    for (items, verdict) in [(&status.failures, "Cannot copy"), (&status.skipped, "Skipped")] {
        let line = |it: &MirrorItem| format!("{verdict} {} {}: {}", text(it.kind), json!(it.name), it.reason);
        lines.extend(items.iter().map(line));
    }
    lines.extend(status.error.clone());
    lines.iter().fold(table(&status.topics, columns), |all, line| format!("{all}\n{}", escape(line)))
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let mirror = |it: &Namespace| Resource::namespace(&it.namespace).at("mirror");
        match self {
            Self::Start(source) => {
                client.write(Method::PUT, &mirror(&source.namespace), &source.body()?).await?;
                out.done(format_args!("Started the mirror of {}.", source.namespace.namespace))
            }
            Self::Status(namespace) => {
                let status: MirrorStatus = client.get(&mirror(&namespace)).await?;
                out.show(&json!(status), || render(&status))?;
                let topics = status.topics.iter().filter(|it| it.reason.is_some());
                match topics.count() + status.failures.len() + usize::from(status.error.is_some()) {
                    0 => Ok(()),
                    count => Err(coded(
                        Code::MIRROR_INCOMPLETE,
                        format!("the mirror has {}", plural(count as u64, "failure")),
                    )),
                }
            }
            Self::Promote { namespace, topics, force } => {
                let resource = mirror(&namespace).at("promote");
                let body = Promotion { topics, force };
                let names: Vec<String> = client.exchange(Method::POST, &resource, &body).await?;
                out.show(&json!(names), || format!("Promoted {}.", plural(names.len() as u64, "topic")))
            }
            Self::Stop(namespace) => {
                client.call(Method::DELETE, &mirror(&namespace)).await?;
                out.done(format_args!("Stopped the mirror of {}.", namespace.namespace))
            }
        }
    }
}
