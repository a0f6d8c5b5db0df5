//! Hardware-accelerated CRC32C (Castagnoli), with support for combining the checksums of adjacent slices.

/// The CRC32C polynomial in reflected form (lowest power in the highest bit).
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// The constant polynomial 1 in reflected form: the identity of `multiply`.
const ONE: u32 = 1 << 31;
/// `POWERS[i][n]` is x^(8 * n * 256^i), the factor that shifts a checksum past n * 256^i bytes.
const POWERS: [[u32; 256]; 4] = powers();

/// A running CRC32C.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Crc32c(u32);

impl Default for Crc32c {
    fn default() -> Self {
        Self::new()
    }
}

impl Crc32c {
    /// The checksum of empty input.
    #[must_use]
    pub fn new() -> Self {
        Self(0)
    }

    /// Adds `bytes` to the checksum.
    #[must_use]
    pub fn update(self, bytes: &[u8]) -> Self {
        let state = u64::from(!self.0);
        let mut digest = crc_fast::Digest::new_with_init_state(crc_fast::CrcAlgorithm::Crc32Iscsi, state);
        digest.update(bytes);
        Self(digest.finalize() as u32)
    }

    /// Extends the checksum by `len` bytes whose checksum `sum` is already known, without reading them. The
    /// cost is constant, about that of checksumming 4 KiB; `crc-fast`'s own combine function costs as much as
    /// checksumming 256 KiB.
    #[must_use]
    pub fn append(self, sum: u32, len: u32) -> Self {
        Self(self.followed_by(len) ^ sum)
    }

    /// Returns the checksum of a suffix of `len` bytes, given that of the prefix (`self`) and of the whole
    /// (`both`).
    #[must_use]
    pub fn tail_of(self, both: u32, len: u32) -> u32 {
        self.followed_by(len) ^ both
    }

    /// Multiplies this checksum by x^(8 * len). XORing the result with the checksum of the next `len` bytes
    /// gives the checksum of both parts together.
    fn followed_by(self, len: u32) -> u32 {
        let steps = len.to_le_bytes().into_iter().zip(&POWERS).filter(|(n, _)| *n != 0);
        steps.fold(self.0, |sum, (n, powers)| multiply(sum, powers[usize::from(n)]))
    }

    /// The checksum of all bytes so far.
    #[must_use]
    pub fn value(self) -> u32 {
        self.0
    }
}

/// Multiplies two polynomials modulo the CRC polynomial.
const fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    let mut bit = 32;
    while bit > 0 {
        bit -= 1;
        product ^= b & (a >> bit & 1).wrapping_neg();
        b = b >> 1 ^ POLYNOMIAL & (b & 1).wrapping_neg();
    }
    product
}

const fn powers() -> [[u32; 256]; 4] {
    let mut out = [[ONE; 256]; 4];
    // The polynomial x^8, which shifts a checksum past one byte.
    let mut step = ONE >> 8;
    let mut i = 0;
    while i < 4 {
        let mut n = 1;
        while n < 256 {
            out[i][n] = multiply(out[i][n - 1], step);
            n += 1;
        }
        step = multiply(out[i][255], step);
        i += 1;
    }
    out
}

/// CRC32C of one slice.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_standard_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn incremental_updates_match_one_pass() {
        assert_eq!(Crc32c::new().update(b"1234").update(b"").update(b"56789").value(), 0xE306_9283);
    }

    #[test]
    fn combined_checksums_match_one_pass() {
        let bytes: Vec<u8> = (0..200_000_u64).map(|n| (n * n / 7) as u8).collect();
        let whole = crc32c(&bytes);
        for at in [0, 1, 2, 255, 256, 257, 4096, 65_535, 65_536, 65_537, 131_071, 199_999, 200_000] {
            let (head, tail) = bytes.split_at(at);
            let head = Crc32c::new().update(head);
            let len = tail.len() as u32;
            assert_eq!(head.append(crc32c(tail), len).value(), whole, "cut at {at}");
            assert_eq!(head.tail_of(whole, len), crc32c(tail), "cut at {at}");
        }
        assert_eq!(Crc32c::new().append(0xE306_9283, 9).update(b"").value(), 0xE306_9283);
    }

    #[test]
    fn checksums_combine_across_gigabytes() {
        // Builds the checksum of 2^32 - 1 zero bytes by repeated doubling.
        let mut sum = Crc32c::new().update(&[0]);
        let mut len = 1_u32;
        while len < u32::MAX {
            sum = sum.append(sum.value(), len).update(&[0]);
            len = len * 2 + 1;
        }
        let parts = [1 << 31, (1 << 31) - 1].map(|len| Crc32c::new().followed_by(len));
        assert_eq!(parts, [0, 0], "an empty prefix contributes nothing");
        let one = Crc32c::new().update(&[0]);
        assert_eq!(one.append(sum.value(), u32::MAX), sum.append(one.value(), 1), "zeros before or behind");
    }
}
