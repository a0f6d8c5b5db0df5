//! The properties in a content header: 16 flag bits, then the values that are present.

use super::fields::{Fields, put_long, put_short};
use super::table::Table;

const COUNT: usize = 14;

/// A property of the class `basic`, in wire order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Property {
    ContentType,
    ContentEncoding,
    Headers,
    DeliveryMode,
    Priority,
    CorrelationId,
    ReplyTo,
    Expiration,
    MessageId,
    Timestamp,
    Type,
    UserId,
    AppId,
    ClusterId,
}

impl Property {
    /// Each property, with the name of its header in other protocols.
    pub(crate) const ALL: [(Self, &str); COUNT] = [
        (Self::ContentType, "amqp.content-type"),
        (Self::ContentEncoding, "amqp.content-encoding"),
        (Self::Headers, "amqp.headers"),
        (Self::DeliveryMode, "amqp.delivery-mode"),
        (Self::Priority, "amqp.priority"),
        (Self::CorrelationId, "amqp.correlation-id"),
        (Self::ReplyTo, "amqp.reply-to"),
        (Self::Expiration, "amqp.expiration"),
        (Self::MessageId, "amqp.message-id"),
        (Self::Timestamp, "amqp.timestamp"),
        (Self::Type, "amqp.type"),
        (Self::UserId, "amqp.user-id"),
        (Self::AppId, "amqp.app-id"),
        (Self::ClusterId, "amqp.cluster-id"),
    ];

    fn flag(self) -> u16 {
        0x8000 >> self as u16
    }
}

/// The values of a message's properties, without length prefixes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Properties<'a>([Option<&'a [u8]>; COUNT]);

impl<'a> Properties<'a> {
    /// Does not look inside the headers table.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let mut properties = Self::default();
        let mut flags = fields.u16()?;
        while flags != 0 {
            let (property, _) = *Property::ALL.get(flags.leading_zeros() as usize)?;
            flags ^= property.flag();
            let value = match property {
                Property::Headers => fields.long(),
                Property::DeliveryMode | Property::Priority => fields.take(1),
                Property::Timestamp => fields.take(8),
                _ => fields.short(),
            };
            properties.set(property, Some(value?));
        }
        fields.0.is_empty().then_some(properties)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; 2]);
        let mut flags = 0;
        for (property, _) in Property::ALL {
            let Some(value) = self.get(property) else { continue };
            flags |= property.flag();
            match property {
                Property::Headers => put_long(out, value),
                Property::DeliveryMode | Property::Priority | Property::Timestamp => out.extend(value),
                _ => put_short(out, value),
            }
        }
        out[start..start + 2].copy_from_slice(&flags.to_be_bytes());
    }

    pub(crate) fn get(&self, property: Property) -> Option<&'a [u8]> {
        self.0[property as usize]
    }

    pub(crate) fn set(&mut self, property: Property, value: Option<&'a [u8]>) {
        self.0[property as usize] = value;
    }

    pub(crate) fn headers(&self) -> Table<'a> {
        Table(self.get(Property::Headers).unwrap_or_default())
    }

    pub(crate) fn priority(&self) -> Option<u8> {
        self.get(Property::Priority)?.first().copied()
    }

    /// `None` if the expiration is absent or invalid.
    pub(crate) fn ttl_ms(&self) -> Option<u64> {
        str::from_utf8(self.get(Property::Expiration)?).ok()?.parse().ok()
    }

    pub(crate) fn timestamp_ms(&self) -> Option<u64> {
        let seconds = Fields(self.get(Property::Timestamp)?).u64()?;
        seconds.checked_mul(1000).filter(|time| i64::try_from(*time).is_ok())
    }
}
