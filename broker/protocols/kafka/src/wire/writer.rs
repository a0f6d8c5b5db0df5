//! Encodes a response by hand, so that large batches are not copied.

use crate::batch::header::{PREFIX_LEN, put_prefix};
use bytes::{BufMut as _, Bytes, BytesMut};

/// A smaller batch is copied, because that is cheaper than a scattered write.
const SHARED_BYTES_MIN: usize = 4096;

pub(crate) struct Writer {
    /// Lengths are varints, and every structure ends with tagged fields.
    is_flexible: bool,
    chunks: Vec<Bytes>,
    pub(crate) out: BytesMut,
}

impl Writer {
    pub(crate) fn new(is_flexible: bool, capacity: usize) -> Self {
        Self { is_flexible, chunks: Vec::new(), out: BytesMut::with_capacity(capacity) }
    }

    /// The length of an array or of bytes.
    pub(crate) fn length(&mut self, length: usize) {
        match self.is_flexible {
            true => prost::encoding::encode_varint(length as u64 + 1, &mut self.out),
            false => self.out.put_u32(length as u32),
        }
    }

    pub(crate) fn nullable_text(&mut self, text: Option<&str>) {
        match self.is_flexible {
            true => prost::encoding::encode_varint(text.map_or(0, |it| it.len() as u64 + 1), &mut self.out),
            false => self.out.put_i16(text.map_or(-1, |it| it.len() as i16)),
        }
        self.out.put_slice(text.unwrap_or_default().as_bytes());
    }

    pub(crate) fn end_struct(&mut self) {
        if self.is_flexible {
            self.out.put_u8(0);
        }
    }

    /// Writes stored batches, each with its base offset, as one field.
    pub(crate) fn batches(&mut self, batches: &[(u64, Bytes)], leader_epoch: i32) {
        self.length(batches.iter().map(|(_, batch)| batch.len()).sum());
        for (offset, batch) in batches {
            put_prefix(&mut self.out, *offset, batch.len(), leader_epoch);
            if batch.len() < SHARED_BYTES_MIN {
                self.out.put_slice(&batch[PREFIX_LEN..]);
            } else {
                self.chunks.extend([self.out.split().freeze(), batch.slice(PREFIX_LEN..)]);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.chunks.push(self.out.freeze());
        self.chunks
    }
}
