//! JSON messages on a WebSocket.

use crate::error::coded;
use anyhow::Result;
use futures::{Stream, StreamExt as _};
use geminga_common::error::Code;
use serde::de::DeserializeOwned;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};

pub(crate) fn broken(error: Error) -> anyhow::Error {
    coded(Code::SERVICE_NOT_READY, format_args!("the connection to the broker failed: {error}"))
}

/// Waits for the broker's next message. The end of the connection is an error. Cancel-safe.
pub(crate) async fn receive<T: DeserializeOwned>(
    socket: &mut (impl Stream<Item = Result<Message, Error>> + Unpin),
) -> Result<T> {
    loop {
        match socket.next().await.unwrap_or(Err(Error::ConnectionClosed)).map_err(broken)? {
            Message::Text(text) => {
                return serde_json::from_str(&text).map_err(|error| {
                    coded(
                        Code::UNSUPPORTED_VERSION,
                        format_args!("unexpected message from the broker: {error}"),
                    )
                });
            }
            Message::Close(Some(frame)) => {
                let code = match frame.code {
                    CloseCode::Size => Code::MESSAGE_TOO_LARGE,
                    CloseCode::Policy => Code::AUTHORIZATION,
                    _ => Code::SERVICE_NOT_READY,
                };
                return Err(coded(code, format_args!("the broker closed the connection: {}", frame.reason)));
            }
            // The library answers pings.
            _ => {}
        }
    }
}
