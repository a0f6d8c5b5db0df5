//! Parsing and printing of byte sizes in configuration files and flags.

use super::UnitError;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// A number of bytes. It prints as `8MiB`.
///
/// A bare number is bytes. `K`, `M`, `G` and `T` are powers of 1024, as in Pulsar, and so are the `Ki` and
/// `KiB` forms. `KB`, `MB`, `GB` and `TB` are powers of 1000. Case is ignored. A fraction needs a unit and is
/// rounded down to whole bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, schemars::JsonSchema)]
#[schemars(with = "String", extend("format" = "size"))]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// A size of `n` KiB.
    #[must_use]
    pub const fn kib(n: u64) -> Self {
        Self(n << 10)
    }

    /// A size of `n` MiB.
    #[must_use]
    pub const fn mib(n: u64) -> Self {
        Self(n << 20)
    }

    /// A size of `n` GiB.
    #[must_use]
    pub const fn gib(n: u64) -> Self {
        Self(n << 30)
    }

    /// The number of bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

/// The number of bytes in the unit `name`, or `None` if the unit is unknown.
fn unit(name: &str) -> Option<u64> {
    let name = name.to_ascii_lowercase();
    if matches!(&*name, "" | "b") {
        return Some(1);
    }
    let (prefix, suffix) = name.split_at_checked(1)?;
    let base: u64 = match suffix {
        "" | "i" | "ib" => 1024,
        "b" => 1000,
        _ => return None,
    };
    Some(base.pow(1 + "kmgt".find(prefix)? as u32))
}

impl FromStr for ByteSize {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let invalid = || UnitError::Size(text.to_owned());
        let trimmed = text.trim();
        let end = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
        let number = &trimmed[..end];
        let unit = unit(trimmed[end..].trim()).ok_or_else(invalid)?;
        let (whole, fraction) = match number.split_once('.') {
            None if !number.is_empty() => (number, ""),
            Some((whole, fraction)) if unit > 1 && !fraction.is_empty() && !fraction.contains('.') => {
                (whole, fraction)
            }
            _ => return Err(invalid()),
        };
        let digit = |byte: u8| u64::from(byte - b'0');
        // Long multiplication from the last digit on: exact for any number of digits.
        let part = fraction.bytes().rev().fold(0, |carry, byte| (digit(byte) * unit + carry) / 10);
        let count = whole.bytes().try_fold(0_u64, |n, byte| n.checked_mul(10)?.checked_add(digit(byte)));
        match count.and_then(|count| count.checked_mul(unit)?.checked_add(part)) {
            None => Err(UnitError::TooLarge(trimmed.to_owned())),
            // 0 turns many settings off, so a tiny fraction must not become 0.
            Some(0) if fraction.bytes().any(|byte| byte != b'0') => Err(invalid()),
            Some(bytes) => Ok(Self(bytes)),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        let whole = |(_, bytes): &(&str, u64)| self.0 > 0 && self.0.is_multiple_of(*bytes);
        let (unit, bytes) = units.into_iter().find(whole).unwrap_or(("B", 1));
        write!(f, "{}{unit}", self.0 / bytes)
    }
}

impl fmt::Debug for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "a size should look like \"512M\", \"8MiB\" or 4096 (bytes)")]
        enum Form {
            Bytes(u64),
            Text(String),
        }
        match Form::deserialize(deserializer)? {
            Form::Bytes(bytes) => Ok(Self(bytes)),
            Form::Text(text) => text.parse().map_err(D::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn sizes_are_read_as_pulsar_users_write_them() {
        for (text, bytes) in [
            ("512M", 512 << 20),
            ("1G", 1 << 30),
            ("10k", 10 << 10),
            ("2 t", 2 << 40),
            ("0.5 GiB", 512 << 20),
            ("1.5g", 1536 << 20),
            (".25M", 256 << 10),
            ("512Mi", 512 << 20),
            ("0.1K", 102),
            ("1.5GB", 1_500_000_000),
            ("0.0G", 0),
            ("0.99999999999999999999999999999999999999999K", 1023),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
        for bad in ["1.5", "1.5B", "1.G", ".G", "1.2.3M", "1,5G", "1e3", "-1G", "1GG", "1 i", "1é", "0.0001K"]
        {
            assert_eq!(bad.parse::<ByteSize>(), Err(UnitError::Size(bad.into())), "{bad}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(17), ..ProptestConfig::default() })]

        #[test]
        fn a_size_is_its_number_times_its_unit(
            whole in prop_oneof![0_u64..2000, any::<u64>()],
            millionths in 0_u64..1_000_000,
            power in 1_u32..=4,
            (suffix, base) in prop::sample::select(&[("", 1024_u128), ("i", 1024), ("iB", 1024), ("B", 1000)]),
            space in " ?",
            lower: bool,
        ) {
            let prefix = ["K", "M", "G", "T"][power as usize - 1];
            let text = format!("{whole}.{millionths:06}{space}{prefix}{suffix}");
            let text = if lower { text.to_lowercase() } else { text };
            let exact = (u128::from(whole) * 1_000_000 + u128::from(millionths)) * base.pow(power) / 1_000_000;
            let expected = match u64::try_from(exact) {
                Err(_) => Err(UnitError::TooLarge(text.clone())),
                Ok(0) if millionths > 0 => Err(UnitError::Size(text.clone())),
                Ok(bytes) => Ok(ByteSize(bytes)),
            };
            prop_assert_eq!(text.parse(), expected);
        }

        #[test]
        fn any_text_is_refused_or_survives_printing(text in "[0-9.]{0,24} ?[kKmMgGtTiIbBé .-]{0,3}") {
            if let Ok(size) = text.parse::<ByteSize>() {
                prop_assert_eq!(size.to_string().parse(), Ok(size));
            }
        }
    }
}
