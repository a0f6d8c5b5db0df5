//! The hash functions that clients and brokers must agree on: 32-bit Murmur3 (x86, seed 0), masked to 31 bits
//! as in Pulsar's Java code.
//!
//! They determine which consumer gets a key and which Failover consumer is active, so they must never change.

/// Points per consumer on the Failover hash ring of a non-partitioned topic.
pub(crate) const FAILOVER_POINTS: u32 = 100;

/// Murmur3 x86 32 bit with seed 0, masked to 31 bits.
#[must_use]
pub fn murmur3_31(data: &[u8]) -> u32 {
    murmur3::murmur3_32_of_slice(data, 0) & 0x7fff_ffff
}

/// The 31-bit sticky hash of a key, before it is reduced to a hash slot.
///
/// The key is the ordering key if there is one, otherwise the partition key (base64-decoded if flagged),
/// otherwise `producerName-sequenceId`. A batch uses the key of its first message.
#[must_use]
pub fn sticky_hash(key: &[u8]) -> u32 {
    murmur3_31(key)
}

/// The hash slot (1 to 65535) of a sticky hash in auto-split mode. Pulsar 4.2.4 divides by 65535 here, but by
/// 65536 for declared ranges.
#[must_use]
pub fn auto_split_slot(hash: u32) -> u16 {
    (hash % u32::from(u16::MAX)) as u16 + 1
}

/// The hash slot (1 to 65535) of a sticky hash when consumers declare ranges. It is the hash modulo 65536, as
/// clients compute it, except that 0 becomes 1.
#[must_use]
pub fn declared_slot(hash: u32) -> u16 {
    (hash as u16).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reference values of MurmurHash3_x86_32 with seed 0.
    #[test]
    fn murmur_matches_the_reference() {
        assert_eq!(murmur3_31(b""), 0);
        assert_eq!(murmur3_31(b"test"), 0xba6b_d213 & 0x7fff_ffff);
        assert_eq!(murmur3_31(b"Hello, world!"), 0xc036_3e43 & 0x7fff_ffff);
        assert_eq!(murmur3_31(b"The quick brown fox jumps over the lazy dog"), 0x2e4f_f723);
    }

    #[test]
    fn slot_zero_is_not_used() {
        let edges = [0, 1, 65_534, 65_535, 65_536, 65_537, 131_070];
        assert_eq!(edges.map(auto_split_slot), [1, 2, 65_535, 1, 2, 3, 1]);
        assert_eq!(edges.map(declared_slot), [1, 1, 65_534, 65_535, 1, 1, 65_534]);
    }
}
