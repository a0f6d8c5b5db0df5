//! The wire format for many adds or many entries in one message. A message has a fixed-layout table and a
//! data blob that holds attributes and payloads in table order. All numbers are little-endian.
//!
//! | table | bytes |
//! |---|---|
//! | adds | head, then for each add its row and the rows of its entries, then the checksum |
//! | entries | head, then a row for each entry, then the checksum |
//!
//! | head, 24 bytes | size | |
//! |---|---|---|
//! | 0 | 4 | magic: `GMAD` adds, `GMEN` entries |
//! | 4 | 1 | version, 1 |
//! | 5 | 3 | 0 |
//! | 8 | 4 | rows: adds, or entries |
//! | 12 | 4 | bytes of data beside the table |
//! | 16 | 8 | adds: the incarnation that all of them expect; entries: the ledger |
//!
//! | add, 48 bytes | size | |
//! |---|---|---|
//! | 0 | 8 | ledger |
//! | 8 | 8 | term |
//! | 16 | 8 | LAC + 1, 0 for none |
//! | 24 | 8 | LAFR + 1, 0 for none |
//! | 32 | 4 | entries |
//! | 36 | 4 | bytes of attributes, 0 for none; in the data before the payloads of this add |
//! | 40 | 4 | CRC32C of the attributes, 0 for none |
//! | 44 | 4 | 0 |
//!
//! | entry, 48 bytes | size | |
//! |---|---|---|
//! | 0 | 8 | id |
//! | 8 | 32 | the entry's header |
//! | 40 | 4 | bytes of payload |
//! | 44 | 4 | CRC32C of the entry, over ledger, id, header and payload |
//!
//! The trailing checksum is the 4-byte CRC32C of the table before it. The data blob needs none, because the
//! entry and attribute checksums cover all of it.
//!
//! Decoding validates each count against the rows present before allocating, and the lengths must add up to
//! the size of the blob exactly. Payloads are slices of the receive buffers; a payload is copied only if it
//! spans several buffers.

use crate::entry::{Entry, HEADER_LEN, Header};
use crate::record::LedgerAttributes;
use crate::rpc::{Add, AddError};
use bytes::{BufMut, Bytes, BytesMut};
use geminga_common::checksum::crc32c;
use geminga_common::ids::{EntryId, Incarnation, LedgerId, Term};
use geminga_proto::packed::Packed;
use std::sync::Arc;

const ADDS: &[u8; 4] = b"GMAD";
const ENTRIES: &[u8; 4] = b"GMEN";
const VERSION: u8 = 1;
const HEAD: usize = 24;
const ROW: usize = 48;
const CRC: usize = 4;

/// A malformed table, caused by a protocol violation or by corruption in transit. The whole message is
/// discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TableError {
    /// The table is shorter than its header or row count requires.
    #[error("the entry table of a gRPC message is truncated")]
    Short,
    /// The magic number is wrong.
    #[error("wrong magic number in the entry table of a gRPC message")]
    Magic,
    /// The table has an unknown format version, probably because a newer Geminga sent it.
    #[error("unsupported entry table version {0} in a gRPC message")]
    Version(u8),
    /// The checksum of the table, or of the ledger attributes sent with an add, does not match.
    #[error("entry table checksum mismatch in a gRPC message")]
    Checksum,
    /// Bytes after the last row, or reserved bytes in use.
    #[error("the entry table of a gRPC message has trailing bytes or nonzero reserved bytes")]
    Surplus,
    /// The lengths in the rows do not add up to the size of the data blob.
    #[error("the lengths in the entry table of a gRPC message do not match the size of its data")]
    Data,
    /// A row has an invalid field.
    #[error("invalid row {0} in the entry table of a gRPC message")]
    Row(usize),
}

/// A decoded add. An add with an invalid entry header fails alone, without affecting the others in its batch.
pub type ReceivedAdd = Result<Add, AddError>;

/// Returns the size of an add on the wire, as counted by flow control. The size of the ledger attributes is
/// an estimate.
#[must_use]
pub fn wire_size(add: &Add) -> usize {
    let entries: usize = add.entries.iter().map(|e| ROW + e.payload.len()).sum();
    ROW + add.attributes.as_ref().map_or(0, |a| a.owner.len() + 64) + entries
}

fn plus_one(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.0.saturating_add(1))
}

fn head(out: &mut BytesMut, magic: &[u8; 4], rows: usize, data: usize, word: u64) {
    out.put_slice(magic);
    out.put_slice(&[VERSION, 0, 0, 0]);
    out.put_u32_le(rows as u32);
    out.put_u32_le(data as u32);
    out.put_u64_le(word);
}

