//! Runs many seeds and sums their results. It replaces the standard test harness, which needs a real clock.

use super::checkpoint::replace;
use super::child::{self, Case, Counts, Report, SIMULATOR, Trace, format_counts, parse_counts, setting};
use std::collections::VecDeque;
use std::ops::Range;
use std::process::ExitCode;

/// A run without a checkpoint stops after this many violations.
const VIOLATIONS_MAX: usize = 10;

/// A name, and a function that returns the failures.
pub(crate) type Test = (String, Box<dyn Fn() -> Vec<String>>);

pub(crate) fn test(name: &str, run: impl Fn() -> Vec<String> + 'static) -> Test {
    (name.to_owned(), Box::new(run))
}

/// Runs one case if the environment names one, and otherwise the tests. The output has the standard harness's format.
pub(crate) fn main(run: fn(Case, Trace) -> Report, mut tests: Vec<Test>) -> ExitCode {
    if child::run_if_asked(run) {
        return ExitCode::SUCCESS;
    }
    let (flags, filters): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|arg| arg.starts_with('-'));
    if flags.iter().any(|flag| flag == "--list") {
        tests.iter().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let all = tests.len();
    let mut failed = 0;
    tests.retain(|(name, _)| filters.is_empty() || filters.iter().any(|filter| name.contains(filter)));
    for (name, test) in &tests {
        let failures = test();
        println!("test {name} ... {}", if failures.is_empty() { "ok" } else { "FAILED" });
        failures.iter().for_each(|failure| println!("{failure}"));
        failed += usize::from(!failures.is_empty());
    }
    let word = if failed == 0 { "ok" } else { "FAILED" };
    let passed = tests.len() - failed;
    let left = all - tests.len();
    println!(
        "test result: {word}. {passed} passed; {failed} failed; 0 ignored; 0 measured; {left} filtered out"
    );
    ExitCode::from(u8::from(failed > 0))
}

/// Runs seeds a few at a time, and passes on their reports in order for as long as `take` returns true.
pub(crate) fn run_while(seeds: Range<u64>, variant: &str, mut take: impl FnMut(&Case, Report) -> bool) {
    let jobs = setting("_JOBS").map_or(2, |it| it.parse().expect("a number of processes"));
    let mut cases = seeds.map(|seed| Case { seed, variant: variant.to_owned() }).map(|it| (it.start(), it));
    let mut running: VecDeque<_> = cases.by_ref().take(jobs).collect();
    while running.pop_front().is_some_and(|(child, case)| take(&case, Report::of(child))) {
        running.extend(cases.next());
    }
    for (mut child, _) in running {
        child.kill().and_then(|()| child.wait()).expect("the child can be ended");
    }
}

/// Fails unless one of the first seeds of a variant has a violation that starts with `label`.
#[cfg(feature = "museum")]
pub(crate) fn detect(variant: &str, seeds_max: u64, label: &str) -> Vec<String> {
    let mut failures = vec![format!("{variant} is not caught by {seeds_max} seeds")];
    run_while(0..seeds_max, variant, |case, report| {
        if let Some(violation) = report.violation.filter(|it| it.starts_with(label)) {
            println!("museum {variant}: {} seeds: {violation}", case.seed + 1);
            failures.clear();
        }
        !failures.is_empty()
    });
    failures
}

/// The sums over several runs.
#[derive(Default)]
pub(crate) struct Totals {
    counts: Counts,
    pub(crate) violations: Vec<String>,
}

impl Totals {
    fn count(&mut self, name: &str) -> &mut u64 {
        self.counts.entry(name.to_owned()).or_default()
    }

    pub(crate) fn add(&mut self, case: &Case, report: &Report) {
        *self.count("seeds") += 1;
        report.counts.iter().for_each(|(name, count)| *self.count(name) += count);
        let describe = |it| format!("seed {}: {it}; replay: {}", case.seed, case.replay_command());
        self.violations.extend(report.violation.iter().map(describe));
    }

    fn load(text: &str) -> Self {
        let mut lines = text.lines();
        let counts = lines.next().and_then(parse_counts).expect("a checkpoint starts with its counts");
        Self { counts, violations: lines.map(str::to_owned).collect() }
    }
}

/// Runs the seeds that the environment selects, or else the first `default`, and returns the violations. One seed in
/// `replay_every` runs twice. A run of at least the default length must also raise every counter above zero.
pub(crate) fn explore(default: u64, replay_every: u64) -> Vec<String> {
    let (first, end) = setting("").map_or((0, default), |text| {
        let (first, end) = text.split_once("..").expect("seeds are given as first..end");
        (first.parse().expect("a number before .."), end.parse().expect("a number after .."))
    });
    let file = setting("_CHECKPOINT");
    let variant = setting("_VARIANT").unwrap_or_default();
    let stored = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    let mut totals = stored.as_deref().map(Totals::load).unwrap_or_default();
    run_while(first.max(*totals.count("next"))..end, &variant, |case, report| {
        totals.add(case, &report);
        if case.seed.is_multiple_of(replay_every) {
            *totals.count("replays") += 1;
            if Report::of(case.start()) != report {
                totals.violations.push(format!("seed {} does not repeat itself", case.seed));
            }
        }
        *totals.count("next") = case.seed + 1;
        if let Some(file) = &file {
            replace(
                file.as_ref(),
                &format!("{}\n{}", format_counts(&totals.counts), totals.violations.join("\n")),
            );
        }
        file.is_some() || totals.violations.len() < VIOLATIONS_MAX
    });
    let Totals { mut counts, mut violations } = totals;
    let [seeds, ms, _] = ["seeds", "ms", "next"].map(|name| counts.remove(name).unwrap_or(0));
    let hours = ms as f64 / 3.6e6;
    let found = violations.len();
    println!(
        "figure: {SIMULATOR} {seeds} seeds, {found} violations, {hours:.1} simulated hours: {}",
        format_counts(&counts)
    );
    counts.retain(|_, count| *count == 0);
    if seeds >= default && variant.is_empty() && !counts.is_empty() {
        violations.push(format!("never happened: {:?}", counts.keys()));
    }
    violations
}
