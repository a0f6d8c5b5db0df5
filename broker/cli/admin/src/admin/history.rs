//! `geminga admin history`: the last hour as one small chart for each figure.

use super::connections::note_unreachable;
use crate::output::{Column, grid, items};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{rate, throughput};
use anyhow::Result;
use serde_json::Value;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const MINUTES: u64 = 60;

const FIGURES: &[Column] = &[
    ("Messages in", "rateIn", rate),
    ("Messages out", "rateOut", rate),
    ("Bytes in", "throughputIn", throughput),
    ("Bytes out", "throughputOut", throughput),
    ("Backlog", "backlogMessages", whole),
    ("Connections", "connections", whole),
    ("Median latency", "latencyMedianMs", milliseconds),
    ("p99 latency", "latencyP99Ms", milliseconds),
];

fn whole(value: &Value) -> String {
    format!("{:.0}", value.as_f64().unwrap_or_default())
}

fn milliseconds(value: &Value) -> String {
    format!("{:.1} ms", value.as_f64().unwrap_or_default())
}

/// One bar for the highest value of each minute, with the newest on the right. A dot stands for no value.
fn chart(samples: &[Value], field: &str, highest: f64) -> String {
    let time = |sample: &Value| sample["time"].as_u64().unwrap_or(0);
    let end = samples.last().map_or(0, time);
    let bar = |age| {
        let values = samples.iter().filter(|it| end.saturating_sub(time(it)) / 60_000 == age);
        let value = values.filter_map(|it| it[field].as_f64()).reduce(f64::max);
        // Zero divided by zero becomes index 0.
        value.map_or('·', |value| BARS[((value / highest * 7.0).ceil() as usize).min(7)])
    };
    (0..MINUTES).rev().map(bar).collect()
}

pub(crate) async fn show(Session { client, out }: &Session) -> Result<()> {
    let history: Value = client.get(&Resource::cluster("history")).await?;
    let samples = items(&history["samples"]);
    let row = |(label, field, format): &Column| {
        let highest = samples.iter().filter_map(|it| it[field].as_f64()).reduce(f64::max);
        let cell = |value: Option<f64>| value.map_or("-".to_owned(), |it| format(&it.into()));
        let latest = samples.last().and_then(|it| it[field].as_f64());
        vec![
            (*label).to_owned(),
            chart(samples, field, highest.unwrap_or_default()),
            cell(latest),
            cell(highest),
        ]
    };
    let head = ["", "LAST HOUR, BY MINUTE", "LATEST", "HIGHEST"].map(str::to_owned).into();
    out.show(&history, || grid(std::iter::once(head).chain(FIGURES.iter().map(row))))?;
    note_unreachable(&history);
    Ok(())
}

#[test]
fn each_minute_has_a_bar_for_its_highest_value() {
    let samples = [(0, 8), (130_000, 1), (140_000, 4), (190_000, 0)];
    let samples = samples.map(|(time, value)| serde_json::json!({ "time": time, "v": value }));
    assert_eq!(chart(&samples, "v", 8.0).trim_start_matches('·'), "█·▂▅");
}
