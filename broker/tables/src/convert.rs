//! Writes the messages that the broker sends into data files. A file ends with its day, or when the table gets new columns.

use crate::data_file::{DAY_MS, DataFileWriter};
use crate::decode::{self, Decoder, Source};
use crate::rows::Rows;
use crate::table::{Attempt, Table};
use anyhow::{Result, bail};
use geminga_proto_tables::{Answer, Definition, Message, Request, SchemaName, read_batch};
use iceberg::spec::{FormatVersion, serialize_data_file_to_json};
use std::collections::HashMap;
use std::rc::Rc;

/// The most schemas that are kept in memory, and the most bytes of their definitions. A parsed one is many times as large.
const SCHEMAS_MAX: usize = 128;
const SCHEMA_BYTES_MAX: usize = 2 << 20;

/// A schema, and the position of a message in it if it is a Protobuf file.
type DecoderKey = (SchemaName, Vec<usize>);

struct Conversion<'a> {
    table: Table<'a>,
    rows: Rows,
    file: Option<DataFileWriter<'a>>,
    finished: Vec<String>,
    sources: HashMap<SchemaName, Rc<Source>>,
    schema_bytes: usize,
    /// Each is bound to the table's current columns, or has the reason why it cannot be.
    decoders: HashMap<DecoderKey, Rc<Result<Decoder, String>>>,
    /// The highest schema id that the current batch can have.
    last_id: Option<u32>,
}

/// Returns the description of each file.
pub fn run(table: Table<'_>) -> Result<Vec<String>> {
    let broker = table.broker;
    broker.ask(&Request::Resume(table.progress()), &[])?;
    let mut conversion = Conversion {
        rows: Rows::new(table.metadata.current_schema())?,
        table,
        file: None,
        finished: Vec::new(),
        sources: HashMap::new(),
        schema_bytes: 0,
        decoders: HashMap::new(),
        last_id: None,
    };
    loop {
        let (_, batch) = broker.ask(&Request::Batch, &[])?;
        if batch.is_empty() {
            conversion.finish_file()?;
            return Ok(conversion.finished);
        }
        conversion.last_id = None;
        read_batch(&batch, |message| conversion.add(message))?;
    }
}

impl Conversion<'_> {
    fn add(&mut self, message: &Message<'_>) -> Result<()> {
        let decoder = match message.value.filter(|_| message.error.is_none()) {
            Some(value) => Some(self.decoder_of(message.schema_version, value)?),
            None => None,
        };
        let day = (message.publish_ms / DAY_MS) as i32;
        if self.file.as_ref().is_none_or(|file| file.day() != day) {
            self.finish_file()?;
            self.file = Some(DataFileWriter::new(&self.table, day)?);
        }
        self.rows.push(message, decoder.as_ref().map(|(decoder, value)| (&**decoder, *value)));
        if self.rows.is_full() { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.file.as_mut().map_or(Ok(()), |file| file.write(&self.rows.take(file.schema())?))
    }

    fn finish_file(&mut self) -> Result<()> {
        self.flush()?;
        if let Some(file) = self.file.take() {
            let partition_type = self.table.metadata.default_partition_type();
            self.finished.push(serialize_data_file_to_json(
                file.finish()?,
                partition_type,
                FormatVersion::V2,
            )?);
        }
        Ok(())
    }

    /// Also returns the value without the header of a registry serializer.
    fn decoder_of<'v>(
        &mut self,
        version: Option<u64>,
        value: &'v [u8],
    ) -> Result<(Rc<Result<Decoder, String>>, &'v [u8])> {
        let (name, mut value) = match (version, decode::registry_header(value)) {
            (Some(version), _) => (SchemaName::Version(version), value),
            (None, Some((id, rest))) if self.is_registered(id)? => (SchemaName::Id(id), rest),
            (None, _) => (SchemaName::Latest, value),
        };
        let source = self.source(name)?;
        let Some(path) = source.take_path(&mut value) else {
            return Ok((Rc::new(Err("the value names no message of its Protobuf file".to_owned())), value));
        };
        let key = (name, path);
        if let Some(decoder) = self.decoders.get(&key) {
            return Ok((decoder.clone(), value));
        }
        let decoder = Rc::new(match source.decoder(&key.1) {
            Ok(decoder) => self.bind(decoder)?,
            Err(reason) => Err(reason),
        });
        if self.decoders.len() >= SCHEMAS_MAX {
            self.decoders.clear();
        }
        self.decoders.insert(key, decoder.clone());
        Ok((decoder, value))
    }

    fn is_registered(&mut self, id: u32) -> Result<bool> {
        let name = SchemaName::Id(id);
        let may_exist = self.last_id.is_none_or(|last| id <= last) || self.sources.contains_key(&name);
        Ok(may_exist && !matches!(*self.source(name)?, Source::Plain(Definition::Bytes)))
    }

    fn source(&mut self, name: SchemaName) -> Result<Rc<Source>> {
        if let Some(source) = self.sources.get(&name) {
            return Ok(source.clone());
        }
        let (Answer::Schema(found), _) = self.table.broker.ask(&Request::Schema(name), &[])? else {
            bail!("unexpected answer")
        };
        self.last_id = found.last_id.or(self.last_id);
        if self.sources.len() >= SCHEMAS_MAX || self.schema_bytes >= SCHEMA_BYTES_MAX {
            self.sources.clear();
            self.decoders.clear();
            self.schema_bytes = 0;
        }
        self.schema_bytes += found.definition.size();
        let source = Rc::new(Source::new(found.definition));
        // An id that does not exist yet may be registered before a later batch.
        if !matches!(name, SchemaName::Id(id) if Some(id) > found.last_id) {
            self.sources.insert(name, source.clone());
        }
        Ok(source)
    }

    /// Finds the columns of a decoder's fields, and commits those that the table lacks.
    fn bind(&mut self, mut decoder: Decoder) -> Result<Result<Decoder, String>> {
        match decoder.bind(&self.table.metadata) {
            Ok(None) => return Ok(Ok(decoder)),
            Ok(Some(_)) => {}
            Err(reason) => return Ok(Err(reason)),
        }
        self.finish_file()?;
        self.table.reload()?;
        self.table.retry(|table| match decoder.bind(&table.metadata) {
            Ok(Some(schema)) => table.commit(table.builder().add_current_schema(schema)?),
            Ok(None) | Err(_) => Ok(Attempt::Done(())),
        })?;
        self.table.reload()?;
        self.rows = Rows::new(self.table.metadata.current_schema())?;
        self.decoders.clear();
        match decoder.bind(&self.table.metadata) {
            Ok(None) => Ok(Ok(decoder)),
            Ok(Some(_)) => bail!("the catalog has not kept the new columns"),
            Err(reason) => Ok(Err(reason)),
        }
    }
}
