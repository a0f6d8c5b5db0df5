//! The lines that `produce` reads, and the JSON form of a message, which `consume` writes too.

use crate::error::coded;
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use geminga_api::ValueEncoding;
use geminga_common::error::Code;
use geminga_common::text::{self, TextError};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

/// The longest line, in bytes. The broker's limit on a message is usually lower.
const LINE_BYTES_MAX: usize = 16 << 20;
const BUFFER_BYTES: usize = 64 << 10;

/// How a message is written as a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub(crate) enum Format {
    /// The line is the message's value.
    #[default]
    Lines,
    /// The line is a JSON object with `value`, and optionally `key`, `properties`, `eventTime` and `encoding`.
    Json,
}

/// One message of the input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Record {
    /// The line number, from 1.
    pub(crate) line: u64,
    pub(crate) key: Option<String>,
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) event_time: Option<u64>,
    pub(crate) value: Vec<u8>,
    /// The message is a tombstone, and `value` is empty.
    pub(crate) is_null: bool,
}

/// A line that could not be read, parsed or published.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct LineError {
    pub(crate) line: u64,
    pub(crate) code: Code,
    pub(crate) reason: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an object with a value")]
struct JsonLine<'a> {
    key: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    event_time: Option<u64>,
    #[serde(borrow)]
    value: &'a RawValue,
    encoding: Option<ValueEncoding>,
    /// The broker assigns a new id and publish time.
    #[serde(default, rename = "id")]
    _id: IgnoredAny,
    #[serde(default, rename = "publishTime")]
    _publish_time: IgnoredAny,
}

/// Opens a file, or standard input for `-` or no path. Also returns the size of a regular file.
#[allow(clippy::disallowed_methods)] // a user's file, outside any simulation
pub(crate) fn open(path: Option<&Path>) -> Result<(Box<dyn Read + Send>, Option<u64>)> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok((Box::new(io::stdin()), None));
    };
    let opened = std::fs::File::open(path).and_then(|file| Ok((file.metadata()?, file)));
    let (metadata, file) = opened
        .map_err(|error| coded(Code::BAD_REQUEST, format_args!("cannot read {}: {error}", path.display())))?;
    Ok((Box::new(file), metadata.is_file().then_some(metadata.len())))
}

/// Reads a whole input of at most `bytes_max`, and decodes it with a function of [`text`].
pub(crate) fn read<T>(path: &Path, bytes_max: u64, decode: fn(&[u8]) -> Result<T, TextError>) -> Result<T> {
    let failed = |cause: &dyn Display| {
        coded(Code::BAD_REQUEST, format_args!("cannot read {}: {cause}", path.display()))
    };
    let mut bytes = Vec::new();
    open(Some(path))?.0.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| failed(&error))?;
    if bytes.len() as u64 > bytes_max {
        return Err(failed(&format_args!("it has more than {bytes_max} bytes")));
    }
    decode(&bytes).map_err(|error| failed(&error))
}

/// Splits the input into messages. Skips a byte-order mark and blank lines, and accepts CRLF.
pub(crate) struct Records<R> {
    reader: BufReader<R>,
    format: Format,
    line: u64,
    buffer: Vec<u8>,
    pub(crate) bytes_read: u64,
}

impl<R: Read> Records<R> {
    pub(crate) fn new(reader: R, format: Format) -> Self {
        let reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        Self { reader, format, line: 0, buffer: Vec::new(), bytes_read: 0 }
    }

    /// Whether the next message can be read without waiting for more input.
    pub(crate) fn is_ready(&self) -> bool {
        self.reader.buffer().trim_ascii_start().contains(&b'\n')
    }

    fn read(&mut self) -> Result<Option<Record>, String> {
        loop {
            self.buffer.clear();
            self.line += 1;
            let read = (&mut self.reader).take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut self.buffer);
            match read.map_err(|error| error.to_string())? {
                0 => return Ok(None),
                length if length > LINE_BYTES_MAX => return Err("it exceeds the limit of 16 MiB".to_owned()),
                length => self.bytes_read += length as u64,
            }
            let text = match &self.buffer[..] {
                [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if self.line == 1 => {
                    return Err("the input is UTF-16; convert it to UTF-8".to_owned());
                }
                first if self.line == 1 => text::strip_bom(first),
                text => text,
            };
            let text = text.strip_suffix(b"\n").unwrap_or(text);
            let text = text.strip_suffix(b"\r").unwrap_or(text);
            match self.format {
                _ if text.trim_ascii().is_empty() => {}
                Format::Lines => {
                    return Ok(Some(Record { line: self.line, value: text.to_vec(), ..Record::default() }));
                }
                Format::Json => return parse_json(text, self.line).map(Some),
            }
        }
    }
}

