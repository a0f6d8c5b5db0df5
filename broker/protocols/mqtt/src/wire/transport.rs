//! Opens and closes the two directions of a connection.

use super::reader::Reader;
use super::websocket;
use super::writer::{Output, Writer};
use crate::reason::Reason;
use geminga_broker_rpc::PeerStream;
use std::sync::Arc;
use std::time::Duration;

/// How long a connection that ends may take to write its last packets.
const LINGER: Duration = Duration::from_secs(2);

pub(crate) struct Wire {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    pub(crate) output: Arc<Output>,
}

impl Wire {
    pub(crate) fn new(stream: PeerStream) -> Self {
        let (read, write) = tokio::io::split(stream);
        let output = Arc::<Output>::default();
        Self { reader: Reader::new(read), writer: Writer::new(write, output.clone()), output }
    }

    /// Waits for the first byte of MQTT, after a WebSocket handshake if the client starts with an HTTP request.
    pub(crate) async fn negotiate(&mut self) -> Result<u8, Reason> {
        if self.reader.peek(1).await?[0] == b'G' {
            let mut length = 0;
            let answer = loop {
                let request = self.reader.peek(length + 1).await?;
                length = request.len();
                if let Some(answer) = websocket::handshake(request).transpose() {
                    break answer;
                }
            };
            self.output.push(|out| out.extend(answer.as_deref().unwrap_or(websocket::REFUSAL)));
            self.writer.flush().await?;
            answer?;
            self.reader.start_websocket(self.output.clone());
            self.writer.is_websocket = true;
        }
        Ok(self.reader.peek(1).await?[0])
    }

    /// Writes the queued packets and closes. It reads to the end, because unread input makes TCP reset the
    /// connection, and the peer could then lose those packets.
    pub(crate) async fn close(&mut self) {
        self.close_within(LINGER).await;
    }

    pub(crate) async fn close_within(&mut self, limit: Duration) {
        let both = async { tokio::join!(self.writer.close(), self.reader.discard()) };
        let _closed_anyway = tokio::time::timeout(limit, both).await;
    }
}
