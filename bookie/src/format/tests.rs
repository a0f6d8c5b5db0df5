//! Golden bytes of every format. Changing them needs a new format version, and the old bytes must stay
//! readable.

use super::identity::{Format, FormatError, Identity};
use super::journal::{self, BatchHead, Owner, Record};
use super::ledger_state::LedgerRow;
use super::segment::{self, Block, Footer, OpenBlock, Run};
use super::{cluster_id, rollback_counter};
use crate::manifest::{decode_segment, encode_segment};
use crate::segments::SegmentRow;
use crate::shard_map::{Increase, ShardMap};
use bytes::Bytes;
use geminga_bookie_client::entry::{Entry, Header, Kind};
use geminga_bookie_client::record::{LedgerAttributes, LedgerKind};
use geminga_common::ids::{EntryId, Incarnation, LedgerId, MessageIndex, OwnerEpoch, Term, TopicId};
use std::sync::Arc;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

fn entry(ledger: u64, id: u64, payload: &[u8]) -> Entry {
    let header = Header {
        kind: Kind::Messages,
        messages: 2,
        first_index: MessageIndex(3),
        timestamp_ms: 4,
        bytes_before: 0,
    };
    Entry::new(LedgerId(ledger), EntryId(id), header, Bytes::copy_from_slice(payload))
}

fn attributes() -> LedgerAttributes {
    LedgerAttributes {
        kind: LedgerKind::TopicData,
        owner: "p/n/t".to_owned(),
        topic: TopicId(1),
        ordinal: 2,
        predecessor: Some(LedgerId(3)),
        owner_epoch: OwnerEpoch(4),
        first_index: MessageIndex(5),
    }
}

fn records() -> Vec<Record> {
    vec![
        Record::Add { ledger: LedgerId(1), entry: entry(1, 0, b"ab") },
        Record::Term { ledger: LedgerId(1), term: Term(2) },
        Record::Hint { ledger: LedgerId(1), lac: Some(EntryId(0)), lafr: None },
        Record::Delete { ledger: LedgerId(2) },
        Record::Seal { ledger: LedgerId(1), last: Some(EntryId(0)) },
        Record::Attributes { ledger: LedgerId(1), attributes: Arc::new(attributes()) },
        Record::ReplayStopped { seq: 9 },
        Record::Idle,
        Record::Watermark { to: LedgerId(10) },
    ]
}

fn batch() -> (Vec<u8>, usize) {
    let records = records();
    let len = records.iter().map(Record::len).sum();
    let mut out = vec![0xEE; 8192];
    let head = BatchHead { generation: 7, seq: 8, durable: 6 };
    let total = journal::encode_batch(&mut out, 0x1122, head, &records, len);
    out.truncate(total);
    (out, journal::BATCH_HEADER + len)
}

fn block() -> Vec<u8> {
    let mut out = vec![0xEE; 3];
    let mut block = OpenBlock::begin(&mut out);
    block.push(&mut out, LedgerId(1), &entry(1, 0, b"ab"));
    block.push(&mut out, LedgerId(2), &entry(2, 5, b""));
    block.finish(&mut out, 9, 4096);
    out.split_off(3)
}

fn footer() -> Footer {
    Footer {
        layout: segment::Layout::Sorted,
        runs: vec![
            Run { ledger: LedgerId(1), first: 0, count: 1 },
            Run { ledger: LedgerId(2), first: 5, count: 1 },
        ],
        blocks: vec![Block { offset: 4096, len: 130, ledger: LedgerId(1), first: 0 }],
    }
}

const OWNER: Owner = Owner { store: 0x1122, shard: 2, shards: 3 };

fn segment_row() -> SegmentRow {
    let ledgers = LedgerId(5)..=LedgerId(6);
    SegmentRow { id: 9, len: 1000, footer: 88, ledgers, live: 800, punch_due: true, small: true }
}

