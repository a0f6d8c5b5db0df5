//! A long ledger list moves to pages and to the archive, and behaves as if it were in memory.

use super::*;
use crate::cursor::{AckState, Acked, Log as _};
use geminga_common::metadata::list_all;
use geminga_common::rng::Rng;
use geminga_offload::blob::BlobStore as _;
use history::format::{decode_node, encode_node};
use history::{ArchiveGarbage, Wanted};

/// Each ledger has two entries.
fn story() -> OffloadRig {
    let mut story = OffloadRig::new();
    story.rig.deps.config = Arc::new(Config { roll_entries: 2, ..small() });
    story
}

async fn stored_record(story: &OffloadRig) -> Bytes {
    list_all(&story.rig.meta.inner, &story.rig.deps.keys.all_topics_prefix()).await.unwrap().remove(0).value
}

async fn objects(story: &OffloadRig) -> Vec<String> {
    story.blobs.list("test", None, usize::MAX).await.unwrap().into_iter().map(|it| it.key).collect()
}

async fn list(owner: &mut Owner, wanted: Wanted) {
    if let ReadOutcome::Pending(token) = owner.ml.list(wanted) {
        owner.result(token).await.unwrap();
    }
}

/// Checks one entry against the positions of all entries, of which `first` are trimmed.
async fn check_entry(owner: &mut Owner, all: &[Position], first: usize, nth: usize) {
    let at = all[nth];
    let end = owner.ml.end_position();
    assert!(owner.ml.holds(at) && owner.ml.clamp(at) == at);
    assert!(owner.ml.entries_between(at, end) >= (all.len() - nth) as u64);
    assert!(all.get(nth + 1).is_none_or(|next| owner.ml.next_position(at) <= *next));
    let token = owner.ml.find_by_index((0..nth as u64).map(|n| n % 3 + 1).sum());
    assert_eq!(owner.found(token).await, Some(at));
    assert_eq!(owner.ml.entries_between(at, end), (all.len() - nth) as u64);
    assert_eq!(owner.ml.entry_after(all[first], (nth - first) as u64), Some(at));
    list(owner, Wanted::Ledger(state::ledger_before(at))).await;
    assert_eq!(owner.ml.previous_position(at), (nth > first).then(|| all[nth - 1]));
}

