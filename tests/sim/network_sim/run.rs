//! Runs one seed: load with faults, the end of all faults (healing), more load, and the final check.

use crate::faults::Faults;
use crate::plan::Plan;
use crate::shared::child::{Case, Report, Trace};
use crate::sim::Sim;
use crate::{final_check, node, reader, repair, topic_owner};
use geminga_common::clock::Clock;
use geminga_common::rng::Rng;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The length of one simulation step.
const TICK: Duration = Duration::from_millis(2);
/// How long load continues after all faults end. Some entries must be acknowledged in that time.
const AFTER: Duration = Duration::from_secs(15);
/// A run that takes more simulated time than this counts as hung.
const END: Duration = Duration::from_secs(600);

pub(crate) fn run(case: Case, trace: Trace) -> Report {
    #[cfg(feature = "museum")]
    let _bug = crate::injected_bugs::inject(&case.variant);
    let seed = case.seed;
    let sim = Sim::new(seed, Plan::new(&mut Rng::seeded(seed)), trace);
    sim.note(|| format!("{:#?}", sim.plan));
    let mut turmoil = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .simulation_duration(END * 2)
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(sim.plan.latency_max)
        .tcp_capacity(4096)
        .build();
    hosts(&mut turmoil, &sim);
    let mut faults = Faults::new(sim.clone());
    let mut acked = None;
    let mut judged = false;
    let mut step = |turmoil: &mut turmoil::Sim<'_>| {
        if let Err(error) = turmoil.step() {
            sim.check.lock().broken(format!("a host ended: {error}"));
        }
        sim.clock.advance(TICK);
        sim.metadata().tick();
        let now = sim.clock.mono();
        if now < sim.plan.heal {
            faults.step(turmoil);
        } else if acked.is_none() {
            faults.heal(turmoil);
            sim.note(|| "healed".to_owned());
            acked = Some(sim.check.lock().seen.acked);
        } else {
            // Keep stepping after the faults end, to restart any store that failed before then.
            faults.step(turmoil);
        }
        if now >= sim.plan.heal + AFTER && !judged {
            judged = true;
            sim.ending.store(true, Ordering::Relaxed);
            let mut check = sim.check.lock();
            if Some(check.seen.acked) == acked {
                check.broken(format!("liveness: nothing was acknowledged for {AFTER:?} after the healing"));
            }
            let sim = sim.clone();
            turmoil.client("judge", async move { final_check::judge(sim).await });
        }
        if now > END {
            sim.check.lock().broken("liveness: the end is not reached".to_owned());
        }
        judged
    };
    loop {
        let judged = step(&mut turmoil);
        let over = sim.check.lock().is_broken().is_some() || (judged && !turmoil.is_host_running("judge"));
        if over {
            break;
        }
    }
    let mut check = sim.check.lock();
    let counts = check.seen.fields().map(|(name, count)| (name.to_owned(), *count)).into();
    sim.trace.lock().report(sim.clock.mono(), counts, check.is_broken().cloned())
}

fn hosts(turmoil: &mut turmoil::Sim<'_>, sim: &Arc<Sim>) {
    for number in 0..sim.plan.bookies {
        let sim = sim.clone();
        turmoil.host(format!("b{number}"), move || node::node(sim.clone(), number));
    }
    for number in 0..sim.plan.owners {
        let sim = sim.clone();
        turmoil.host(format!("o{number}"), move || topic_owner::owner(sim.clone(), number));
    }
    let one = sim.clone();
    let other = sim.clone();
    turmoil.host("reader", move || reader::reader(one.clone()));
    turmoil.host("repair", move || repair::repairer(other.clone()));
}