fn entry_row(out: &mut BytesMut, entry: &Entry) {
    out.put_u64_le(entry.id.0);
    out.put_slice(&entry.header.encode());
    out.put_u32_le(entry.payload.len() as u32);
    out.put_u32_le(entry.crc);
}

fn finish(mut table: BytesMut, data: Vec<Bytes>) -> Packed {
    let crc = crc32c(&table);
    table.put_u32_le(crc);
    Packed { table: table.freeze(), data }
}

/// Encodes adds that are all addressed to the same bookie incarnation. Payloads are shared, not copied.
#[must_use]
pub fn pack_adds(incarnation: Incarnation, adds: &[Add]) -> Packed {
    let entries: usize = adds.iter().map(|add| add.entries.len()).sum();
    let attributes: Vec<Bytes> =
        adds.iter().map(|a| a.attributes.as_ref().map_or_else(Bytes::new, |a| a.encode())).collect();
    let payloads: usize = adds.iter().flat_map(|add| &add.entries).map(|e| e.payload.len()).sum();
    let bytes = payloads + attributes.iter().map(Bytes::len).sum::<usize>();
    let mut table = BytesMut::with_capacity(HEAD + ROW * (adds.len() + entries) + CRC);
    let mut data = Vec::with_capacity(entries + 1);
    head(&mut table, ADDS, adds.len(), bytes, incarnation.0);
    for (add, attributes) in adds.iter().zip(attributes) {
        table.put_u64_le(add.ledger.0);
        table.put_u64_le(add.term.0);
        table.put_u64_le(plus_one(add.lac));
        table.put_u64_le(plus_one(add.lafr));
        table.put_u32_le(add.entries.len() as u32);
        table.put_u32_le(attributes.len() as u32);
        table.put_u32_le(if attributes.is_empty() { 0 } else { crc32c(&attributes) });
        table.put_u32_le(0);
        if !attributes.is_empty() {
            data.push(attributes);
        }
        for entry in &add.entries {
            entry_row(&mut table, entry);
            if !entry.payload.is_empty() {
                data.push((*entry.payload).clone());
            }
        }
    }
    finish(table, data)
}

/// Packs entries of one ledger. Payloads are shared, not copied.
#[must_use]
pub fn pack_entries(ledger: LedgerId, entries: &[Entry]) -> Packed {
    let mut table = BytesMut::with_capacity(HEAD + ROW * entries.len() + CRC);
    let bytes: usize = entries.iter().map(|e| e.payload.len()).sum();
    head(&mut table, ENTRIES, entries.len(), bytes, ledger.0);
    entries.iter().for_each(|entry| entry_row(&mut table, entry));
    let payloads = entries.iter().map(|e| (*e.payload).clone()).filter(|payload| !payload.is_empty());
    finish(table, payloads.collect())
}

/// A cursor over the rows of a table and the corresponding payloads.
struct Rows<'a> {
    rows: &'a [u8],
    data: Data,
    read: usize,
}

/// The part of a batch that holds payloads and ledger attributes, as the buffers in which it arrived.
struct Data {
    front: Bytes,
    rest: std::vec::IntoIter<Bytes>,
    left: usize,
}

impl Data {
    fn new(pieces: Vec<Bytes>) -> Self {
        let left = pieces.iter().map(Bytes::len).sum();
        Self { front: Bytes::new(), rest: pieces.into_iter(), left }
    }

    /// Takes the next `len` bytes, or returns `None` if fewer remain.
    fn take(&mut self, len: usize) -> Option<Bytes> {
        self.left = self.left.checked_sub(len)?;
        if self.front.is_empty() {
            self.front = self.rest.next().unwrap_or_default();
        }
        if len <= self.front.len() {
            return Some(self.front.split_to(len));
        }
        let mut whole = BytesMut::with_capacity(len);
        while whole.len() < len {
            if self.front.is_empty() {
                self.front = self.rest.next()?;
            }
            whole.put(self.front.split_to(self.front.len().min(len - whole.len())));
        }
        geminga_common::copies::note(len);
        Some(whole.freeze())
    }
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

impl<'a> Rows<'a> {
    /// Validates a table's header and checksum. Returns a reader for its rows, the declared row count, and
    /// the bookie incarnation (for adds) or ledger id (for entries) from the header.
    fn open(magic: &[u8; 4], table: &'a [u8], data: Vec<Bytes>) -> Result<(Self, usize, u64), TableError> {
        let data = Data::new(data);
        if table.len() < HEAD + CRC {
            return Err(TableError::Short);
        }
        if &table[..4] != magic {
            return Err(TableError::Magic);
        }
        if table[4] != VERSION {
            return Err(TableError::Version(table[4]));
        }
        let (body, crc) = table.split_at(table.len() - CRC);
        if read_u32(crc, 0) != crc32c(body) {
            return Err(TableError::Checksum);
        }
        if table[5..8] != [0; 3] {
            return Err(TableError::Surplus);
        }
        if read_u32(table, 12) as usize != data.left {
            return Err(TableError::Data);
        }
        let rows = &body[HEAD..];
        let count = read_u32(table, 8) as usize;
        if count > rows.len() / ROW {
            return Err(TableError::Short);
        }
        Ok((Self { rows, data, read: 0 }, count, read_u64(table, 16)))
    }

