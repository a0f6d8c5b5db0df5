//! Inspects journal files with the replay code, read-only.

use super::{Part, Report};
use crate::format::journal::Record;
use crate::journal::{self, InvalidBatch, Range, ScannedBatch, Survey};
use crate::manifest::Content;
use crate::store::ShardPaths;
use geminga_common::ids::LedgerId;
use std::io;

impl Report<'_> {
    pub(super) fn journal(&mut self, place: &ShardPaths, id: u64, content: &Content) -> io::Result<()> {
        let survey = match journal::survey(self.disk, place, id, &content.bulk_files, Range::whole(0)) {
            Ok(survey) => survey,
            Err(error) => {
                self.findings.push(format!("{}: {error}", place.journal_dir.display()));
                return Ok(());
            }
        };
        let Survey { files, batches, invalid, unreadable } = survey;
        let label = |file: usize| {
            let file = &files[file];
            format!("{}/{}", if file.bulk.is_some() { "segments" } else { "journal" }, file.name)
        };
        for id in content.bulk_files.iter().filter(|id| files.iter().all(|file| file.bulk != Some(**id))) {
            self.findings.push(format!("segments/{id:016x}.seg: the bulk file is missing"));
        }
        for (number, file) in files.iter().enumerate() {
            let own = batches.iter().filter(|b| b.file == number);
            let seqs = own.clone().map(|b| b.found.head.seq);
            let count = own.clone().count();
            let low = seqs.clone().min();
            let high = seqs.max();
            match file.generation {
                Some(generation) => writeln!(
                    self.out,
                    "  {}: {} B, generation {generation:x}, {count} batches {:?} to {:?}",
                    label(number),
                    file.len,
                    low.unwrap_or(0),
                    high.unwrap_or(0)
                )?,
                None if file.blank => writeln!(self.out, "  {}: never used", label(number))?,
                None => self.findings.push(format!("{}: corrupt header", label(number))),
            }
            let listed = content.journal.iter().find(|row| Some(row.generation) == file.generation);
            if file.is_truncated || listed.is_some_and(|row| file.len < row.len) {
                self.findings.push(format!("{}: the file is truncated", label(number)));
            }
            for batch in own {
                self.batch(batch)?;
            }
        }
        for (file, at) in unreadable {
            let name = label(file);
            self.findings.push(format!("{name}: unreadable page at offset {at}"));
        }
        if files.iter().all(|file| file.bulk.is_some()) {
            self.findings.push(format!("{}: no journal file", place.journal_dir.display()));
        }
        let chain = journal::follow(batches, content.mark, content.durable);
        writeln!(
            self.out,
            "  journal: complete from batch {} to {}",
            content.mark,
            chain.stopped.saturating_sub(1)
        )?;
        for tail in invalid.iter().filter(|tail| tail.seq >= chain.stopped) {
            let name = label(tail.file);
            let InvalidBatch { seq, at, len, .. } = tail;
            writeln!(
                self.out,
                "  {name}: batch {seq} at {at}, {len} B, checksum mismatch: replay ends before it"
            )?;
        }
        if chain.known >= chain.stopped {
            let text = format!("synced journal batch {} is missing: data is lost", chain.stopped);
            self.findings.push(format!("{}: {text}", place.journal_dir.display()));
        }
        Ok(())
    }

    fn batch(&mut self, batch: &ScannedBatch) -> io::Result<()> {
        let Some(records) = crate::format::journal::decode_records(&batch.records, batch.found.count) else {
            self.findings.push(format!("journal batch {} has an invalid record", batch.found.head.seq));
            return Ok(());
        };
        let part = self.part;
        let wanted = |record: &&Record| match part {
            Part::Journal => true,
            Part::Ledger(ledger) => of(record) == Some(ledger),
            _ => false,
        };
        for record in records.iter().filter(wanted) {
            let seq = batch.found.head.seq;
            match record {
                Record::Add { ledger, entry } => {
                    let id = entry.id;
                    let len = entry.payload.len();
                    let sound = if entry.verify(*ledger) { "" } else { ", checksum wrong" };
                    writeln!(self.out, "    {seq}: add {ledger}:{id}, {len} B{sound}")?;
                }
                other => writeln!(self.out, "    {seq}: {other:?}")?,
            }
        }
        let wrong =
            |record: &&Record| matches!(record, Record::Add { ledger, entry } if !entry.verify(*ledger));
        for record in records.iter().filter(wrong) {
            let text =
                format!("{:?} of batch {}: entry with a wrong checksum", of(record), batch.found.head.seq);
            self.findings.push(text);
        }
        Ok(())
    }
}

fn of(record: &Record) -> Option<LedgerId> {
    match record {
        Record::Add { ledger, .. }
        | Record::Term { ledger, .. }
        | Record::Hint { ledger, .. }
        | Record::Delete { ledger }
        | Record::Seal { ledger, .. }
        | Record::Attributes { ledger, .. } => Some(*ledger),
        Record::ReplayStopped { .. } | Record::Idle | Record::Watermark { .. } | Record::Padding { .. } => {
            None
        }
    }
}
