//! Prints results as tables or JSON. Names and payloads come from clients, so all text is escaped here.

use anyhow::{Context as _, Result};
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::io::{self, Write as _};

/// The format of a command's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum Output {
    /// Tables and sentences.
    #[default]
    Table,
    /// One JSON document.
    Json,
}

/// A column: its heading, the dotted path of its field (empty for the whole row), and its format. A missing
/// field is shown as `-`.
pub(crate) type Column = (&'static str, &'static str, fn(&Value) -> String);

impl Output {
    /// Prints `value` as JSON, or else the text that `render` has already escaped.
    pub(crate) fn show(self, value: &impl Serialize, render: impl FnOnce() -> String) -> Result<()> {
        let text = match self {
            Self::Table => render(),
            Self::Json => escape_json(serde_json::to_string_pretty(value)?),
        };
        print((text + "\n").as_bytes()).map(drop)
    }

    /// Prints an array.
    pub(crate) fn list(self, rows: &Value, columns: &[Column]) -> Result<()> {
        self.show(rows, || table(items(rows), columns))
    }

    /// Reports a change that has no other result.
    pub(crate) fn done(self, sentence: impl Display) -> Result<()> {
        let sentence = sentence.to_string();
        self.show(&json!({ "result": sentence }), || escape(&sentence).into_owned())
    }
}

/// Writes to standard output and flushes it. Returns false if the reader has closed the pipe.
pub(crate) fn print(bytes: &[u8]) -> Result<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("writing to standard output"),
    }
}

/// Prints a line that is not part of the result to standard error.
pub(crate) fn note(text: impl Display) {
    let _stderr_may_be_closed = writeln!(io::stderr(), "{}", escape(&text.to_string()));
}

/// The elements of an array; none for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Turns a map of objects into an array, in which each object has its key as `name`. Other values become
/// `value`.
pub(crate) fn named_items(map: &Value) -> Vec<Value> {
    let named = |(name, value): (&String, &Value)| {
        let mut row = if value.is_object() { value.clone() } else { json!({ "value": value }) };
        row["name"] = json!(name);
        row
    };
    map.as_object().into_iter().flatten().map(named).collect()
}

fn cell(row: &Value, (_, path, format): &Column) -> String {
    let value = path.split_terminator('.').fold(row, |value, field| &value[field]);
    let text = if value.is_null() { String::new() } else { format(value) };
    if text.is_empty() { "-".to_owned() } else { text }
}

/// One line per row, below the headings.
pub(crate) fn table(rows: &[Value], columns: &[Column]) -> String {
    let head = columns.iter().map(|column| column.0.to_owned()).collect();
    let rows = rows.iter().map(|row| columns.iter().map(|column| cell(row, column)).collect());
    grid(std::iter::once(head).chain(rows))
}

/// One line per field of a single object.
pub(crate) fn details(object: &Value, fields: &[Column]) -> String {
    grid(fields.iter().map(|field| vec![format!("{}:", field.0), cell(object, field)]))
}

/// A table that follows other output, or nothing if it has no rows.
pub(crate) fn section(rows: &[Value], columns: &[Column]) -> String {
    if rows.is_empty() { String::new() } else { format!("\n\n{}", table(rows, columns)) }
}

/// Escapes the cells, and aligns them in columns without borders.
pub(crate) fn grid(rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for row in rows {
        table.add_row(row.iter().map(|cell| escape(cell)));
    }
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    table.trim_fmt()
}

/// Control characters, Unicode line and paragraph separators, and the marks that reorder text on screen.
#[must_use]
pub fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes text safe for one line of a terminal.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }
    let mut safe = String::with_capacity(text.len());
    text.chars().for_each(|c| if needs_escape(c) { safe.extend(c.escape_default()) } else { safe.push(c) });
    safe.into()
}

/// Escapes the characters that JSON allows in a string but a terminal interprets. The value stays the same.
pub(crate) fn escape_json(json: String) -> String {
    let is_unsafe = |c| c >= '\u{7f}' && needs_escape(c);
    if !json.contains(is_unsafe) {
        return json;
    }
    json.chars().fold(String::new(), |mut safe, c| {
        let _infallible =
            if is_unsafe(c) { write!(safe, "\\u{:04x}", u32::from(c)) } else { safe.write_char(c) };
        safe
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::tests::seeded;
    use crate::units::{size, text};
    use proptest::prelude::*;

    #[test]
    fn columns_are_aligned_and_an_unknown_value_is_not_zero() {
        let rows = json!([{ "name": "日本", "stats": { "size": 0 } }, { "name": "a\nb" }]);
        let shown = table(items(&rows), &[("NAME", "name", text), ("SIZE", "stats.size", size)]);
        assert_eq!(shown, "NAME  SIZE\n日本  0 B\na\\nb  -");
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn no_text_reaches_the_terminal_unescaped(text in "[\\x00-\\xa0\u{2028}-\u{202e}é]*") {
            prop_assert!(!grid([vec![text.clone()]].into_iter()).contains(needs_escape));
            let json = escape_json(json!(text).to_string());
            prop_assert!(!json.contains(needs_escape));
            prop_assert_eq!(serde_json::from_str::<String>(&json)?, text);
        }
    }
}