    fn row(&mut self) -> Result<&'a [u8], TableError> {
        let (row, rest) = self.rows.split_at_checked(ROW).ok_or(TableError::Short)?;
        self.rows = rest;
        self.read += 1;
        Ok(row)
    }

    fn left(&self) -> usize {
        self.rows.len() / ROW
    }

    fn bytes(&mut self, len: u32) -> Result<Bytes, TableError> {
        self.data.take(len as usize).ok_or(TableError::Data)
    }

    /// Reads an entry. The inner error is the id of an entry whose header this version cannot decode.
    fn entry(&mut self) -> Result<Result<Entry, EntryId>, TableError> {
        let row = self.row()?;
        let id = EntryId(read_u64(row, 0));
        if id.0 == u64::MAX {
            // Reject `u64::MAX`: ids are stored as id + 1, which would overflow.
            return Err(TableError::Row(self.read));
        }
        let payload = self.bytes(read_u32(row, 40))?;
        let header: &[u8; HEADER_LEN] = row[8..8 + HEADER_LEN].try_into().expect("the header's length");
        Ok(match Header::decode(header) {
            Ok(header) => Ok(Entry { id, crc: read_u32(row, 44), header, payload: payload.into() }),
            Err(_) => Err(id),
        })
    }

    fn end(&self) -> Result<(), TableError> {
        match (self.rows.is_empty(), self.data.left == 0) {
            (true, true) => Ok(()),
            (false, _) => Err(TableError::Surplus),
            (true, false) => Err(TableError::Data),
        }
    }

    fn add(&mut self) -> Result<ReceivedAdd, TableError> {
        let row = self.row()?;
        let count = read_u32(row, 32) as usize;
        let attributes_len = read_u32(row, 36);
        let attributes_crc = read_u32(row, 40);
        if read_u32(row, 44) != 0 || count > self.left() {
            return Err(TableError::Row(self.read));
        }
        let attributes = self.bytes(attributes_len)?;
        let attributes = if attributes.is_empty() {
            None
        } else if crc32c(&attributes) == attributes_crc {
            let decoded = LedgerAttributes::decode(&attributes).map_err(|_| TableError::Row(self.read))?;
            Some(Arc::new(decoded))
        } else {
            return Err(TableError::Checksum);
        };
        let mut entries = Vec::with_capacity(count);
        let mut bad = None;
        for _ in 0..count {
            match self.entry()? {
                Ok(entry) => entries.push(entry),
                Err(id) => bad = bad.or(Some(id)),
            }
        }
        let ledger = LedgerId(read_u64(row, 0));
        let term = Term(read_u64(row, 8));
        let id = |at: usize| read_u64(row, at).checked_sub(1).map(EntryId);
        let add = Add { ledger, term, lac: id(16), lafr: id(24), attributes, entries };
        Ok(bad.map_or(Ok(add), |id| Err(AddError::Corrupt(id))))
    }
}

/// Decodes a batch of adds. Returns the bookie incarnation to which they are addressed, and the adds.
///
/// # Errors
/// The table is malformed.
pub fn unpack_adds(packed: Packed) -> Result<(Incarnation, Vec<ReceivedAdd>), TableError> {
    let (mut rows, count, incarnation) = Rows::open(ADDS, &packed.table, packed.data)?;
    let mut adds = Vec::with_capacity(count);
    for _ in 0..count {
        adds.push(rows.add()?);
    }
    rows.end()?;
    Ok((Incarnation(incarnation), adds))
}

/// Decodes a table of entries. Returns their ledger and the entries. The caller must verify the entry
/// checksums.
///
/// # Errors
/// The table is malformed, or this version cannot decode an entry header.
pub fn unpack_entries(packed: Packed) -> Result<(LedgerId, Vec<Entry>), TableError> {
    let (mut rows, count, ledger) = Rows::open(ENTRIES, &packed.table, packed.data)?;
    let mut entries = Vec::with_capacity(count);
    for at in 0..count {
        entries.push(rows.entry()?.map_err(|_| TableError::Row(at))?);
    }
    rows.end()?;
    Ok((LedgerId(ledger), entries))
}

#[cfg(test)]
mod tests;
