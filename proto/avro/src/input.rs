//! The elements of Avro's binary encoding.

/// The unread bytes of a value. Each method returns `None` if they are malformed or too few.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    /// Reads a `long` or an `int`.
    #[inline]
    pub fn long(&mut self) -> Option<i64> {
        let mut zigzag = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.0.split_off_first()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return (shift < 63 || byte < 2).then_some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        None
    }

    /// Reads a length, or the number of a branch or symbol.
    #[inline]
    pub fn index(&mut self) -> Option<usize> {
        self.long()?.try_into().ok()
    }

    /// Reads a `fixed`.
    #[inline]
    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// Reads `bytes` or a `string`.
    #[inline]
    pub fn sized(&mut self) -> Option<&'a [u8]> {
        self.index().and_then(|length| self.take(length))
    }

    /// Reads a `boolean`.
    #[inline]
    pub fn boolean(&mut self) -> Option<bool> {
        self.0.split_off_first().filter(|byte| **byte < 2).map(|byte| *byte == 1)
    }

    /// Reads a `float`.
    #[inline]
    pub fn float(&mut self) -> Option<f32> {
        Some(f32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    /// Reads a `double`.
    #[inline]
    pub fn double(&mut self) -> Option<f64> {
        Some(f64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    /// Reads the number of items in the next block of an array or map. The last block is empty.
    #[inline]
    pub fn block(&mut self) -> Option<u64> {
        let count = self.long()?;
        // A negative count is followed by the size of the block.
        if count < 0 {
            self.long()?;
        }
        Some(count.unsigned_abs())
    }
}
