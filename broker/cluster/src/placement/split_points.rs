//! Chooses the hashes at which a bundle is split.

use super::error::BundleError;
use geminga_common::names::{Bundle, BundleRange};
use serde::{Deserialize, Serialize};

/// The most boundaries that one split adds. All new bundles are installed in one transaction.
const POINTS_MAX: usize = 32;

/// Where to split a bundle.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SplitAt {
    /// In the middle of its hash range.
    Middle,
    /// So that both halves have the same number of topics.
    EqualTopics,
    /// So that both halves have the same load.
    EqualLoad,
    /// At these hashes. Each starts a new bundle.
    Hashes(Vec<u32>),
}

/// The hash that divides a range into halves.
pub fn middle(range: BundleRange) -> u32 {
    range.lower().midpoint(range.upper())
}

/// The hash that divides topics, given as hash and weight, most evenly.
pub fn weighted_middle(mut topics: Vec<(u32, f64)>) -> Result<u32, BundleError> {
    topics.sort_by_key(|(hash, _)| *hash);
    let half = topics.iter().map(|(_, weight)| weight).sum::<f64>() / 2.0;
    let mut below = 0.0;
    let gaps = topics.windows(2).filter_map(|pair| {
        below += pair[0].1;
        (pair[0].0 < pair[1].0).then(|| (pair[0].0.midpoint(pair[1].0) + 1, (below - half).abs()))
    });
    let best = gaps.min_by(|a, b| a.1.total_cmp(&b.1));
    let too_few = "the bundle has fewer than two topics to divide; split it by range instead";
    best.map(|(at, _)| at).ok_or_else(|| BundleError::Refused(too_few.to_owned()))
}

/// The bundles that result from splitting `parent` at `points`, in ascending order.
pub fn children(parent: &Bundle, points: &[u32]) -> Result<Vec<Bundle>, BundleError> {
    if !(1..=POINTS_MAX).contains(&points.len()) {
        return Err(BundleError::Refused(format!(
            "a split needs 1 to {POINTS_MAX} boundaries, not {}",
            points.len()
        )));
    }
    let mut bounds = [&[parent.range.lower()], points, &[parent.range.upper()]].concat();
    bounds[1..=points.len()].sort_unstable();
    let child = |pair: &[u32]| {
        Some(Bundle { namespace: parent.namespace.clone(), range: BundleRange::new(pair[0], pair[1])? })
    };
    let outside = || format!("the boundaries must be distinct and inside the bundle {}", parent.range);
    bounds.windows(2).map(child).collect::<Option<_>>().ok_or_else(|| BundleError::Refused(outside()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weighted_middle_separates_a_heavy_topic_and_never_equal_hashes() {
        assert_eq!(weighted_middle(vec![(30, 1.0), (10, 1.0), (20, 1.0), (21, 1.0)]), Ok(21));
        assert_eq!(weighted_middle(vec![(10, 1.0), (20, 1.0), (30, 100.0)]), Ok(26));
        assert_eq!(weighted_middle(vec![(5, 1.0), (5, 1.0), (9, 0.0)]), Ok(8));
        assert!(weighted_middle(vec![(5, 1.0), (5, 1.0)]).is_err());
    }

    #[test]
    fn children_cover_the_parent_and_boundaries_outside_it_are_refused() {
        let parent = Bundle::parse("a/b/0x00000010_0x00000020").unwrap();
        let ranges: Vec<_> =
            children(&parent, &[0x18, 0x11]).unwrap().iter().map(|c| c.range.to_string()).collect();
        assert_eq!(ranges, ["0x00000010_0x00000011", "0x00000011_0x00000018", "0x00000018_0x00000020"]);
        for points in [&[][..], &[0x10], &[0x20], &[0x30], &[0x01], &[0x15, 0x15]] {
            assert!(children(&parent, points).is_err(), "{points:?}");
        }
    }
}
