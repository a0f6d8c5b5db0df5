//! Matches property names with the expressions of `patternProperties`, and charges a budget by their compiled size.

use crate::avro::{Budget, Unreadable};
use geminga_broker_catalog::{case_folding_steps, with_ascii_classes};
use regex::{Regex, RegexBuilder};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The sizes that a compiled expression may have, which are tried in order.
const SIZES: [usize; 3] = [4 << 10, 32 << 10, 256 << 10];
/// Compiling this many bytes costs one step.
const BYTES_PER_STEP: usize = 4;
/// The steps for parsing one byte of an expression, and for looking up one Unicode class.
const BYTE_STEPS: usize = 20;
const CLASS_STEPS: usize = 2_000;
/// Making this many characters ignore case costs one step.
const FOLDINGS_PER_STEP: usize = 8;
const CACHE_BYTES_MAX: usize = 32 << 10;

struct Compiled {
    regex: Regex,
    /// The steps for one byte of a name. A search may visit every state for it.
    byte_steps: usize,
}

/// The expressions that one comparison has met. An invalid one matches nothing.
#[derive(Default)]
pub(super) struct Patterns<'a>(HashMap<&'a str, Option<Compiled>>);

impl<'a> Patterns<'a> {
    pub(super) fn is_match(
        &mut self,
        pattern: &'a str,
        name: &str,
        budget: &mut Budget,
    ) -> Result<bool, Unreadable> {
        budget.spend_on(pattern)?;
        let compiled = match self.0.entry(pattern) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(compile(pattern, budget)?),
        };
        let Some(Compiled { regex, byte_steps }) = compiled else { return Ok(false) };
        budget.spend(name.len() * *byte_steps)?;
        Ok(regex.is_match(name))
    }
}

/// As in ECMA-262, which JSON Schema follows, classes such as `\w` are ASCII.
fn compile(pattern: &str, budget: &mut Budget) -> Result<Option<Compiled>, Unreadable> {
    let classes = pattern.matches(r"\p").count() + pattern.matches(r"\P").count();
    let text = with_ascii_classes(pattern, "dw");
    for size in SIZES {
        budget.spend(size / BYTES_PER_STEP + pattern.len() * BYTE_STEPS + classes * CLASS_STEPS)?;
        budget.spend(case_folding_steps(&text) / FOLDINGS_PER_STEP)?;
        match RegexBuilder::new(&text).size_limit(size).dfa_size_limit(CACHE_BYTES_MAX).build() {
            Ok(regex) => return Ok(Some(Compiled { regex, byte_steps: size / SIZES[0] })),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => break,
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_ascii_and_may_be_repeated() {
        let is_match =
            |pattern, name| Patterns::default().is_match(pattern, name, &mut Budget::default()).unwrap();
        assert!(is_match(r"^[\w.-]{1,64}$", "a.b-c_1") && is_match(r"^\\d\D\W$", r"\dx-"));
        assert!(!is_match(r"^\w+$", "grüße") && !is_match(r"^[^\d]$", "1") && !is_match("(", "("));
    }

    #[test]
    fn large_expressions_use_up_the_budget_sooner() {
        let compiled = |class: &str| {
            let mut budget = Budget::default();
            (0..).take_while(|number| compile(&format!("^{class}{{5}}{number}"), &mut budget).is_ok()).count()
        };
        assert!(compiled(r"\w") > 1000);
        assert!(compiled(r"\pL") < 30);
        assert_eq!(compiled(&r"(?i)[a-\x{10FFFF}]".repeat(15)), 0);
    }
}
