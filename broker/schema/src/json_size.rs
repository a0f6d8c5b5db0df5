//! Limits the memory of parsed JSON. A value takes at least 32 bytes, and an object with a member about 600.

const VALUES_MAX: usize = 400_000;
const OBJECTS_MAX: usize = 60_000;
/// A comparison holds two schemas.
const SCHEMA_OBJECTS_MAX: usize = 40_000;

/// The values of a JSON text, and those of them that are objects with a member.
fn count(json: &[u8]) -> (usize, usize) {
    let mut values = 1;
    let mut objects = 0;
    let mut previous = b' ';
    let mut bytes = json.iter().copied().filter(|byte| !byte.is_ascii_whitespace());
    while let Some(byte) = bytes.next() {
        let is_first_member = previous == b'{' && byte != b'}';
        objects += usize::from(is_first_member);
        values += usize::from(is_first_member || (previous == b'[' && byte != b']') || byte == b',');
        if byte == b'"' {
            while let Some(inner) = bytes.next().filter(|inner| *inner != b'"') {
                if inner == b'\\' {
                    bytes.next();
                }
            }
        }
        previous = byte;
    }
    (values, objects)
}

fn check_all(texts: impl IntoIterator<Item = impl AsRef<[u8]>>, objects_max: usize) -> Result<(), String> {
    let mut all_values = 0;
    let mut all_objects = 0;
    for (values, objects) in texts.into_iter().map(|text| count(text.as_ref())) {
        all_values += values;
        all_objects += objects;
        if all_values > VALUES_MAX || all_objects > objects_max {
            return Err(format!("more than {VALUES_MAX} JSON values or {objects_max} objects"));
        }
    }
    Ok(())
}

/// Checks that a text may be parsed into a tree of values.
///
/// # Errors
/// The limits, as "more than ...".
pub fn check(json: &[u8]) -> Result<(), String> {
    check_all([json], OBJECTS_MAX)
}

/// Checks the texts of a new schema and its references.
pub(crate) fn check_schema(texts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<(), String> {
    check_all(texts, SCHEMA_OBJECTS_MAX).map_err(|limits| format!("with its references, it has {limits}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;
    use serde_json::Value;

    /// A value with its counts.
    fn random(rng: &mut Rng, depth: u64) -> (Value, (usize, usize)) {
        let text = |rng: &mut Rng| -> String {
            (0..rng.below(5)).map(|_| ['"', '\\', ',', '{', '[', ' '][rng.below(6) as usize]).collect()
        };
        if depth == 0 || rng.below(3) == 0 {
            return (text(rng).into(), (1, 0));
        }
        let (children, counts): (Vec<_>, Vec<_>) = (0..rng.below(4)).map(|_| random(rng, depth - 1)).unzip();
        let values = 1 + counts.iter().map(|it| it.0).sum::<usize>();
        let objects = counts.iter().map(|it| it.1).sum::<usize>();
        if rng.below(2) == 0 {
            return (children.into(), (values, objects));
        }
        let members =
            children.into_iter().enumerate().map(|(at, child)| (format!("{at}{}", text(rng)), child));
        (members.collect(), (values, objects + usize::from(values > 1)))
    }

    #[test]
    fn the_counts_are_those_of_the_parsed_value() {
        let rng = &mut Rng::seeded(1);
        for _ in 0..2000 {
            let (value, counts) = random(rng, 4);
            assert_eq!(count(format!("{value:#}").as_bytes()), counts, "{value}");
        }
    }

    #[test]
    fn a_text_just_past_a_limit_is_refused() {
        let is_accepted =
            |item: &str, count| check(format!("[{}]", vec![item; count].join(",")).as_bytes()).is_ok();
        assert!(is_accepted("{}", VALUES_MAX - 1) && !is_accepted("{}", VALUES_MAX));
        assert!(is_accepted(r#"{"":0}"#, OBJECTS_MAX) && !is_accepted(r#"{"":0}"#, OBJECTS_MAX + 1));
    }
}
