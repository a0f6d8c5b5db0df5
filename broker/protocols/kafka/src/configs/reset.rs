//! The values of `share.auto.offset.reset`.

/// Where a share group starts in a partition that it has not read before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reset {
    Earliest,
    Latest,
    /// At the first record that is at most this many milliseconds old.
    Age(u64),
}

impl Reset {
    pub(super) fn parse(value: &str) -> Option<Self> {
        match value {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => duration_ms(&value.strip_prefix("by_duration:")?.to_ascii_uppercase()).map(Self::Age),
        }
    }
}

/// Parses ISO 8601's `PnDTnHnMn.nS`.
fn duration_ms(text: &str) -> Option<u64> {
    let text = text.strip_prefix('P').filter(|it| !it.is_empty() && !it.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut total = 0.0;
    for (mut rest, units) in
        [(date, &[('D', 86_400e3)][..]), (time, &[('H', 3_600e3), ('M', 60e3), ('S', 1e3)])]
    {
        for &(unit, ms) in units {
            let Some((number, after)) = rest.split_once(unit) else { continue };
            let is_plain = number.bytes().all(|it| it.is_ascii_digit() || (it == b'.' && unit == 'S'));
            total += number.parse::<f64>().ok().filter(|_| is_plain)? * ms;
            rest = after;
        }
        rest.is_empty().then_some(())?;
    }
    Some(total.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn a_duration_has_its_units_in_order() {
        let rng = &mut Rng::seeded(1);
        for _ in 0..1000 {
            let [days, hours, minutes, ms] = [400, 50, 100, 100_000].map(|limit| rng.below(limit));
            let text = format!("P{days}DT{hours}H{minutes}M{}.{:03}S", ms / 1000, ms % 1000);
            let expected = ((days * 24 + hours) * 60 + minutes) * 60_000 + ms;
            assert_eq!(Reset::parse(&format!("by_duration:{text}")), Some(Reset::Age(expected)));
        }
        assert_eq!(Reset::parse("by_duration:pt5m"), Some(Reset::Age(300_000)));
        for invalid in ["", "P", "PT", "P1DT", "P1H", "PT1S1M", "PT-1S", "PT1e3S", "PT1.5H", "PTS", "1D"] {
            assert_eq!(Reset::parse(&format!("by_duration:{invalid}")), None, "{invalid}");
        }
    }
}
