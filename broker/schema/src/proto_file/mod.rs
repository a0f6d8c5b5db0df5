//! Protobuf schemas of subjects: one `.proto` file, as text or as a base64 `FileDescriptorProto`.
//!
//! | Module | Contents |
//! |---|---|
//! | `limits` | refuses input that could exhaust the compiler's stack or break its assumptions |
//! | `builtin` | the files that clients import without a reference |
//! | `options` | removes the options of a file that uses undefined ones |
//! | `print` | writes a compiled file as text |
//! | `compatibility` | Confluent's rules for changes |

mod builtin;
mod compatibility;
mod limits;
mod options;
mod print;
#[cfg(test)]
mod tests;

use crate::avro::{Budget, Unreadable};
use crate::error::excerpt;
use crate::protobuf_names::Names;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::FileDescriptor;
use prost_types::FileDescriptorProto;
use protox::file::{File, FileResolver, GoogleFileResolver};
use std::collections::HashMap;
use std::sync::Arc;

/// The name of the compiled file, as in Confluent's registry.
const NAME: &str = "default";

/// The most statements and blocks of a new schema with its imports. The compiler needs about a kilobyte for each.
const STATEMENTS_MAX: usize = 40_000;

/// A valid file.
pub(crate) struct ProtoFile {
    descriptor: FileDescriptor,
    /// The text that was given, if it was no descriptor.
    source: Option<String>,
    printed: String,
    /// It was compiled without its options, because one is not defined.
    lacks_options: bool,
}

/// The texts of the files that can be imported, by their paths. Nothing is read from disk.
type Imports = Arc<HashMap<String, String>>;

struct Sources {
    compiled: File,
    imports: Imports,
    drops_options: bool,
}

fn parse(name: &str, text: &str) -> Result<File, protox::Error> {
    limits::check_text(text).map_err(protox::Error::new)?;
    let mut descriptor = FileDescriptorProto::from(File::from_source(name, text)?);
    limits::check_maps(&descriptor.message_type).map_err(protox::Error::new)?;
    descriptor.source_code_info = None;
    Ok(descriptor.into())
}

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let file = if name == NAME {
            self.compiled.clone()
        } else if let Some(text) = self.imports.get(name).cloned().or_else(|| builtin::source(name)) {
            parse(name, &text)?
        } else {
            return GoogleFileResolver::new().open_file(name);
        };
        Ok(if self.drops_options { options::remove(file.into()).into() } else { file })
    }
}

fn link(compiled: File, imports: &Imports, drops_options: bool) -> Result<FileDescriptor, String> {
    let mut compiler =
        protox::Compiler::with_file_resolver(Sources { compiled, imports: imports.clone(), drops_options });
    let pool = compiler.open_file(NAME).map_err(excerpt)?.descriptor_pool();
    pool.get_file_by_name(NAME).ok_or_else(|| "the file is empty".to_owned())
}

fn decode(mut encoded: Vec<u8>) -> Result<File, String> {
    crate::protobuf::check_size(&encoded)?;
    limits::check_maps(&FileDescriptorProto::decode(&encoded[..]).map_err(excerpt)?.message_type)?;
    // The last value of a field counts. Encoding the descriptor again would lose its custom options.
    encoded.extend(FileDescriptorProto { name: Some(NAME.into()), ..Default::default() }.encode_to_vec());
    File::decode_file_descriptor_proto(&encoded[..]).map_err(excerpt)
}

/// Applies the limits that a stored schema may exceed. Other faults are left to the compiler.
pub(crate) fn check_new(schema: &str, imports: &[(String, String)]) -> Result<(), String> {
    let mut names = Names::default();
    let mut statements = 0;
    for text in imports.iter().map(|(_, text)| text.as_str()).chain([schema]) {
        let encoded = STANDARD.decode(text);
        statements += match &encoded {
            Ok(encoded) => crate::protobuf::count_messages(encoded, 0),
            Err(_) => limits::check_text(text).unwrap_or(0),
        };
        if statements > STATEMENTS_MAX {
            return Err(format!("with its imports, it has more than {STATEMENTS_MAX} statements and blocks"));
        }
        let file = match encoded {
            Ok(encoded) => decode(encoded).ok(),
            Err(_) => parse(NAME, text).ok(),
        };
        file.map_or(Ok(()), |file| names.add(file.file_descriptor_proto()))?;
    }
    Ok(())
}

/// Whether a schema may import this file without a reference.
pub(crate) fn is_built_in(path: &str) -> bool {
    builtin::source(path).is_some() || GoogleFileResolver::new().open_file(path).is_ok()
}

/// A file as a base64 `FileDescriptorProto`.
pub(crate) fn serialize(file: &FileDescriptor) -> String {
    STANDARD.encode(file.encode_to_vec())
}

impl ProtoFile {
    /// `imports` has the path and the text of each file that it imports, directly or not.
    pub(crate) fn compile(schema: &str, imports: Vec<(String, String)>) -> Result<Self, String> {
        let imports = Arc::new(imports.into_iter().collect());
        let (text, is_source) = match STANDARD.decode(schema) {
            _ if schema.trim().is_empty() => return Err("it is empty".into()),
            // Only the text is stored, so it is the text that must be valid.
            Ok(encoded) => {
                let file = decode(encoded)?;
                let linked = link(file.clone(), &imports, false).or_else(|_| link(file, &imports, true))?;
                (print::file(&linked)?, false)
            }
            Err(_) => (schema.to_owned(), true),
        };
        let file = parse(NAME, &text).map_err(|error| excerpt(format!("{error:?}")))?;
        // Confluent's registry does not look up options, so files often use one without its import.
        let (descriptor, lacks_options) = match link(file.clone(), &imports, false) {
            Ok(descriptor) => (descriptor, false),
            Err(_) => (link(file, &imports, true)?, true),
        };
        let source = (is_source || lacks_options).then_some(text);
        Ok(Self { printed: print::file(&descriptor)?, descriptor, source, lacks_options })
    }

    pub(crate) fn text(&self) -> &str {
        self.source.as_ref().unwrap_or(&self.printed)
    }

    /// A text that is the same for all notations of the file, if its options are defined.
    pub(crate) fn identity(&self) -> &str {
        if self.lacks_options { self.text() } else { &self.printed }
    }

    pub(crate) fn serialized(&self) -> String {
        serialize(&self.descriptor)
    }

    pub(crate) fn into_descriptor(self) -> FileDescriptor {
        self.descriptor
    }

    pub(crate) fn can_read(&self, writer: &Self, budget: &mut Budget) -> Result<(), Unreadable> {
        compatibility::can_read(&self.descriptor, &writer.descriptor, budget)
    }
}
