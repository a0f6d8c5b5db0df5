//! A hand-written codec for the `Packed` message of `geminga/v1/bookie.proto`: a table and one data blob.
//!
//! When sending, the blob may consist of many pieces, which are written to the transport's buffer without
//! being concatenated first. When receiving, the pieces share the transport's buffers.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{
    DecodeContext, WireType, bytes as field, check_wire_type, decode_varint, encode_key, encode_varint,
    encoded_len_varint, skip_field,
};
use prost::{DecodeError, Message};

const TABLE: u32 = 1;
const DATA: u32 = 2;

/// A batch of entries on the wire: a fixed-layout table that describes the entries, and their data.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Packed {
    /// The encoded table that describes the entries in `data`.
    pub table: Bytes,
    /// The entries' bytes, in any number of buffers. On the wire they are concatenated into one field.
    pub data: Vec<Bytes>,
}

impl Packed {
    /// The total length in bytes of all buffers in `data`.
    #[must_use]
    pub fn data_len(&self) -> usize {
        self.data.iter().map(Bytes::len).sum()
    }

    /// Returns `table`, and `data` joined into one buffer. Copies only if `data` has several buffers.
    #[must_use]
    pub fn into_blob(mut self) -> (Bytes, Bytes) {
        let data = match self.data.len() {
            0 => Bytes::new(),
            1 => self.data.swap_remove(0),
            _ => self.data.concat().into(),
        };
        (self.table, data)
    }
}

impl Message for Packed {
    fn encode_raw(&self, out: &mut impl BufMut) {
        if !self.table.is_empty() {
            field::encode(TABLE, &self.table, out);
        }
        let len = self.data_len();
        if len > 0 {
            encode_key(DATA, WireType::LengthDelimited, out);
            encode_varint(len as u64, out);
            self.data.iter().for_each(|piece| out.put_slice(piece));
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            TABLE => field::merge(wire_type, &mut self.table, buf, context),
            DATA => {
                check_wire_type(WireType::LengthDelimited, wire_type)?;
                // If the field is repeated, the last value wins, as usual in protobuf.
                self.data = pieces(buf, context)?;
                Ok(())
            }
            _ => skip_field(wire_type, tag, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let of = |len: usize| if len == 0 { 0 } else { 1 + encoded_len_varint(len as u64) + len };
        of(self.table.len()) + of(self.data_len())
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Reads a length-prefixed blob as slices of the underlying buffers.
fn pieces(buf: &mut impl Buf, context: DecodeContext) -> Result<Vec<Bytes>, DecodeError> {
    let len = decode_varint(buf)?;
    if len > buf.remaining() as u64 {
        // The length exceeds the remaining input. Only prost can construct its "buffer underflow" error, so
        // make it decode a truncated field.
        field::merge(WireType::LengthDelimited, &mut Bytes::new(), &mut &[1_u8][..], context)?;
    }
    let mut left = len as usize;
    let mut out = Vec::with_capacity(1);
    while left > 0 {
        let piece = buf.copy_to_bytes(buf.chunk().len().min(left));
        left -= piece.len();
        out.push(piece);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// `Packed` with the codec that prost derives, for comparison with the hand-written one.
    #[derive(Clone, PartialEq, Message)]
    struct Plain {
        #[prost(bytes = "bytes", tag = "1")]
        table: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        data: Bytes,
    }

    proptest! {
        #[test]
        fn the_encoding_matches_the_derived_codec(table: Vec<u8>, pieces: Vec<Vec<u8>>) {
            let packed = Packed { table: table.into(), data: pieces.into_iter().map(Bytes::from).collect() };
            let plain = Plain { table: packed.table.clone(), data: packed.data.concat().into() };
            prop_assert_eq!(packed.encode_to_vec(), plain.encode_to_vec());
            prop_assert_eq!(packed.encoded_len(), plain.encoded_len());
            let back = Packed::decode(&plain.encode_to_vec()[..]).unwrap();
            prop_assert_eq!(back.into_blob(), (plain.table, plain.data));
        }

        #[test]
        fn decoded_data_shares_the_input_buffers(
            data in prop::collection::vec(any::<u8>(), 1..100),
            cut: prop::sample::Index,
        ) {
            let packed = Packed { table: Bytes::new(), data: vec![data.clone().into()] };
            let whole = Bytes::from(packed.encode_to_vec());
            let cut = cut.index(whole.len());
            let front = whole.slice(..cut);
            let back = whole.slice(cut..);
            let got = Packed::decode(front.chain(back)).unwrap();
            prop_assert!(got.data.len() <= 2);
            prop_assert!(got.data.iter().all(|piece| !piece.is_empty() && whole.as_ptr_range().contains(&piece.as_ptr())));
            prop_assert_eq!(got.data.concat(), data);
        }

        #[test]
        fn arbitrary_bytes_decode_like_the_derived_codec(bytes: Vec<u8>) {
            let ours = Packed::decode(&bytes[..]);
            let plain = Plain::decode(&bytes[..]);
            prop_assert_eq!(ours.is_ok(), plain.is_ok());
            if let (Ok(ours), Ok(plain)) = (ours, plain) {
                prop_assert_eq!(ours.into_blob(), (plain.table, plain.data));
            }
        }
    }
}
