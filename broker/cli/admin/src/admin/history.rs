//! `geminga admin history`: the last hour as one small chart for each figure.

use super::connections::note_unreachable;
use crate::output::grid;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{rate, throughput};
use anyhow::Result;
use geminga_api::history::{ClusterHistory, Sample};
use serde_json::json;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const MINUTES: u64 = 60;

type Field = fn(&Sample) -> Option<f64>;
type Figure = (&'static str, Field, fn(f64) -> String);

const FIGURES: &[Figure] = &[
    ("Messages in", |it| Some(it.rate_in), rate),
    ("Messages out", |it| Some(it.rate_out), rate),
    ("Bytes in", |it| Some(it.throughput_in), throughput),
    ("Bytes out", |it| Some(it.throughput_out), throughput),
    ("Backlog", |it| Some(it.backlog_messages? as f64), whole),
    ("Connections", |it| Some(it.connections as f64), whole),
    ("Median latency", |it| it.latency_median_ms, milliseconds),
    ("p99 latency", |it| it.latency_p99_ms, milliseconds),
];

fn whole(value: f64) -> String {
    format!("{value:.0}")
}

fn milliseconds(value: f64) -> String {
    format!("{value:.1} ms")
}

/// One bar for the highest value of each minute, with the newest on the right. A dot stands for no value.
fn chart(samples: &[Sample], field: Field, highest: f64) -> String {
    let end = samples.last().map_or(0, |it| it.time);
    let bar = |age| {
        let values = samples.iter().filter(|it| end.saturating_sub(it.time) / 60_000 == age);
        let value = values.filter_map(field).reduce(f64::max);
        // Zero divided by zero becomes index 0.
        value.map_or('·', |value| BARS[((value / highest * 7.0).ceil() as usize).min(7)])
    };
    (0..MINUTES).rev().map(bar).collect()
}

pub(crate) async fn show(Session { client, out }: &Session) -> Result<()> {
    let history: ClusterHistory = client.get(&Resource::cluster("history")).await?;
    let samples = &history.samples;
    let row = |&(label, field, format): &Figure| {
        let highest = samples.iter().filter_map(field).reduce(f64::max);
        let cell = |value: Option<f64>| value.map_or("-".to_owned(), format);
        let latest = samples.last().and_then(field);
        vec![
            label.to_owned(),
            chart(samples, field, highest.unwrap_or_default()),
            cell(latest),
            cell(highest),
        ]
    };
    let head = ["", "LAST HOUR, BY MINUTE", "LATEST", "HIGHEST"].map(str::to_owned).into();
    out.show(&json!(history), || grid(std::iter::once(head).chain(FIGURES.iter().map(row))))?;
    note_unreachable(&history.unreachable_brokers);
    Ok(())
}

#[test]
fn each_minute_has_a_bar_for_its_highest_value() {
    let samples = [(0, 8), (130_000, 1), (140_000, 4), (190_000, 0)];
    let samples = samples.map(|(time, value)| Sample { time, rate_in: value.into(), ..Sample::default() });
    assert_eq!(chart(&samples, |it| Some(it.rate_in), 8.0).trim_start_matches('·'), "█·▂▅");
}