fn golden() -> Vec<(&'static str, Vec<u8>)> {
    let (batch, end) = batch();
    let store = 0x1122;
    let cluster = "c".to_owned();
    let format =
        Format { version: 2, store, cluster, shards: ShardMap::new(3), data_dirs: 2, journal_dirs: 1 };
    let shards = ShardMap { initial: 3, increases: vec![Increase { above: LedgerId(9), shards: 5 }] };
    let grown = Format { version: 4, shards, ..format.clone() };
    assert_eq!(Format::decode(&grown.encode()).as_ref(), Ok(&grown));
    let incarnation = Incarnation(3);
    let data_loss = true;
    let journaled = true;
    let shard = 2;
    let identity = Identity { store, incarnation, boot: 4, data_loss, journaled, shard };
    let row = LedgerRow {
        term: Term(2),
        tombstone: false,
        sealed: Some(None),
        lac: Some(EntryId(1)),
        lafr: None,
        flushed: Some(EntryId(7)),
        attributes: Some(Arc::new(attributes())),
    };
    vec![
        ("FORMAT", format.encode()),
        ("IDENTITY", identity.encode()),
        ("journal header", journal::encode_header(OWNER, 7).to_vec()),
        ("journal batch", batch[..end].to_vec()),
        ("segment block", block()),
        ("segment footer", footer().encode(9)),
        ("ledger row", row.encode()),
        ("segment row", encode_segment(&segment_row())),
        ("SEEN", rollback_counter::encode(5, "b1")),
        ("CLUSTER", cluster_id::encode(0x1122)),
        ("FORMAT with added shards", grown.encode()),
    ]
}

#[test]
fn every_format_keeps_its_bytes() {
    let lines: Vec<String> = golden().iter().map(|(name, bytes)| format!("{name}: {}", hex(bytes))).collect();
    let known: Vec<&str> = include_str!("golden.txt").lines().collect();
    assert_eq!(lines, known, "formats have changed:\n{}", lines.join("\n"));
}

/// Startup continues from the highest sequence number in the journal, so a huge one would overflow.
#[test]
fn an_impossible_sequence_number_is_rejected_despite_a_valid_checksum() {
    for (seq, durable, valid) in [(1 << 62, 6, true), (u64::MAX, 6, false), (8, u64::MAX - 1, false)] {
        let mut out = vec![0; 4096];
        journal::encode_batch(&mut out, 0x1122, BatchHead { generation: 7, seq, durable }, &[], 0);
        assert_eq!(journal::decode_batch(&out, 0x1122, 7).is_some(), valid, "{seq}, {durable}");
    }
}

#[test]
fn what_is_written_is_read_back() {
    let (bytes, end) = batch();
    let found = journal::decode_batch(&bytes, 0x1122, 7).unwrap();
    assert_eq!(found.head, BatchHead { generation: 7, seq: 8, durable: 6 });
    let body = Bytes::copy_from_slice(&bytes[journal::BATCH_HEADER..end]);
    assert_eq!(journal::decode_records(&body, found.count).unwrap(), records());
    let block = Bytes::from(block());
    let entries: Vec<_> = segment::open_block(&block, 9, 4096).unwrap().map(Option::unwrap).collect();
    assert_eq!(entries, [(LedgerId(1), entry(1, 0, b"ab")), (LedgerId(2), entry(2, 5, b""))]);
    assert_eq!(Footer::decode(&footer().encode(9), 9), Some(footer()));
    for (name, bytes) in golden() {
        match name {
            "FORMAT" => assert_eq!(Format::decode(&bytes).unwrap().encode(), bytes),
            "SEEN" => assert_eq!(rollback_counter::decode(&bytes), Some((5, "b1".to_owned()))),
            "CLUSTER" => assert_eq!(cluster_id::decode(&bytes), Some(0x1122)),
            "IDENTITY" => assert_eq!(Identity::decode(&bytes).unwrap().encode(), bytes),
            "ledger row" => assert_eq!(LedgerRow::decode(&bytes).unwrap().encode(), bytes),
            _ => {}
        }
    }
}

#[test]
fn no_flipped_bit_passes() {
    let (batch, end) = batch();
    for (name, bytes) in golden() {
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            let passes = match name {
                "FORMAT" => Format::decode(&bad).is_ok(),
                "IDENTITY" => Identity::decode(&bad).is_some(),
                "journal header" => journal::decode_header(&bad, OWNER).is_some_and(|g| g == 7),
                "journal batch" => {
                    let mut whole = batch.clone();
                    whole[..end].copy_from_slice(&bad);
                    journal::decode_batch(&whole, 0x1122, 7).is_some()
                }
                "segment block" => segment::open_block(&Bytes::from(bad), 9, 4096).is_some(),
                "segment footer" => Footer::decode(&bad, 9).is_some(),
                _ => false,
            };
            assert!(!passes, "{name}: flipped bit {at} passes");
        }
    }
    // Intact bytes must not decode in the wrong place: a segment block at another offset, or a journal write
    // in another store or in a reused file (another generation).
    assert!(segment::open_block(&Bytes::from(block()), 9, 8192).is_none());
    assert!(journal::decode_batch(&batch, 0x1123, 7).is_none());
    assert!(journal::decode_batch(&batch, 0x1122, 6).is_none());
}