impl<R: Read> Iterator for Records<R> {
    type Item = Result<Record, LineError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read()
            .map_err(|reason| LineError { line: self.line, code: Code::BAD_REQUEST, reason })
            .transpose()
    }
}

fn parse_json(text: &[u8], line: u64) -> Result<Record, String> {
    // Serde would also read an array as the list of a struct's fields.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err("it is not a JSON object".to_owned());
    }
    let invalid = |error: serde_json::Error| {
        format!("invalid JSON: {:.200}", error.to_string().replace(" line 1 ", " "))
    };
    let JsonLine { key, properties, event_time, value, encoding, .. } =
        serde_json::from_slice(text).map_err(invalid)?;
    let string = value.get().starts_with('"').then(|| serde_json::from_str::<String>(value.get()));
    let is_null = value.get() == "null";
    let value = match (string.transpose().map_err(invalid)?, encoding) {
        (None, _) if is_null => Vec::new(),
        (string, Some(ValueEncoding::Base64)) => {
            string.and_then(|it| STANDARD.decode(it).ok()).ok_or("the value is not valid base64")?
        }
        (Some(string), _) => string.into_bytes(),
        (None, _) => value.get().into(),
    };
    Ok(Record { line, key, properties: properties.unwrap_or_default(), event_time, value, is_null })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::Message;
    use crate::units::tests::seeded;
    use proptest::prelude::*;

    fn first(input: &[u8], format: Format) -> Result<Record, LineError> {
        Records::new(input, format).next().unwrap()
    }

    #[test]
    fn a_value_that_is_not_a_string_is_sent_as_written() {
        assert_eq!(
            first(br#"{"value": {"b": 1.50, "a": []}}"#, Format::Json).unwrap().value,
            br#"{"b": 1.50, "a": []}"#
        );
        assert!(first(br#"{"key": "k", "value": null}"#, Format::Json).unwrap().is_null);
    }

    #[test]
    fn a_malformed_line_is_named() {
        for (text, reason) in [
            (r#"["k", null, null, "v", null]"#, "not a JSON object"),
            (r#"{"key": "k"}"#, "missing field `value`"),
            (r#"{"value": "v", "kye": "k"}"#, "unknown field `kye`"),
            (r#"{"value": "v"} x"#, "trailing characters at column 16"),
            (r#"{"value": "?", "encoding": "base64"}"#, "base64"),
        ] {
            let error = first(format!("\n \r\n{text}").as_bytes(), Format::Json).unwrap_err();
            assert!(error.line == 3 && error.reason.contains(reason), "{error:?}");
        }
        assert!(first(b"\xff\xfea\0", Format::Lines).unwrap_err().reason.contains("UTF-16"));
        let endless = Records::new(io::repeat(b'x'), Format::Lines).next().unwrap();
        assert!(endless.unwrap_err().reason.contains("16 MiB"));
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn line_ends_and_blank_lines_do_not_change_the_values(
            lines in prop::collection::vec((" ?[!-~é]\\PC{0,20}", "\r?\n( ?\r?\n){0,2}"), 1..20),
            bom in "\u{feff}?",
            has_final_newline: bool,
        ) {
            let mut input = lines.iter().fold(bom, |input, (value, end)| input + value + end);
            input.truncate(input.len() - if has_final_newline { 0 } else { lines[lines.len() - 1].1.len() });
            let values: Vec<_> = Records::new(input.as_bytes(), Format::Lines).map(|it| it.unwrap().value).collect();
            prop_assert_eq!(values, lines.into_iter().map(|(value, _)| value.into_bytes()).collect::<Vec<_>>());
        }

        #[test]
        fn produce_reads_what_consume_writes(
            key: Option<String>,
            properties in prop::collection::btree_map(any::<String>(), any::<String>(), 0..3),
            event_time: Option<u64>,
            value in prop_oneof![any::<Vec<u8>>(), "(?s).*".prop_map(String::into_bytes)],
            cut: prop::sample::Index,
        ) {
            let record = Record { line: 1, key: key.clone(), properties: properties.clone(), event_time, value: value.clone(), is_null: false };
            let message = Message { id: "1:2:-1".to_owned(), publish_time: 5, event_time, key, properties, value: Some(value) };
            let line = message.json().unwrap().into_bytes();
            prop_assert_eq!(first(&line, Format::Json), Ok(record));
            prop_assert!(first(&line[..1 + cut.index(line.len() - 1)], Format::Json).is_err());
        }
    }
}
