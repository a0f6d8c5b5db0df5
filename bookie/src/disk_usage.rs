//! Maps free disk space to a usage level, with hysteresis. No I/O.
//!
//! Each level is entered at one threshold and left only below a lower one, so that the level does not flap.

pub use geminga_bookie_client::registry::record::DiskSpace;
use geminga_common::disk::Space;

/// Disk usage thresholds, in percent of the file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watermarks {
    /// Usage at which placement avoids this bookie ([`DiskSpace::NoNewLedgers`]). Default 85.
    pub no_new_ledgers: u8,
    /// Usage at which ordinary adds are rejected ([`DiskSpace::RecoveryOnly`]). Default 92.
    pub recovery_only: u8,
    /// Usage at which recovery writes are rejected too ([`DiskSpace::Nothing`]). Default 97.
    pub nothing: u8,
    /// Usage below which new ledgers are placed here again. Default 80.
    pub reopen_new_ledgers: u8,
    /// Usage below which ordinary adds are accepted again. Default 90.
    pub reopen_adds: u8,
    /// Usage below which recovery writes are accepted again. Default 95.
    pub reopen_recovery: u8,
    /// With at least this many free bytes, the thresholds are ignored. Default 0, which disables this
    /// override.
    pub enough_free: u64,
}

impl Default for Watermarks {
    fn default() -> Self {
        Self {
            no_new_ledgers: 85,
            recovery_only: 92,
            nothing: 97,
            reopen_new_ledgers: 80,
            reopen_adds: 90,
            reopen_recovery: 95,
            enough_free: 0,
        }
    }
}

impl Watermarks {
    /// Whether the thresholds ascend and each level is left below the usage at which it is entered.
    pub(crate) fn is_valid(&self) -> bool {
        let enter = [self.no_new_ledgers, self.recovery_only, self.nothing];
        let leave = [self.reopen_new_ledgers, self.reopen_adds, self.reopen_recovery];
        enter.is_sorted()
            && leave.is_sorted()
            && self.nothing <= 100
            && enter.iter().zip(leave).all(|(e, l)| l < *e)
    }

    /// Returns the disk usage level that applies with this much free `space`, given the current level `now`.
    pub(crate) fn next(&self, now: DiskSpace, space: Space) -> DiskSpace {
        if self.enough_free > 0 && space.available >= self.enough_free {
            return DiskSpace::Open;
        }
        let used = u128::from(space.total.saturating_sub(space.available)) * 100;
        let reaches = |percent: u8| used >= u128::from(percent) * u128::from(space.total);
        let entered = if reaches(self.nothing) {
            DiskSpace::Nothing
        } else if reaches(self.recovery_only) {
            DiskSpace::RecoveryOnly
        } else if reaches(self.no_new_ledgers) {
            DiskSpace::NoNewLedgers
        } else {
            DiskSpace::Open
        };
        let mut level = now;
        while level > entered {
            level = match level {
                DiskSpace::Nothing if !reaches(self.reopen_recovery) => DiskSpace::RecoveryOnly,
                DiskSpace::RecoveryOnly if !reaches(self.reopen_adds) => DiskSpace::NoNewLedgers,
                DiskSpace::NoNewLedgers if !reaches(self.reopen_new_ledgers) => DiskSpace::Open,
                _ => return level,
            };
        }
        level.max(entered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_entered_at_their_mark_and_left_below_a_lower_one() {
        let marks = Watermarks::default();
        let mut now = DiskSpace::Open;
        let mut story = |percents: &[u64]| -> Vec<DiskSpace> {
            let step = |percent: &u64| {
                now = marks.next(now, Space { total: 1000, available: 1000 - percent * 10 });
                now
            };
            percents.iter().map(step).collect()
        };
        use DiskSpace::{NoNewLedgers, Nothing, Open, RecoveryOnly};
        assert_eq!(
            story(&[84, 85, 91, 92, 96, 97, 100]),
            [Open, NoNewLedgers, NoNewLedgers, RecoveryOnly, RecoveryOnly, Nothing, Nothing]
        );
        assert_eq!(
            story(&[96, 95, 94, 91, 90, 89, 85, 80, 79]),
            [
                Nothing,
                Nothing,
                RecoveryOnly,
                RecoveryOnly,
                RecoveryOnly,
                NoNewLedgers,
                NoNewLedgers,
                NoNewLedgers,
                Open
            ]
        );
        assert_eq!(story(&[99, 10]), [Nothing, Open], "levels can be skipped");
    }

    #[test]
    fn enough_free_bytes_outweigh_shares() {
        let marks = Watermarks { enough_free: 100, ..Watermarks::default() };
        assert_eq!(marks.next(DiskSpace::Nothing, Space { total: 10_000, available: 100 }), DiskSpace::Open);
        assert_eq!(marks.next(DiskSpace::Open, Space { total: 10_000, available: 99 }), DiskSpace::Nothing);
        assert!(marks.is_valid());
        assert!(!Watermarks { reopen_adds: 92, ..marks }.is_valid());
    }
}
