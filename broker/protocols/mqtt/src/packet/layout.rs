//! Finds the end of a packet, and prepares the packet for the codec.
//!
//! The codec ignores some reserved bits and trailing bytes, does not check text, and allocates for any number of
//! properties and filters. It also rejects a Message Expiry Interval of 0, which is therefore changed to 1 second.
//! In CONNECT it rejects the bridge flag, and an empty client id without Clean Start, which version 5 allows.

use super::types::Version;
use crate::names::is_valid_text;
use crate::reason::Reason;

/// The most properties in one packet.
const PROPERTIES_MAX: usize = 2048;
/// The most filters in one packet.
const FILTERS_MAX: usize = 32 << 10;
/// A bridge from another broker sets this bit in its protocol level.
pub(super) const BRIDGE: u8 = 0x80;
const CLEAN_START: u8 = 0x02;

/// The value and the size of a Variable Byte Integer, or `None` if it is incomplete.
pub(super) fn variable_integer(bytes: &[u8]) -> Result<Option<(usize, usize)>, Reason> {
    let Some(last) = bytes.iter().take(4).position(|byte| byte & 0x80 == 0) else {
        return Reason::Malformed.unless(bytes.len() < 4).map(|()| None);
    };
    let value = prost::encoding::decode_varint(&mut &bytes[..=last]).map_err(|_| Reason::Malformed)?;
    Ok(Some((value as usize, last + 1)))
}

/// The size of the first packet, once its fixed header is complete.
pub(crate) fn packet_size(bytes: &[u8]) -> Result<Option<usize>, Reason> {
    Ok(variable_integer(bytes.get(1..).unwrap_or_default())?.map(|(length, size)| 1 + size + length))
}

/// Checks one complete packet.
pub(super) fn prepare(packet: &mut [u8], version: Version) -> Result<(), Reason> {
    let mut fields = Fields { rest: packet, version };
    let first = fields.byte()?;
    fields.integer()?;
    match first {
        0x10 => fields.connect(),
        // QoS 0 with the DUP flag.
        0x38 | 0x39 => Err(Reason::Malformed),
        0x30..=0x3F => {
            fields.binary()?;
            fields.take(if first & 0b110 == 0 { 0 } else { 2 })?;
            fields.properties()
        }
        0x40 | 0x50 | 0x62 | 0x70 => fields.optional_properties(3),
        0x82 | 0xA2 => fields.filters(first == 0x82),
        0xE0 if version == Version::V5 => fields.optional_properties(1),
        0xC0 | 0xE0 => fields.end(),
        0x20 | 0x90 | 0xB0 | 0xD0 | 0xF0 => Err(Reason::ProtocolError),
        _ => Err(Reason::Malformed),
    }
}

struct Fields<'a> {
    rest: &'a mut [u8],
    version: Version,
}

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Result<&'a mut [u8], Reason> {
        self.rest.split_off_mut(..count).ok_or(Reason::Malformed)
    }

    fn byte(&mut self) -> Result<u8, Reason> {
        Ok(self.take(1)?[0])
    }

    fn integer(&mut self) -> Result<usize, Reason> {
        let (value, size) = variable_integer(self.rest)?.ok_or(Reason::Malformed)?;
        self.take(size).map(|_| value)
    }

    fn binary(&mut self) -> Result<&'a mut [u8], Reason> {
        let length = u16::from_be_bytes([self.byte()?, self.byte()?]);
        self.take(length.into())
    }

    fn text(&mut self) -> Result<(), Reason> {
        Reason::Malformed.unless(str::from_utf8(self.binary()?).is_ok_and(is_valid_text))
    }

    fn end(&self) -> Result<(), Reason> {
        Reason::Malformed.unless(self.rest.is_empty())
    }

    fn repeat(&mut self, max: usize, item: impl Fn(&mut Self) -> Result<(), Reason>) -> Result<(), Reason> {
        let mut count = 0;
        while !self.rest.is_empty() {
            count += 1;
            Reason::PacketTooLarge.unless(count <= max)?;
            item(self)?;
        }
        Ok(())
    }

    fn properties(&mut self) -> Result<(), Reason> {
        let length = if self.version == Version::V5 { self.integer()? } else { 0 };
        Self { rest: self.take(length)?, version: self.version }.repeat(PROPERTIES_MAX, Self::property)
    }

    fn optional_properties(&mut self, offset: usize) -> Result<(), Reason> {
        if self.rest.len() > offset {
            self.take(offset)?;
            self.properties()?;
        }
        Ok(())
    }

    /// The identifiers are those of section 2.2.2.2 of MQTT 5.
    fn property(&mut self) -> Result<(), Reason> {
        const MESSAGE_EXPIRY: u8 = 0x02;
        const TOPIC_ALIAS: u8 = 0x23;
        match self.byte()? {
            MESSAGE_EXPIRY => {
                if let [0, 0, 0, seconds @ 0] = self.take(4)? {
                    *seconds = 1;
                }
                Ok(())
            }
            TOPIC_ALIAS => Reason::InvalidTopicAlias.unless(self.take(2)? != [0, 0]),
            0x01 | 0x17 | 0x19 => Reason::ProtocolError.unless(self.byte()? <= 1),
            0x21 | 0x22 => self.take(2).map(drop),
            0x11 | 0x18 | 0x27 => self.take(4).map(drop),
            0x0B => Reason::ProtocolError.unless(self.integer()? > 0),
            0x09 | 0x16 | 0x1C | 0x1F => self.binary().map(drop),
            0x03 | 0x08 | 0x15 => self.text(),
            0x26 => self.text().and_then(|()| self.text()),
            _ => Err(Reason::Malformed),
        }
    }

    fn connect(&mut self) -> Result<(), Reason> {
        let name = self.binary()?;
        let level = &mut self.take(1)?[0];
        *level &= !BRIDGE;
        match (&*name, *level) {
            (b"MQTT", 4 | 5) | (b"MQIsdp", 3) => {}
            (b"MQTT" | b"MQIsdp", _) => return Err(Reason::UnsupportedVersion),
            _ => return Err(Reason::Malformed),
        }
        let flags = &mut self.take(3)?[0];
        let [has_will, has_will_options, has_password, has_user] =
            [0x04, 0x38, 0x40, 0x80].map(|bits| *flags & bits != 0);
        Reason::Malformed.unless(has_will || !has_will_options)?;
        self.properties()?;
        // An assigned id has no earlier session, so the flag makes no difference.
        if self.version == Version::V5 && self.rest.starts_with(&[0, 0]) {
            *flags |= CLEAN_START;
        }
        self.text()?;
        if has_will {
            self.properties()?;
            self.text()?;
            self.binary()?;
        }
        if has_user {
            self.text()?;
        }
        if has_password {
            Reason::Malformed.unless(has_user || self.version == Version::V5)?;
            self.binary()?;
        }
        self.end()
    }

    fn filters(&mut self, have_options: bool) -> Result<(), Reason> {
        self.take(2)?;
        self.properties()?;
        self.repeat(FILTERS_MAX, |fields| {
            fields.text()?;
            let options = if have_options { fields.byte()? } else { 0 };
            Reason::Malformed.unless(options <= 2 || fields.version == Version::V5)
        })
    }
}