#[test]
fn an_unordered_footer_is_rejected_despite_a_valid_checksum() {
    let refused = |change: fn(&mut Footer)| {
        let mut footer = footer();
        footer.blocks.push(Block { offset: 4226, len: 10, ledger: LedgerId(2), first: 5 });
        assert_eq!(Footer::decode(&footer.encode(9), 9).as_ref(), Some(&footer));
        change(&mut footer);
        Footer::decode(&footer.encode(9), 9).is_none()
    };
    assert!(refused(|f| f.runs.swap(0, 1)));
    assert!(refused(|f| f.runs[1] = f.runs[0]));
    assert!(refused(|f| f.runs[0].count = 0));
    assert!(refused(|f| f.runs[1].first = u64::MAX));
    assert!(refused(|f| f.blocks[1].offset = 0));
    assert!(refused(|f| f.blocks[0].len = u64::MAX));
    assert!(refused(|f| f.blocks[0].ledger = LedgerId(3)));
}

#[test]
fn the_blocks_of_a_bulk_file_may_lie_in_any_order_but_not_overlap() {
    let decodes = |offset| {
        let mut footer = Footer { layout: segment::Layout::Bulk, ..footer() };
        footer.blocks.push(Block { offset, len: 10, ledger: LedgerId(2), first: 5 });
        let bytes = footer.encode(9);
        assert!(bytes.ends_with(&[2, 0, 0, 0]));
        Footer::decode(&bytes, 9) == Some(footer)
    };
    assert_eq!(
        [0, 4086, 4087, 4225, 4226, 9000, u64::MAX].map(decodes),
        [true, true, false, false, true, true, false]
    );
}

#[test]
fn a_block_of_a_bulk_file_is_verified_by_its_entries() {
    let entries = [entry(1, 4, b"ab"), entry(1, 5, b"c")];
    let mut records = vec![Record::Padding { zeros: 2 }];
    records.extend(entries.clone().map(|entry| Record::Add { ledger: LedgerId(1), entry }));
    let mut out = vec![1; 4096];
    let len = records.iter().map(Record::len).sum();
    journal::encode_batch(&mut out, 0x1122, BatchHead { generation: 7, seq: 8, durable: 6 }, &records, len);
    let body = Bytes::copy_from_slice(&out[journal::BATCH_HEADER..][..len]);
    assert_eq!((&body[..7], journal::decode_records(&body, 3)), (&[10, 2, 0, 0, 0, 0, 0][..], Some(records)));
    let open = |bytes: &[u8], ledger, first| {
        let block = Block { offset: 0, len: bytes.len() as u64, ledger: LedgerId(ledger), first };
        segment::open_listed(&Bytes::copy_from_slice(bytes), 9, &block)
    };
    let block = &body[7..];
    let mut read = open(block, 1, 4).unwrap();
    read.skip_to((LedgerId(1), EntryId(5)));
    assert_eq!(read.collect::<Vec<_>>(), [Some((LedgerId(1), entries[1].clone()))]);
    assert!(
        [open(block, 2, 4), open(block, 1, 3), open(&block[..len - 8], 1, 4)].iter().all(Option::is_none)
    );
    for at in 0..block.len() * 8 {
        let mut bad = block.to_vec();
        bad[at / 8] ^= 1 << (at % 8);
        assert!(open(&bad, 1, 4).is_none(), "flipped bit {at} passes");
    }
}

#[test]
fn a_newer_format_is_recognised_whatever_follows() {
    let mut newer = Format {
        version: 2,
        store: 1,
        cluster: "c".to_owned(),
        shards: ShardMap::new(1),
        data_dirs: 1,
        journal_dirs: 0,
    }
    .encode();
    newer[8] = 5;
    newer.truncate(13);
    assert_eq!(Format::decode(&newer), Err(FormatError::Newer(5)));
}