async fn run(seed: u64) {
    let mut story = story();
    let mut rng = Rng::seeded(seed);
    let mut owner = story.rig.open().await;
    let mut all = owner.append(0..200).await;
    let mut first = 0;
    for _ in 0..80 {
        match rng.below(8) {
            0 | 1 => {
                all.extend(owner.append(all.len() as u32..all.len() as u32 + 1 + rng.below(150) as u32).await)
            }
            2 | 3 => story.release_next(&mut owner, 1 + rng.below(90) as usize).await,
            4 => {
                let floor = all[first + rng.below((all.len() - first) as u64 / 4) as usize];
                owner.ml.trim(Some(floor), Retention::NONE);
                owner.settle().await;
                first = all.partition_point(|at| at.ledger < floor.ledger);
            }
            5 => story.rig.meta.lose.lock().push(rng.below(2) == 0),
            _ => owner.ml.evict_ledgers(std::iter::empty()),
        }
        if rng.below(3) == 0 {
            // The owner crashes after some steps of its background work.
            for _ in 0..rng.below(4) {
                if let Ok(event) = tokio::time::timeout(Duration::from_secs(2), owner.mailbox.recv()).await {
                    owner.ml.on_event(event.unwrap(), &mut Vec::new());
                }
            }
            tokio::time::sleep(Duration::from_secs(5)).await;
            story.sweep().await;
            story.rig.deps.node_cache = Arc::default();
            owner = story.rig.open().await;
        }
        assert_eq!(owner.ml.first_position(), all[first], "seed {seed}");
        check_entry(&mut owner, &all, first, first + rng.below((all.len() - first) as u64) as usize).await;
        assert!(stored_record(&story).await.len() < 8_000);
    }
    owner = story.reopened(owner).await;
    assert_entries(&owner.read_all(all[first]).await, first as u32, (all.len() - first) as u32);
    assert_eq!(
        owner.ml.offloaded_bytes(),
        owner.ml.state().segments().iter().map(Segment::offloaded_bytes).sum::<u64>()
    );
    owner = story.reopened(owner).await;
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
    story.tombstones_cleared().await;
    story.sweep().await;
    assert_eq!(objects(&story).await, [""; 0], "seed {seed}");
    let keys = list_all(&story.rig.meta.inner, story.rig.deps.keys.root()).await.unwrap();
    // The catalog's sweep removes the topic's tombstone.
    let left: Vec<_> = keys.iter().map(|it| it.key.as_str()).filter(|key| !key.ends_with("ids")).collect();
    assert_eq!(left, ["/geminga/test/v1/deleted/public/default/story"], "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn crashes_during_paging_and_trimming_lose_nothing_and_leave_nothing() {
    for seed in 0..6 {
        run(seed).await;
    }
}

/// A topic of `pages` archived pages and one other, of which only the record is in memory.
async fn archived(story: &OffloadRig, pages: u32) -> (Owner, Vec<Position>) {
    let mut owner = story.rig.open().await;
    let all = owner.append(0..pages * 64 + 80).await;
    for _ in 0..pages {
        story.release_next(&mut owner, 32).await;
        owner.settle().await;
    }
    (story.reopened(owner).await, all)
}

#[tokio::test(start_paused = true)]
async fn a_seek_reads_one_leaf_and_a_trim_deletes_only_the_nodes_before_it() {
    let story = story();
    let (mut owner, all) = archived(&story, 18).await;
    let heights: Vec<_> = owner.ml.state().list.layout().roots.iter().map(|root| root.height).collect();
    assert_eq!((heights, objects(&story).await.len()), (vec![1, 0, 0], 18 + 19));
    let in_memory = owner.ml.state().segments().len();
    check_entry(&mut owner, &all, 0, 333).await;
    assert_eq!(owner.ml.state().segments().len(), in_memory + 32);
    for (first, left) in [(330, 13 + 14), (16 * 64, 2 + 2)] {
        owner.ml.trim(Some(all[first]), Retention::NONE);
        owner.settle().await;
        story.sweep().await;
        assert_eq!((owner.ml.first_position(), objects(&story).await.len()), (all[first], left));
    }
}

#[tokio::test(start_paused = true)]
async fn without_its_archive_a_topic_takes_appends_and_reports_the_gap() {
    let mut story = story();
    let (_, all) = archived(&story, 2).await;
    for key in objects(&story).await {
        geminga_offload::blob::discard(&story.blobs, &key).await.unwrap();
    }
    story.reset_tier();
    let mut owner = story.rig.open().await;
    let ReadOutcome::Pending(token) = owner.ml.read(all[9], ReadLimit::ONE, ReadClass::CatchUp) else {
        panic!()
    };
    assert!(matches!(owner.result(token).await, Err(ReadError::Unlisted(..))));
    owner.append(208..220).await;
    assert_entries(&owner.read_all(all[130]).await, 130, 90);
    // A trim that waits for the archive must not delay one that skips it.
    for (floor, first) in [(9, 0), (130, 130)] {
        owner.ml.trim(Some(all[floor]), Retention::NONE);
        owner.settle().await;
        assert_eq!(owner.ml.first_position(), all[first]);
    }
    let token = owner.ml.delete();
    owner.changed(token).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_in_a_gap_count_once_it_is_listed() {
    let story = story();
    let (mut owner, all) = archived(&story, 2).await;
    let mut acks = AckState::new(Acked::below(all[0]));
    all[..9].iter().rev().for_each(|at| _ = acks.ack(*at, &owner.ml));
    assert_eq!(acks.ack_range(all[11], all[20], &owner.ml), all[11]);
    assert!(acks.floor() < all[9]);
    owner.settle().await;
    assert!(acks.catch_up(&owner.ml));
    assert_eq!((acks.floor(), acks.backlog(&owner.ml)), (all[9], all.len() as u64 - 9));
}

#[tokio::test(start_paused = true)]
async fn hourly_messages_come_to_share_ledgers() {
    let rig = Rig::new(Config::default());
    let mut owner = rig.open().await;
    for hour in 0..48 {
        owner.append(hour..hour + 1).await;
        for _ in 0..6 {
            rig.clock.advance(Duration::from_secs(600));
            owner.ml.on_tick(&mut Vec::new());
            owner.settle().await;
        }
    }
    assert_eq!(owner.ml.stats().ledger_count, 2 + 4);
}

#[tokio::test(start_paused = true)]
async fn the_formats_match_their_golden_bytes_and_survive_corruption() {
    let golden = include_str!("paged_history.hex").lines().map(|line| {
        (0..line.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap())
            .collect::<Vec<_>>()
    });
    let node = |bytes: &[u8]| decode_node(bytes).map(|node| encode_node(&node));
    let codecs: [fn(&[u8]) -> _; 4] = [
        |bytes| record::decode(bytes).map(|(state, op_id)| record::encode(&state, op_id)),
        node,
        node,
        |bytes| ArchiveGarbage::decode(bytes).map(|garbage| garbage.encode()),
    ];
    let mut rng = Rng::seeded(1);
    assert_eq!(golden.clone().count(), codecs.len());
    for (bytes, codec) in golden.zip(codecs) {
        assert_eq!(codec(&bytes).unwrap(), bytes);
        for _ in 0..2_000 {
            let mut corrupt = bytes.clone();
            corrupt[rng.below(bytes.len() as u64) as usize] = rng.next_u64() as u8;
            assert!(codec(&corrupt).ok().is_none_or(|again| codec(&again).is_ok()));
        }
    }
}
