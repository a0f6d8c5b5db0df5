//! Runs one seed in a process of its own, in which the C library's clock and randomness are replaced. That also fixes
//! the order of hash maps and the choices of `select!`.

use mad_turmoil::time::SimClocksGuard;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub(crate) const SIMULATOR: &str = env!("CARGO_CRATE_NAME");

pub(super) fn variable(suffix: &str) -> String {
    format!("GEMINGA_{}{suffix}", SIMULATOR.to_uppercase())
}

pub(crate) fn setting(suffix: &str) -> Option<String> {
    std::env::var(variable(suffix)).ok()
}

/// Everything that determines a run.
#[derive(Clone)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    /// Selects an injected bug or narrows the plan. Usually empty.
    pub(crate) variant: String,
}

/// The events of a run, which must be identical in two runs of a case.
pub(crate) struct Trace {
    is_printed: bool,
    hash: u64,
    events: u64,
}

pub(crate) type Counts = BTreeMap<String, u64>;

/// The result of a run.
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Report {
    hash: u64,
    pub(crate) counts: Counts,
    pub(crate) violation: Option<String>,
}

impl Trace {
    pub(crate) fn note(&mut self, now: Duration, text: &str) {
        self.events += 1;
        text.bytes().for_each(|byte| self.mix(byte.into()));
        self.mix(now.as_micros() as u64);
        if self.is_printed {
            println!("{:>9.3} {text}", now.as_secs_f64());
        }
    }

    /// Adds a value to the hash alone.
    pub(crate) fn mix(&mut self, value: u64) {
        self.hash = (self.hash ^ value).wrapping_mul(0x0000_0100_0000_01B3);
    }

    pub(crate) fn report(&self, now: Duration, mut counts: Counts, violation: Option<String>) -> Report {
        counts.extend([("events".to_owned(), self.events), ("ms".to_owned(), now.as_millis() as u64)]);
        Report { hash: self.hash, counts, violation }
    }
}

pub(super) fn format_counts(counts: &Counts) -> String {
    counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(" ")
}

pub(super) fn parse_counts(text: &str) -> Option<Counts> {
    let parse = |(name, count): (&str, &str)| Some((name.to_owned(), count.parse().ok()?));
    text.split(' ').map(|word| parse(word.split_once('=')?)).collect()
}

impl Report {
    fn parse(line: &str) -> Option<Self> {
        let (hash, rest) = line.strip_prefix("report ")?.split_once(' ')?;
        let (counts, violation) = rest.split_once(';')?;
        let violation = Some(violation.trim().to_owned()).filter(|it| !it.is_empty());
        Some(Self { hash: hash.parse().ok()?, counts: parse_counts(counts)?, violation })
    }

    /// Waits for a child. If it prints no report, the end of its stderr is the violation.
    pub(super) fn of(child: Child) -> Self {
        let output = child.wait_with_output().expect("the child can be awaited");
        String::from_utf8_lossy(&output.stdout).lines().find_map(Self::parse).unwrap_or_else(|| {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let lines: Vec<&str> = stderr.lines().collect();
            let end = lines[lines.len().saturating_sub(12)..].join(" | ");
            Self {
                violation: Some(format!("the process ended ({}): {end}", output.status)),
                ..Self::default()
            }
        })
    }
}

impl Case {
    pub(super) fn start(&self) -> Child {
        let mut command = Command::new(std::env::current_exe().expect("a test has a file"));
        command.env(variable("_SEED"), self.seed.to_string()).env(variable("_VARIANT"), &self.variant);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the test starts once more")
    }

    pub(super) fn replay_command(&self) -> String {
        let Self { seed, variant } = self;
        let variant =
            if variant.is_empty() { String::new() } else { format!(" {}={variant}", variable("_VARIANT")) };
        format!("{}={seed}{variant} cargo test -p geminga-sim --test {SIMULATOR}", variable("_REPLAY"))
    }
}

/// Runs the case that the environment names, if any, and prints its report.
#[allow(clippy::disallowed_methods)] // a new thread, whose hash map keys are not seeded yet
pub(super) fn run_if_asked(run: fn(Case, Trace) -> Report) -> bool {
    let Some(seed) = setting("_SEED").or(setting("_REPLAY")) else { return false };
    let case = Case {
        seed: seed.parse().expect("a seed is a number"),
        variant: setting("_VARIANT").unwrap_or_default(),
    };
    let trace = Trace { is_printed: setting("_SEED").is_none(), hash: 0, events: 0 };
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(case.seed));
    let thread = std::thread::Builder::new().stack_size(16 << 20).spawn(move || {
        let _clocks = SimClocksGuard::init();
        run(case, trace)
    });
    let Report { hash, counts, violation } = thread.unwrap().join().expect("a seed does not panic");
    println!("report {hash} {}; {}", format_counts(&counts), violation.unwrap_or_default());
    true
}
