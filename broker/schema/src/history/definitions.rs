//! The schemas of a topic in a form that needs no registry, for the program that writes Iceberg tables.

use super::{History, available};
use crate::error::SchemaError;
use crate::subjects::{Format, Schema, with_parsed};
use crate::types::{SchemaData, SchemaType, SchemaVersion};
use crate::values::parse_avro;
use crate::{key_value, proto_file, protobuf};
use geminga_proto_tables::{Definition, FoundSchema, SchemaName};

impl History {
    /// Looks up the schema of some messages. Only failures that may pass are errors.
    pub async fn definition(&self, name: SchemaName) -> Result<FoundSchema, SchemaError> {
        let mut last_id = None;
        let definition = match name {
            SchemaName::Version(version) => {
                match self.registry.get(&self.topic, SchemaVersion(version)).await? {
                    Some(stored) => self.run(move || of_topic(&stored.schema)).await?,
                    None => Definition::Unusable(format!("the topic has no schema version {version}")),
                }
            }
            SchemaName::Id(id) => {
                last_id = Some(available(self.subjects.last_id().await)?.unwrap_or(0));
                self.definition_of_id(id).await?
            }
            SchemaName::Latest => self.latest_json().await?,
        };
        Ok(FoundSchema { definition, last_id })
    }

    async fn definition_of_id(&self, id: u32) -> Result<Definition, SchemaError> {
        if !self.may_read(id).await? {
            return Ok(Definition::Bytes);
        }
        Ok(match with_parsed(&self.subjects, id, of_subject).await {
            Ok(definition) => definition,
            Err(error) => {
                let reason = error.to_string();
                available::<()>(Err(error))?;
                Definition::Unusable(reason)
            }
        })
    }

    /// Only JSON can be read without knowing the writer's version.
    async fn latest_json(&self) -> Result<Definition, SchemaError> {
        let latest = self.registry.latest(&self.topic).await?;
        if let Some(stored) = latest.filter(|it| it.schema.schema_type == SchemaType::JSON) {
            return Ok(self.run(move || of_topic(&stored.schema)).await?);
        }
        let versions = available(self.subjects.versions(&self.subject, false).await)?.unwrap_or_default();
        let Some(latest) = versions.last() else { return Ok(Definition::Bytes) };
        match available(self.subjects.schema(latest.id).await)? {
            Some(schema) if schema.format == Format::Json => self.definition_of_id(latest.id).await,
            _ => Ok(Definition::Bytes),
        }
    }
}

fn avro(text: &[u8], references: &[(String, String)]) -> Result<String, String> {
    Ok(parse_avro(text, references)?.self_contained().ok_or("it is nested too deeply")?.to_string())
}

fn of_topic(schema: &SchemaData) -> Definition {
    let definition = match schema.schema_type {
        SchemaType::AVRO => avro(&schema.data, &[]).map(Definition::Avro),
        SchemaType::JSON => avro(&schema.data, &[]).map(Definition::JsonAsAvro),
        SchemaType::PROTOBUF_NATIVE => protobuf::root_descriptor(&schema.data).map(|message| {
            let descriptors = message.parent_pool().encode_to_vec();
            let file = message.parent_file().name().to_owned();
            Definition::Protobuf { descriptors, file, message: Some(message.full_name().to_owned()) }
        }),
        SchemaType::KEY_VALUE => key_value::parts(schema).map(|[_, value]| {
            let is_separated = schema.properties.get("kv.encoding.type").is_some_and(|it| it == "SEPARATED");
            match value.schema_type {
                SchemaType::KEY_VALUE => Definition::Bytes,
                _ if is_separated => of_topic(&value),
                _ => Definition::AfterKey(Box::new(of_topic(&value))),
            }
        }),
        SchemaType::NONE => Ok(Definition::Bytes),
        other if other.is_primitive() => Ok(Definition::Primitive(other.to_string())),
        _ => Ok(Definition::Bytes),
    };
    definition.unwrap_or_else(Definition::Unusable)
}

fn of_subject(schema: Schema, references: Vec<(String, String)>) -> Definition {
    let definition = match schema.format {
        Format::Avro => avro(schema.text.as_bytes(), &references).map(Definition::Avro),
        Format::Json => Ok(Definition::JsonSchema { text: schema.text, references }),
        Format::Protobuf => proto_file::ProtoFile::compile(&schema.text, references).map(|file| {
            let file = file.into_descriptor();
            let descriptors = file.parent_pool().encode_to_vec();
            Definition::Protobuf { descriptors, file: file.name().to_owned(), message: None }
        }),
    };
    definition.unwrap_or_else(Definition::Unusable)
}
