//! Tests of rolling bookie restarts.

use super::*;
use crate::writer::EventKind;

impl Open {
    /// Processes the writer's events until the timer fires that lets failed bookies rejoin the ensemble.
    pub(super) async fn readmission(&mut self) {
        loop {
            let event = tokio::time::timeout(Duration::from_secs(10), self.events.recv()).await;
            let event = event.expect("a bookie that failed once is never placed again").unwrap();
            let due = matches!(event.kind, EventKind::Readmit);
            self.writer.on_event(event);
            if due {
                return;
            }
        }
    }
}

/// With a 3/3/3 quorum, the writer needs three working bookies at all times. After the spare is used, the
/// only replacement for each stopped bookie is the one restarted before it.
#[tokio::test]
async fn an_open_ledger_outlives_a_rolling_restart_with_one_spare() {
    let w = world(4, (3, 3, 3));
    let mut o = open(&w).await;
    for (id, bookie) in (0..).zip(&w.bookies.refs()[..3]) {
        w.bookies.faults(&bookie.id, |f| f.down = true);
        o.append(&["a"]);
        let progress = o.until(|p| p.failed.is_some() || p.drained()).await;
        assert_eq!((progress.failed, progress.lac), (None, Some(EntryId(id))), "without {bookie}");
        w.bookies.faults(&bookie.id, |f| f.down = false);
        if id < 2 {
            o.readmission().await;
        }
    }
}
