//! What befalls a bookie behind a round, while its lease stands.

use super::Scene;
use crate::repair::{Status, roll_call};
use std::sync::Arc;

/// Of four bookies that a round has just found whole.
async fn whole() -> (Scene, Arc<Status>) {
    let scene = Scene::new(4);
    let (_, status) = scene.round(&[]).await;
    status.change(|f| f.leader = true);
    assert!(roll_call(&status, &scene.bookies).await.is_whole());
    (scene, status)
}

#[tokio::test]
async fn who_is_dead_or_another_store_is_away_at_once() {
    let (scene, status) = whole().await;
    scene.bookies.faults(&scene.refs[1].id, |f| f.down = true);
    scene.bookies.wipe(&scene.refs[3].id, true);
    assert!(status.figures().is_whole(), "no round has seen it");
    let figures = roll_call(&status, &scene.bookies).await;
    assert!(!figures.is_whole());
    assert_eq!(figures.away, [1, 3].map(|at| scene.refs[at].id.clone()));
}

#[tokio::test]
async fn who_never_answers_is_away() {
    let (scene, status) = whole().await;
    scene.bookies.stepping(true);
    assert_eq!(roll_call(&status, &scene.bookies).await.away.len(), 4);
}

#[tokio::test]
async fn a_store_that_a_round_began_to_count_on_meanwhile_is_not_vouched_for() {
    let (scene, status) = whole().await;
    let all = status.figures().sound;
    status.change(|f| f.sound.truncate(1));
    scene.bookies.stepping(true);
    let meanwhile = async {
        status.change(|f| f.sound = all);
        scene.bookies.deliver(0);
    };
    let (figures, ()) = tokio::join!(biased; roll_call(&status, &scene.bookies), meanwhile);
    assert!(figures.away.is_empty() && !figures.is_whole(), "{figures:?}");
}
