//! Fuzzes the RPC messages between brokers and bookies: packed tables, which describe many entries in one
//! message, and control messages.
//!
//! Checks that nothing panics, allocation is proportional to the input, and decoded messages round-trip. Some
//! modes fix the checksums, so that the fuzzer reaches the code behind them.

use crate::alloc::bounded;
use bytes::Bytes;
use geminga_bookie_client::grpc::batch_encoding::{pack_adds, pack_entries, unpack_adds, unpack_entries};
use geminga_bookie_client::grpc::convert;
use geminga_common::checksum::crc32c;
use geminga_common::ids::LedgerId;
use geminga_proto::bookie as wire;
use geminga_proto::packed::Packed;
use prost::Message as _;

/// Number of RPC message types that this target fuzzes. The first input byte selects one.
pub const KINDS: u8 = 6;

const HEAD: usize = 24;
const ROW: usize = 48;

/// Decodes one fuzz input as the RPC message type that its first byte selects.
pub fn run(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    bounded((64 << 10) + 128 * data.len(), || match kind % KINDS {
        0 => message(bytes, adds),
        1 => message(bytes, entries),
        2 => mended(bytes, *b"GMAD", adds),
        3 => mended(bytes, *b"GMEN", entries),
        4 => refusal(bytes),
        _ => replicate(bytes),
    });
}

fn message(bytes: &[u8], then: fn(Packed)) {
    if let Ok(packed) = Packed::decode(Bytes::copy_from_slice(bytes)) {
        then(packed);
    }
}

fn adds(packed: Packed) {
    let Ok((incarnation, adds)) = unpack_adds(packed.clone()) else { return };
    let sound: Option<Vec<_>> = adds.into_iter().map(Result::ok).collect();
    let Some(sound) = sound else { return };
    // The attributes' fields may be in another order, so compare decoded values, not bytes.
    let again = unpack_adds(pack_adds(incarnation, &sound)).expect("what was packed is a table");
    assert_eq!(again, (incarnation, sound.into_iter().map(Ok).collect()));
}

fn entries(packed: Packed) {
    let Ok((ledger, entries)) = unpack_entries(packed.clone()) else { return };
    assert_eq!(pack_entries(ledger, &entries).into_blob(), packed.into_blob());
}

/// Builds a packed RPC message with a valid header and checksums, and passes it to `then`. Input: the length
/// of its table of rows (two bytes), the table, the data.
fn mended(bytes: &[u8], magic: [u8; 4], then: fn(Packed)) {
    let Some((len, rest)) = bytes.split_first_chunk::<2>() else { return };
    let (table, data) = rest.split_at(usize::from(u16::from_le_bytes(*len)).min(rest.len()));
    if table.len() < HEAD {
        return;
    }
    let mut table = table.to_vec();
    table[..8].copy_from_slice(&[magic[0], magic[1], magic[2], magic[3], 1, 0, 0, 0]);
    table[12..16].copy_from_slice(&(data.len() as u32).to_le_bytes());
    if magic == *b"GMAD" {
        mend_attributes(&mut table[HEAD..], data);
    }
    let crc = crc32c(&table);
    table.extend(crc.to_le_bytes());
    then(Packed { table: table.into(), data: vec![Bytes::copy_from_slice(data)] });
}

/// Fixes the attribute checksum of each add, up to the first invalid row.
fn mend_attributes(rows: &mut [u8], mut data: &[u8]) {
    let half = |row: &[u8], at: usize| u32::from_le_bytes([row[at], row[at + 1], row[at + 2], row[at + 3]]);
    let mut entries_left = 0;
    for row in rows.chunks_exact_mut(ROW) {
        let len = if entries_left == 0 { half(row, 36) } else { half(row, 40) } as usize;
        let Some((bytes, rest)) = data.split_at_checked(len) else { return };
        data = rest;
        if entries_left > 0 {
            entries_left -= 1;
            continue;
        }
        entries_left = half(row, 32);
        let crc = if bytes.is_empty() { 0 } else { crc32c(bytes) };
        row[40..44].copy_from_slice(&crc.to_le_bytes());
    }
}

fn refusal(bytes: &[u8]) {
    let Ok(refusal) = wire::Refusal::decode(bytes) else { return };
    let add = convert::add_error(&refusal);
    assert_eq!(convert::add_error(&convert::add_refusal(&add)).to_string(), settled(&add.to_string()));
    let control = convert::control_error(&refusal);
    assert_eq!(convert::control_error(&convert::control_refusal(&control)), control);
}

/// Normalizes an error text for comparison: an error code from a newer version is re-encoded as "unknown
/// outcome".
fn settled(text: &str) -> String {
    text.replace("unrecognized error code from the bookie", "the bookie reported an unknown outcome")
}

fn replicate(bytes: &[u8]) {
    let Ok(request) = wire::ReplicateRequest::decode(bytes) else { return };
    let Some(asked) = convert::replicate_in(LedgerId(7), &request) else { return };
    let again = convert::replicate_out(request.target.unwrap_or_default(), &asked);
    assert_eq!(convert::replicate_in(LedgerId(7), &again), Some(asked));
}
