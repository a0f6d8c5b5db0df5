//! AMQP's integers and strings.

use bytes::BufMut;

/// Reads fields from the front of a slice. Each method returns `None` if the input is too short.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn short(&mut self) -> Option<&'a [u8]> {
        self.u8().and_then(|length| self.take(length.into()))
    }

    pub(crate) fn long(&mut self) -> Option<&'a [u8]> {
        self.u32().and_then(|length| self.take(length as usize))
    }

    /// A short string that must be UTF-8.
    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.short()?).ok()
    }
}

/// Writes a short string, truncated to 255 bytes.
pub(crate) fn put_short(out: &mut impl BufMut, bytes: &[u8]) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    out.put_u8(length);
    out.put_slice(&bytes[..length.into()]);
}

pub(crate) fn put_long(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}
