//! `geminga admin schemas`.

use super::scope::Topic;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::input;
use crate::output::{Column, escape};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{text, time};
use anyhow::Result;
use geminga_api::schemas::{CompatibilityResult, SchemaInfo, SchemaList, SchemaUpload, UploadedSchema};
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::json;
use std::path::PathBuf;

/// The size limit of a request body.
const DEFINITION_BYTES_MAX: u64 = 4 << 20;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the versions of a topic's schema.
    #[command(alias = "ls")]
    List(Topic),
    /// List the topics of a namespace that have a schema.
    Topics {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
    },
    /// Print a schema's definition, or its type if it has none.
    Get {
        #[command(flatten)]
        name: Topic,
        /// The version. Default: the latest.
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Add a version, if the topic's compatibility strategy allows it.
    Upload(Definition),
    /// Test whether `upload` would accept a schema. The exit status is not 0 if it is incompatible.
    Check(Definition),
    /// Delete all versions. Messages stay, but consumers may no longer be able to decode them.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        name: Topic,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub struct Definition {
    #[command(flatten)]
    name: Topic,
    /// The file with the definition, such as an Avro schema; `-` for standard input. Primitive types have none.
    file: Option<PathBuf>,
    /// The type, such as `avro`, `json`, `protobuf_native`, `string` or `int64`.
    #[arg(long = "type", value_name = "TYPE")]
    kind: String,
}

const COLUMNS: &[Column<SchemaInfo>] = &[
    ("VERSION", |it| text(it.version)),
    ("TYPE", |it| text(&it.kind)),
    ("CREATED", |it| time(it.timestamp)),
    ("PROPERTIES", |it| text(&it.properties)),
];

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List(Topic { topic }) => {
                let all: SchemaList = client.get(&Resource::schemas(&topic).at("schemas")).await?;
                if all.get_schema_responses.is_empty() {
                    // Tells an unknown topic from one without a schema.
                    crate::partitions::partitions(client, &topic).await?;
                }
                out.list(&all.get_schema_responses, COLUMNS)
            }
            Self::Topics { namespace } => {
                out.names("TOPIC", client.get(&Resource::namespace(&namespace).at("schemas")).await?)
            }
            Self::Get { name, version } => {
                let latest = Resource::schemas(&name.topic).at("schema");
                let schema: SchemaInfo =
                    client.get(&version.map_or(latest.clone(), |it| latest.at(it))).await?;
                let shown = if schema.data.is_empty() {
                    text(&schema.kind)
                } else {
                    schema.data.replace('\t', "    ")
                };
                out.show(&json!(schema), || shown.lines().map(escape).collect::<Vec<_>>().join("\n"))
            }
            Self::Upload(definition) => {
                let stored: UploadedSchema = definition.post(session, "schema").await?;
                let version = stored.version.version;
                let topic = &definition.name.topic;
                out.show(&stored.version, || {
                    escape(&format!("The schema is version {version} of {topic}.")).into()
                })
            }
            Self::Check(definition) => {
                let result: CompatibilityResult = definition.post(session, "compatibility").await?;
                if !result.compatibility {
                    return Err(coded(Code::INCOMPATIBLE_SCHEMA, text(&result.reason)));
                }
                out.show(&json!(result), || "The schema is compatible.".to_owned())
            }
            Self::Delete { name, consent } => {
                let resource = Resource::schemas(&name.topic).at("schema");
                client.call(Method::GET, &resource).await?;
                let action = format!("delete the {}", resource.label);
                consent.run(session, &action, Loss::Exactly(0), client.call(Method::DELETE, &resource)).await
            }
        }
    }
}

/// Reads a definition. Without a file, it is empty.
pub(super) fn read_definition(file: Option<&PathBuf>) -> Result<String> {
    file.map_or(Ok(String::new()), |path| {
        input::read(path, DEFINITION_BYTES_MAX, geminga_common::text::decode)
    })
}

impl Definition {
    async fn post<T: serde::de::DeserializeOwned>(&self, session: &Session, operation: &str) -> Result<T> {
        let definition = read_definition(self.file.as_ref())?;
        let schema = SchemaUpload {
            kind: self.kind.to_uppercase().replace('-', "_"),
            schema: Some(definition),
            properties: None,
        };
        session
            .client
            .exchange(Method::POST, &Resource::schemas(&self.name.topic).at(operation), &schema)
            .await
    }
}