/// Format version 1 stays readable.
#[test]
fn the_first_version_is_read() {
    let bytes = |name: &str| -> Vec<u8> {
        let line = include_str!("golden.v1.txt").lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let hex = line.trim_start_matches(": ");
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    };
    let format = Format::decode(&bytes("FORMAT")).unwrap();
    let layout =
        (format.store, &*format.cluster, format.shards.count(), format.data_dirs, format.journal_dirs);
    assert_eq!(layout, (0x1122, "c", 1, 1, 0));
    let identity = Identity::decode(&bytes("IDENTITY")).unwrap();
    assert_eq!((identity.incarnation, identity.boot, identity.shard), (Incarnation(3), 4, 0));
    assert!(identity.data_loss && !identity.journaled);
    let one = Owner { store: 0x1122, shard: 0, shards: 1 };
    assert_eq!(journal::decode_header(&bytes("journal header"), one), Some(7));
    let row = decode_segment(9, &encode_segment(&segment_row())[..32]).unwrap();
    assert_eq!(row, SegmentRow { live: 912, punch_due: false, small: false, ..segment_row() });
    assert_eq!(decode_segment(9, &encode_segment(&segment_row())), Some(segment_row()));
}

#[test]
fn checksums_of_long_payloads_are_those_of_their_bytes() {
    // The encoder derives the checksum of a long payload from the entry's checksum, and computes that of a
    // short one. Mix both lengths to cover both paths.
    let lens = [0, 9000, 5, 8 << 10, 200_000, (8 << 10) - 1, 70_000];
    let payload = |n: usize| (0..n).map(|i| (i * i / 3) as u8).collect::<Vec<_>>();
    let entries: Vec<Entry> = lens.iter().zip(0..).map(|(n, id)| entry(7, id, &payload(*n))).collect();
    let records: Vec<Record> =
        entries.iter().map(|e| Record::Add { ledger: LedgerId(7), entry: e.clone() }).collect();
    let len = records.iter().map(Record::len).sum();
    let mut out = vec![0xEE; journal::batch_len(len)];
    let head = BatchHead { generation: 7, seq: 8, durable: 6 };
    journal::encode_batch(&mut out, 0x1122, head, &records, len);
    let found = journal::decode_batch(&out, 0x1122, 7).expect("sound");
    let body = Bytes::copy_from_slice(&out[journal::BATCH_HEADER..journal::BATCH_HEADER + len]);
    assert_eq!(journal::decode_records(&body, found.count), Some(records));
    let mut out = vec![0xEE; 3];
    let mut block = OpenBlock::begin(&mut out);
    entries.iter().for_each(|e| block.push(&mut out, LedgerId(7), e));
    block.finish(&mut out, 9, 4096);
    let read = segment::open_block(&Bytes::from(out.split_off(3)), 9, 4096).expect("sound");
    assert_eq!(read.map(|e| e.expect("parses").1).collect::<Vec<_>>(), entries);
}

#[test]
fn u64_max_is_not_a_valid_entry_id() {
    for (id, read) in [(u64::MAX - 1, true), (u64::MAX, false)] {
        let record = Record::Add { ledger: LedgerId(7), entry: entry(7, id, b"x") };
        let mut out = vec![0; journal::batch_len(record.len())];
        let head = BatchHead { generation: 7, seq: 8, durable: 6 };
        journal::encode_batch(&mut out, 0x1122, head, std::slice::from_ref(&record), record.len());
        let body = Bytes::copy_from_slice(&out[journal::BATCH_HEADER..journal::BATCH_HEADER + record.len()]);
        assert_eq!(journal::decode_records(&body, 1).is_some(), read, "{id}");
    }
}

#[test]
fn a_payload_that_changed_after_its_check_is_not_sealed_as_good() {
    let mut bad = entry(7, 0, &[3; 9000]);
    bad.payload = vec![4; 9000].into();
    let mut out = Vec::new();
    let mut block = OpenBlock::begin(&mut out);
    block.push(&mut out, LedgerId(7), &bad);
    block.finish(&mut out, 9, 4096);
    assert!(segment::open_block(&Bytes::from(out), 9, 4096).is_none());
}
