//! The names of a table's files, relative to its location.
//!
//! | Name | Contents |
//! |---|---|
//! | `data/{time}-{random}.parquet` | rows |
//! | `metadata/{time}-{random}.avro` | a manifest or a manifest list |
//! | `metadata/{time}-{random}-v{version}.metadata.json` | the table's metadata, for the built-in catalog |
//!
//! `{time}` is 13 digits of milliseconds since 1970, and `{random}` is 16 hex digits. Other engines use other names.

const METADATA_SUFFIX: &str = ".metadata.json";

/// The kinds of files.
#[derive(Clone, Copy)]
pub enum Kind {
    /// A data file.
    Data,
    /// A manifest or a manifest list.
    Manifest,
    /// The metadata of this version. Each commit raises the version by one.
    Metadata(u64),
}

/// The name of a new file.
#[must_use]
pub fn name(kind: Kind, now_ms: u64, random: u64) -> String {
    let unique = format!("{now_ms:013}-{random:016x}");
    match kind {
        Kind::Data => format!("data/{unique}.parquet"),
        Kind::Manifest => format!("metadata/{unique}.avro"),
        Kind::Metadata(version) => format!("metadata/{unique}-v{version}{METADATA_SUFFIX}"),
    }
}

/// Whether a file has rows.
#[must_use]
pub fn is_data(file: &str) -> bool {
    file.starts_with("data/")
}

/// The version of a metadata file.
#[must_use]
pub fn version(file: &str) -> Option<u64> {
    file.strip_suffix(METADATA_SUFFIX)?.rsplit_once("-v")?.1.parse().ok()
}

/// When a file was begun. `None` unless [`name`] has made its name.
#[must_use]
pub fn created_ms(file: &str) -> Option<u64> {
    let (time, rest) = file.split_once('/')?.1.split_once('-')?;
    let time = time.parse().ok()?;
    let random = u64::from_str_radix(rest.get(..16)?, 16).ok()?;
    let mut kinds = [Kind::Data, Kind::Manifest].into_iter().chain(version(file).map(Kind::Metadata));
    kinds.any(|kind| name(kind, time, random) == file).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_names_have_a_time() {
        let metadata = name(Kind::Metadata(12), 1_700_000_000_000, 0xab);
        assert_eq!(metadata, "metadata/1700000000000-00000000000000ab-v12.metadata.json");
        assert_eq!((created_ms(&metadata), version(&metadata)), (Some(1_700_000_000_000), Some(12)));
        assert_eq!(created_ms("data/1700000000000-00000000000000ab.parquet"), Some(1_700_000_000_000));
        assert_eq!(created_ms("metadata/1700000000000-00000000000000ab.avro"), Some(1_700_000_000_000));
        for other in [
            "data/00000-0-5f1c0a1e-7f1b-4a53-9d0c-0c1d2e3f4a5b-00001.parquet",
            "metadata/00003-5f1c0a1e7f1b4a539d0c0c1d2e3f4a5b.metadata.json",
            "../1700000000000-00000000000000ab.parquet",
            "data/1700000000000-00000000000000ab.parquet/../x",
        ] {
            assert_eq!(created_ms(other), None, "{other}");
        }
    }
}
