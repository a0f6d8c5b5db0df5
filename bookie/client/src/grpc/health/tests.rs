//! Tests of slow bookie detection with simulated time.

use super::*;

fn id(n: u32) -> BookieId {
    BookieId::new(&format!("b{n}")).unwrap()
}

fn run(health: &Health, from: Instant, seconds: u64, millis: &[u64]) -> Instant {
    for tenth in 0..seconds * 10 {
        for (n, took) in (0..).zip(millis) {
            let now = from + Duration::from_millis(tenth * 100);
            health.answered(&id(n), Duration::from_millis(*took), now);
        }
    }
    from + Duration::from_secs(seconds)
}

#[test]
fn slow_is_four_times_the_median_for_five_seconds() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 4, &[2, 2, 40]);
    assert_eq!(health.slow(now), [], "not yet");
    let now = run(&health, now, 3, &[2, 2, 40]);
    assert_eq!(health.slow(now), [id(2)]);
    let now = run(&health, now, 10, &[2, 2, 3]);
    assert_eq!(health.slow(now), [], "it has come back");
}

#[test]
fn short_pause_or_latency_below_the_floor_is_not_slow() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 2, &[1, 1, 900]);
    let now = run(&health, now, 20, &[1, 1, 4]);
    assert_eq!(health.slow(now), [], "4 ms is below the floor");
}

#[test]
fn only_the_slowest_is_quarantined_and_old_samples_expire() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 20, &[1, 1, 1, 50, 60]);
    assert_eq!(health.slow(now), [id(4)]);
    assert_eq!(health.slow(now + SAMPLE_TTL), []);
    assert_eq!(health.latency(&id(4), now + SAMPLE_TTL), None);
}

/// Returns whether bookie b2 is quarantined (avoided for being slow).
fn quarantined(health: &Health, now: Instant) -> bool {
    health.slow(now).contains(&id(2))
}

#[test]
fn consecutive_quarantines_double_up_to_an_hour() {
    let health = Health::default();
    let mut now = Instant::now();
    for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
        let begun = run(&health, now, 6, &[2, 2, 40]);
        assert!(quarantined(&health, begun), "before {minutes} min");
        // The quarantined bookie receives no adds.
        let hold = Duration::from_secs(60 * minutes);
        assert!(quarantined(&health, begun + hold - Duration::from_secs(2)), "{minutes} min");
        assert!(!quarantined(&health, begun + hold), "it is tried again after {minutes} min");
        now = begun + hold;
    }
    assert_eq!(health.quarantines(), 8);
}

#[test]
fn doubling_resets_after_being_fast_for_the_quarantine_duration() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 6, &[2, 2, 40]) + QUARANTINE.first;
    let now = run(&health, now, 6, &[2, 2, 40]) + QUARANTINE.first * 2;
    let short = run(&health, now, 60, &[2, 2, 2]);
    let begun = run(&health, short, 12, &[2, 2, 40]);
    assert!(
        quarantined(&health, begun + QUARANTINE.first * 3),
        "one fast minute proves nothing after two away"
    );
    let now = run(&health, begun + QUARANTINE.first * 4, 245, &[2, 2, 2]);
    let begun = run(&health, now, 12, &[2, 2, 40]);
    assert!(quarantined(&health, begun));
    assert!(!quarantined(&health, begun + QUARANTINE.first), "four fast minutes do after four");
}

#[test]
fn quarantined_bookie_that_becomes_fast_is_released_early() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 6, &[2, 2, 40]);
    // A slow bookie leaves quarantine early only after its average latency has been low for five seconds.
    let now = run(&health, now, 5, &[2, 2, 2]);
    assert!(quarantined(&health, now));
    let now = run(&health, now, 8, &[2, 2, 2]);
    assert!(!quarantined(&health, now));
}

#[test]
fn generation_advances_at_and_during_a_quarantine() {
    let health = Health::default();
    let start = Instant::now();
    let now = run(&health, start, 4, &[2, 2, 40]);
    assert_eq!(health.generation(), 0);
    let now = run(&health, now, 3, &[2, 2, 40]);
    assert_eq!((health.generation(), health.quarantines()), (1, 1));
    run(&health, now, 10, &[2, 2, 40]);
    assert_eq!((health.generation(), health.quarantines()), (3, 1));
}

#[test]
fn median_is_cached() {
    let health = Health::default();
    let start = Instant::now();
    run(&health, start, 1, &[2, 2, 2]);
    let computed = || health.tracks.lock().median;
    let at = start + Duration::from_secs(1);
    health.answered(&id(0), Duration::from_millis(2), at);
    assert_eq!(computed(), Some((at, Some(Duration::from_millis(2)))));
    for n in 0..1000 {
        health.answered(&id(n % 3), Duration::from_millis(80), at + MEDIAN_CACHE_TTL / 2);
    }
    assert_eq!(computed(), Some((at, Some(Duration::from_millis(2)))), "the tick is not over");
    health.answered(&id(0), Duration::from_millis(80), at + MEDIAN_CACHE_TTL);
    let (when, median) = computed().unwrap();
    assert!(when == at + MEDIAN_CACHE_TTL && median > Some(Duration::from_millis(70)), "{median:?}");
}

#[test]
fn one_stall_does_not_make_a_rarely_used_bookie_slow() {
    let health = Health::default();
    let start = Instant::now();
    for second in 0..40 {
        let stalled = if second == 3 { 2500 } else { 1 };
        for (n, took) in (0..).zip([1, 1, stalled]) {
            health.answered(&id(n), Duration::from_millis(took), start + Duration::from_secs(second));
        }
    }
    assert_eq!(health.quarantines(), 0);
}
