//! The client's end of a Kafka connection, for relays and mirrors.

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Mutex;

/// The largest response.
const FRAME_MAX: usize = 256 << 20;

pub(crate) type Input = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub(crate) type Output = Box<dyn AsyncWrite + Send + Sync + Unpin>;
/// The body of a response. Responses must be awaited in the order of their requests, and to their end.
pub(crate) type Pending = BoxFuture<'static, Result<Bytes>>;

pub(crate) struct Pipeline {
    input: Arc<Mutex<Input>>,
    output: Output,
    correlation_id: i32,
}

impl Pipeline {
    pub(crate) fn new(input: Input, output: Output) -> Self {
        Self { input: Arc::new(Mutex::new(input)), output, correlation_id: 0 }
    }

    /// Sends a request without waiting for the responses to earlier ones.
    pub(crate) async fn send(
        &mut self,
        (key, version): (ApiKey, i16),
        client_id: &str,
        body: &[u8],
    ) -> Result<Pending> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let client_id = &client_id[..client_id.floor_char_boundary(i16::MAX as usize)];
        let id = self.correlation_id;
        let tags = usize::from(key.request_header_version(version) >= 2);
        let mut head = Vec::with_capacity(16 + client_id.len());
        head.put_u32((10 + client_id.len() + tags + body.len()) as u32);
        [key as i16, version].into_iter().for_each(|field| head.put_i16(field));
        head.put_i32(id);
        head.put_u16(client_id.len() as u16);
        head.put_slice(client_id.as_bytes());
        head.put_bytes(0, tags);
        self.output.write_all_buf(&mut bytes::Buf::chain(&head[..], body)).await?;
        self.output.flush().await?;
        let input = self.input.clone();
        let has_tags = key.response_header_version(version) >= 1;
        Ok(Box::pin(async move { receive(&mut *input.lock().await, id, has_tags).await }))
    }
}

async fn receive(input: &mut Input, correlation_id: i32, has_tags: bool) -> Result<Bytes> {
    let invalid = || Error::new(ErrorKind::InvalidData, "the answer is not a Kafka response");
    let mut head = [0; 8];
    input.read_exact(&mut head).await?;
    let mut head = &head[..];
    let size = head.get_u32() as usize;
    let id = head.get_i32();
    let size =
        size.checked_sub(4).filter(|size| *size <= FRAME_MAX && id == correlation_id).ok_or_else(invalid)?;
    let mut frame = Vec::with_capacity(size);
    while frame.len() < size {
        let missing = size - frame.len();
        if input.read_buf(&mut (&mut frame).limit(missing)).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    let mut body = Bytes::from(frame);
    // No version of the header has a tagged field.
    if has_tags && body.try_get_u8() != Ok(0) { Err(invalid()) } else { Ok(body) }
}
