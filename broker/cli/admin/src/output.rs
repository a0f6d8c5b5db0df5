//! Prints results as tables or JSON. Names and payloads come from clients, so all text is escaped here.

use anyhow::{Context as _, Result};
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::{Value, json};
use std::borrow::{Borrow, Cow};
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

/// A heading, and the text of a row's cell.
pub(crate) type Column<T> = (&'static str, fn(&T) -> String);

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
    pub(crate) fn list<T: Serialize>(self, rows: &[T], columns: &[Column<T>]) -> Result<()> {
        self.show(&json!(rows), || table(rows, columns))
    }

    /// Prints a list with one column.
    pub(crate) fn names(self, heading: &'static str, names: Vec<String>) -> Result<()> {
        self.list(&names, &[(heading, String::clone)])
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

fn cell<T>(row: &T, (_, format): &Column<T>) -> String {
    let text = format(row);
    if text.is_empty() { "-".to_owned() } else { text }
}

/// One line per row, below the headings.
pub(crate) fn table<T>(rows: impl IntoIterator<Item: Borrow<T>>, columns: &[Column<T>]) -> String {
    let head = columns.iter().map(|column| column.0.to_owned()).collect();
    let rows = rows.into_iter().map(|row| columns.iter().map(|column| cell(row.borrow(), column)).collect());
    grid(std::iter::once(head).chain(rows))
}

/// One line per field of a single object.
pub(crate) fn details<T>(object: &T, fields: &[Column<T>]) -> String {
    grid(fields.iter().map(|field| vec![format!("{}:", field.0), cell(object, field)]))
}

/// A table that follows other output, or nothing if it has no rows.
pub(crate) fn section<T>(rows: impl IntoIterator<Item: Borrow<T>>, columns: &[Column<T>]) -> String {
    let mut rows = rows.into_iter().peekable();
    if rows.peek().is_none() { String::new() } else { format!("\n\n{}", table(rows, columns)) }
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
        let columns: &[Column<(&str, Option<u64>)>] = &[("NAME", |it| text(it.0)), ("SIZE", |it| size(it.1))];
        let shown = table([("日本", Some(0)), ("a\nb", None)], columns);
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
