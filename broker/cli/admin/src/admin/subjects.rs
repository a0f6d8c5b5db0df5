//! `geminga admin subjects`: the schema registry of a namespace.

use super::schemas::read_definition;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::escape;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use crate::unknown_fields::WithUnknown;
use anyhow::Result;
use geminga_api::registry::{SubjectCompatibility, SubjectUpload, SubjectVersion};
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::PathBuf;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the subjects of a namespace.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
    },
    /// List the versions of a subject.
    Versions(Subject),
    /// Print a schema's definition.
    Get {
        #[command(flatten)]
        subject: Subject,
        /// The version. Default: the latest.
        #[arg(long, value_name = "N")]
        version: Option<u32>,
    },
    /// Add a version, if the subject's compatibility level allows it.
    Upload(Definition),
    /// Test whether `upload` would accept a schema. The exit status is not 0 if it is incompatible.
    Check(Definition),
    /// Soft delete all versions. Consumers can still look up their ids.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub struct Subject {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    namespace: NamespaceName,
    /// The subject, such as `orders-value`.
    name: String,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Definition {
    #[command(flatten)]
    subject: Subject,
    /// The file with the definition; `-` for standard input.
    file: PathBuf,
    #[command(flatten)]
    kind: GivenType,
}

/// The value of `--type`, unless it is the default.
#[derive(Clone, Debug)]
struct GivenType(Option<String>);

impl clap::Args for GivenType {
    fn augment_args(command: clap::Command) -> clap::Command {
        let flag = clap::Arg::new("kind").long("type").value_name("TYPE");
        let help = "The format of the definition. Without this flag, a file `*.proto` that is not JSON is `protobuf`";
        command.arg(flag.default_value("avro").value_parser(["avro", "protobuf", "json"]).help(help))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for GivenType {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let is_given = matches.value_source("kind") != Some(clap::parser::ValueSource::DefaultValue);
        Ok(Self(matches.get_one::<String>("kind").filter(|_| is_given).cloned()))
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Subject {
    fn below(&self, collection: &str) -> Resource {
        Resource::registry(&self.namespace).at(collection).named(&self.name)
    }
}

impl Definition {
    async fn post<T: DeserializeOwned>(&self, session: &Session, resource: &Resource) -> Result<T> {
        let name = self.file.to_string_lossy().to_lowercase();
        let schema = read_definition(Some(&self.file))?;
        let kind = match self.kind.0.as_deref() {
            Some(kind) => kind,
            None if name.ends_with(".proto") && serde_json::from_str::<Value>(&schema).is_err() => "protobuf",
            None => "avro",
        };
        let body = SubjectUpload::new(kind.to_uppercase(), schema);
        session.client.exchange(Method::POST, resource, &body).await
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        let versions = |subject: &Subject| subject.below("subjects").at("versions");
        match self {
            Self::List { namespace } => {
                out.names("SUBJECT", client.get(&Resource::registry(&namespace).at("subjects")).await?)
            }
            Self::Versions(subject) => {
                out.list(&client.get::<Vec<_>>(&versions(&subject)).await?, &[("VERSION", u64::to_string)])
            }
            Self::Get { subject, version } => {
                let version = version.map_or("latest".to_owned(), |it| it.to_string());
                let found: WithUnknown<SubjectVersion> = client.get(&versions(&subject).at(version)).await?;
                let shown = found.known.definition.schema.replace('\t', "    ");
                out.show(&found.to_json(), || shown.lines().map(escape).collect::<Vec<_>>().join("\n"))
            }
            Self::Upload(definition) => {
                let stored: WithUnknown<SubjectVersion> =
                    definition.post(session, &versions(&definition.subject)).await?;
                let SubjectVersion { version, id, .. } = &stored.known;
                out.show(&stored.to_json(), || {
                    format!("The schema is version {version}, and has the id {id}.")
                })
            }
            Self::Check(definition) => {
                let test =
                    definition.subject.below("compatibility/subjects").at("versions").with("verbose", true);
                let result: WithUnknown<SubjectCompatibility> = definition.post(session, &test).await?;
                if !result.known.is_compatible {
                    return Err(coded(Code::INCOMPATIBLE_SCHEMA, text(&result.known.messages)));
                }
                out.show(&result.to_json(), || "The schema is compatible.".to_owned())
            }
            Self::Delete { subject, consent } => {
                client.call(Method::GET, &versions(&subject)).await?;
                let action = format!("delete subject {:?} of {}", subject.name, subject.namespace);
                let resource = subject.below("subjects");
                consent.run(session, &action, Loss::Exactly(0), client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
