//! Inspects segment files: verifies every footer, and every block and entry outside dead blocks.

use super::{Part, Report, gone};
use crate::gc;
use crate::manifest::Content;
use crate::segments::{FileProblem, Segment, SegmentRow, deleted_id};
use crate::store::ShardPaths;
use std::io;

impl Report<'_> {
    pub(super) fn segments(&mut self, place: &ShardPaths, content: &Content) -> io::Result<()> {
        let dir = place.data_dir.join("segments");
        // Bulk files are listed with the journal.
        let mut known: Vec<_> = content.bulk_files.iter().map(|id| format!("{id:016x}.seg")).collect();
        for row in &content.segments {
            known.push(format!("{:016x}.seg", row.id));
            let segment = Segment::open(&self.held, &dir, row.clone());
            self.segment(row, &segment, content)?;
        }
        match self.disk.list(&dir) {
            Ok(names) => {
                for name in names.iter().filter(|name| !known.contains(name)) {
                    let what =
                        if deleted_id(name).is_some() { "being deleted" } else { "not in the manifest" };
                    writeln!(self.out, "  segments/{name}: {what}")?;
                }
            }
            Err(error) => self.findings.push(format!("{}: {error}", dir.display())),
        }
        Ok(())
    }

    fn segment(&mut self, row: &SegmentRow, segment: &Segment, content: &Content) -> io::Result<()> {
        let name = format!("segments/{:016x}.seg", row.id);
        let Ok(footer) = segment.footer() else {
            let what = match segment.file_problem() {
                Some(FileProblem::Missing) => "the file is missing".to_owned(),
                Some(FileProblem::Unreadable(kind)) => format!("the file cannot be opened ({kind})"),
                Some(FileProblem::Length(len)) => format!("the file has {len} bytes instead of {}", row.len),
                None => "corrupt footer".to_owned(),
            };
            self.findings.push(format!("{name}: {what}"));
            return Ok(());
        };
        let dead = gc::dead_blocks(&footer, |ledger| gone(content, ledger));
        let mut entries = 0;
        let mut bytes = 0;
        let mut bad = 0;
        let mut accepted = 0;
        let dropped = |offset| content.dropped.iter().any(|b| (b.segment, b.offset) == (row.id, offset));
        for (block, _) in footer.blocks.iter().zip(&dead).filter(|(_, dead)| !**dead) {
            if dropped(block.offset) {
                accepted += 1;
                continue;
            }
            match segment.verified(block) {
                Ok(found) => {
                    entries += found.len();
                    bytes += found.iter().map(|(_, entry)| entry.payload.len()).sum::<usize>();
                }
                Err(_) => {
                    bad += 1;
                    let first = (block.ledger, block.first);
                    self.findings.push(format!(
                        "{name}: corrupt block at offset {}, first entry {first:?}",
                        block.offset
                    ));
                }
            }
        }
        let dead = dead.iter().filter(|dead| **dead).count();
        writeln!(
            self.out,
            "  {name}: {} B, ledgers {} to {}, {} runs, {} blocks ({dead} dead, {bad} bad, \
             {accepted} accepted as lost), {entries} entries with {bytes} B",
            row.len,
            row.ledgers.start(),
            row.ledgers.end(),
            footer.runs.len(),
            footer.blocks.len()
        )?;
        let part = self.part;
        for run in footer.runs.iter().filter(|run| part.shows(run.ledger, Part::Segments)) {
            let last = run.last().0;
            writeln!(self.out, "    ledger {}: entries {} to {last}", run.ledger, run.first)?;
        }
        Ok(())
    }
}
