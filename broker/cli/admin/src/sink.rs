//! The lines that `consume` writes to standard output.

use crate::input::Format;
use crate::output::{escape, escape_json, print};
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use geminga_api::ValueEncoding;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

/// A received message.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Message {
    pub(crate) id: String,
    pub(crate) publish_time: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) event_time: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) properties: BTreeMap<String, String>,
    /// `None` for a tombstone.
    #[serde(skip)]
    pub(crate) value: Option<Vec<u8>>,
}

impl Message {
    pub(crate) fn json(&self) -> Result<String> {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            message: &'a Message,
            value: Option<Cow<'a, str>>,
            #[serde(skip_serializing_if = "Option::is_none")]
            encoding: Option<ValueEncoding>,
        }
        let (value, encoding) = match self.value.as_deref().map(|bytes| (bytes, str::from_utf8(bytes))) {
            Some((_, Ok(text))) => (Some(text.into()), None),
            Some((bytes, Err(_))) => (Some(STANDARD.encode(bytes).into()), Some(ValueEncoding::Base64)),
            None => (None, None),
        };
        Ok(escape_json(serde_json::to_string(&Line { message: self, value, encoding })?))
    }
}

/// Buffers lines for standard output, and counts them against `--count`.
pub(crate) struct Sink {
    format: Format,
    /// Values are escaped on a terminal, and are written unchanged to a pipe or a file.
    is_terminal: bool,
    buffer: Vec<u8>,
    /// The number of messages that are still wanted.
    pub(crate) left: u64,
}

impl Sink {
    pub(crate) fn new(format: Format, count: Option<u64>) -> Self {
        Self {
            format,
            is_terminal: io::stdout().is_terminal(),
            buffer: Vec::new(),
            left: count.unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn push(&mut self, message: &Message) -> Result<()> {
        let value = message.value.as_deref().unwrap_or_default();
        match self.format {
            Format::Json => self.buffer.extend(message.json()?.as_bytes()),
            Format::Lines if self.is_terminal => {
                self.buffer.extend(escape(&String::from_utf8_lossy(value)).as_bytes())
            }
            Format::Lines => self.buffer.extend(value),
        }
        self.buffer.push(b'\n');
        self.left = self.left.saturating_sub(1);
        Ok(())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() >= 64 << 10
    }

    /// Writes the buffered lines. Returns false if the reader has closed the pipe.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        let is_open = print(&self.buffer)?;
        self.buffer.clear();
        Ok(is_open)
    }
}

/// Completes when the reader of standard output closes the pipe, so that `consume | head` ends although no further
/// message arrives. Never completes for a file.
pub(crate) async fn closed() {
    // The unchecked constructor leaves the descriptor blocking. It is only watched, never written.
    if let Ok(pipe) = io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked)
        && pipe.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
