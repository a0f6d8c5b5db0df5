//! A batch is a sequence of messages, each with the fields of [`Message`] in order. Numbers are little-endian, and bytes
//! follow their length. The highest number or length stands for `None`.

/// One row before its value is decoded. Times are milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Message<'a> {
    /// Its partition; 0 if the topic has none.
    pub partition: u32,
    /// Its index within the partition.
    pub offset: u64,
    /// When the broker stored it.
    pub publish_ms: u64,
    /// Its time by the producer's clock.
    pub event_ms: Option<u64>,
    /// The version of its Pulsar schema.
    pub schema_version: Option<u64>,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: Option<&'a [u8]>,
    /// Why its entry cannot be read. The value is then the whole entry.
    pub error: Option<&'a str>,
    /// Its headers in order.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
}

fn put_bytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    out.extend(bytes.map_or(u32::MAX, |it| it.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes.unwrap_or_default());
}

impl Message<'_> {
    /// Appends the message to a batch.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.partition.to_le_bytes());
        for number in [Some(self.offset), Some(self.publish_ms), self.event_ms, self.schema_version] {
            out.extend(number.unwrap_or(u64::MAX).to_le_bytes());
        }
        for bytes in [self.key, self.value, self.error.map(str::as_bytes)] {
            put_bytes(bytes, out);
        }
        out.extend((self.headers.len() as u32).to_le_bytes());
        for (name, value) in self.headers {
            put_bytes(Some(name.as_bytes()), out);
            put_bytes(*value, out);
        }
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.0.split_off(..4)?.try_into().ok()?))
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    fn bytes(&mut self) -> Option<Option<&'a [u8]>> {
        match self.u32()? {
            u32::MAX => Some(None),
            length => self.0.split_off(..length as usize).map(Some),
        }
    }

    /// The result has no headers. They replace those in `headers`.
    fn message(&mut self, headers: &mut Vec<(&'a str, Option<&'a [u8]>)>) -> Option<Message<'a>> {
        let message = Message {
            partition: self.u32()?,
            offset: self.u64()?,
            publish_ms: self.u64()?,
            event_ms: Some(self.u64()?).filter(|it| *it != u64::MAX),
            schema_version: Some(self.u64()?).filter(|it| *it != u64::MAX),
            key: self.bytes()?,
            value: self.bytes()?,
            error: self.bytes()?.map(str::from_utf8).transpose().ok()?,
            headers: &[],
        };
        headers.clear();
        for _ in 0..self.u32()? {
            headers.push((str::from_utf8(self.bytes()??).ok()?, self.bytes()?));
        }
        Some(message)
    }
}

/// Passes each message of a batch to `visit`, until that fails.
pub fn read_batch<E: From<std::io::Error>>(
    batch: &[u8],
    mut visit: impl FnMut(&Message<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut input = Input(batch);
    let mut headers = Vec::new();
    while !input.0.is_empty() {
        let message =
            input.message(&mut headers).ok_or_else(|| std::io::Error::other("a batch is malformed"))?;
        visit(&Message { headers: &headers, ..message })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn messages_round_trip_and_a_cut_batch_is_refused(
            offset: u64,
            key: Option<Vec<u8>>,
            value: Option<Vec<u8>>,
            error: Option<String>,
            header: (String, Option<Vec<u8>>),
            cut: prop::sample::Index,
        ) {
            let headers = [(header.0.as_str(), header.1.as_deref())];
            let message = Message {
                offset,
                key: key.as_deref(),
                value: value.as_deref(),
                error: error.as_deref(),
                headers: &headers,
                event_ms: Some(7),
                ..Message::default()
            };
            let mut batch = Vec::new();
            message.write(&mut batch);
            let mut equal = Vec::new();
            let mut compare = |read: &Message<'_>| {
                equal.push(*read == message);
                std::io::Result::Ok(())
            };
            read_batch(&batch.repeat(2), &mut compare).unwrap();
            prop_assert!(read_batch(&batch[..cut.index(batch.len()).max(1)], &mut compare).is_err());
            prop_assert_eq!(equal, [true, true]);
        }
    }
}
