//! The regular expressions of RabbitMQ's policies and permissions. They often look ahead, as in `^(?!amq\.)`.
//!
//! The cost of a pattern is estimated from its syntax tree, so that an expensive one is refused before it is compiled.

use crate::case_folding::{ALL_CHARACTERS, case_folding_steps};
use fancy_regex::{Assertion, Expr, Regex, RegexBuilder};
use geminga_common::error::Code;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

const TEXT_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// The highest [`NamePattern::weight`] of a new pattern.
const WEIGHT_MAX: usize = 5_000;
/// The highest sum of the weights of one role's AMQP patterns. Its connections match them on the threads that serve clients.
pub(crate) const ROLE_WEIGHT_MAX: usize = 20_000;
/// The weights of one character class, of one with thousands of members such as `\pL`, and of an automaton. The pattern
/// and each of its lookarounds have an automaton.
const CLASS_WEIGHT: usize = 4;
const UNICODE_CLASS_WEIGHT: usize = 200;
const AUTOMATON_WEIGHT: usize = 50;
/// The weight of making a class of all characters ignore case.
const FOLDING_WEIGHT: usize = 2_000;
/// The factor for positions that a search may visit many times, because it backtracks.
const BACKTRACKING_FACTOR: usize = 16;
const BACKTRACKS_MAX: usize = 10_000;

/// What `\w`, `\d` and `\s` mean in a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Classes {
    /// For patterns that were stored below cluster level 8.
    #[default]
    Unicode,
    /// As in RabbitMQ.
    Ascii,
}

impl Classes {
    /// Whether this is the default.
    #[must_use]
    pub fn is_unicode(&self) -> bool {
        *self == Self::Unicode
    }

    fn apply(self, text: &str) -> Cow<'_, str> {
        if self.is_unicode() { text.into() } else { with_ascii_classes(text, "dsw").into() }
    }
}

/// Replaces classes and their opposites with ASCII ones. `letters` selects them among `d`, `s` and `w`. The results are valid
/// inside brackets too.
#[must_use]
pub fn with_ascii_classes(pattern: &str, letters: &str) -> String {
    let members = |letter: char| match letter.to_ascii_lowercase() {
        other if !letters.contains(other) => None,
        'd' => Some("0-9"),
        's' => Some(r"\t-\r\x20"),
        _ => Some("0-9A-Z_a-z"),
    };
    let mut text = String::new();
    let mut chars = pattern.chars();
    while let Some(next) = chars.next() {
        let escaped = (next == '\\').then(|| chars.next()).flatten();
        match escaped.zip(escaped.and_then(members)) {
            Some((letter, members)) => {
                text.extend([if letter.is_lowercase() { "[" } else { "[^" }, members, "]"])
            }
            None => text.extend([next].into_iter().chain(escaped)),
        }
    }
    text
}

/// Why a pattern is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NamePatternError {
    /// It is too long, or its syntax is wrong.
    #[error("the pattern must be a valid regular expression of at most {TEXT_BYTES_MAX} bytes")]
    Invalid,
    /// It is above the limit of its weight.
    #[error(
        "{code}: the pattern has a weight of {0}, and the limit is {WEIGHT_MAX}. Use fewer lookarounds and smaller repeat counts",
        code = Code::PATTERN_TOO_EXPENSIVE
    )]
    TooHeavy(usize),
    /// It is above that limit only because its classes are not ASCII.
    #[error(
        "{code}: the pattern needs ASCII classes, and so cluster level 8. Run `geminga admin cluster-level --raise`",
        code = Code::PATTERN_TOO_EXPENSIVE
    )]
    NeedsLevel,
    /// The policies of a virtual host would be above this limit together.
    #[error(
        "{code}: the patterns of all policies would have a weight above {0}. Delete policies, or simplify their patterns",
        code = Code::PATTERN_TOO_EXPENSIVE
    )]
    PoliciesTooHeavy(usize),
    /// Compiling the patterns has used up the budget of the request.
    #[error("{code}: compiling the patterns takes too long. Send fewer in one request", code = Code::PATTERN_TOO_EXPENSIVE)]
    TooMany,
    /// Matching it with all names has used up the budget of the request.
    #[error(
        "{code}: matching the patterns with the names takes too long. Use simpler patterns that start with ^, and delete policies of low priority first",
        code = Code::PATTERN_TOO_EXPENSIVE
    )]
    TooSlow,
}

/// A regular expression that may match anywhere in a name.
#[derive(Clone, Debug)]
pub struct NamePattern {
    /// `None` matches every name.
    regex: Option<Regex>,
    weight: usize,
}

impl NamePattern {
    /// Compiles a new pattern, unless it is too expensive.
    pub fn new(text: &str, classes: Classes) -> Result<Self, NamePatternError> {
        Self::weigh(text, classes)?;
        Self::stored(text, classes).ok_or(NamePatternError::Invalid)
    }

    /// The weight of a new pattern, unless that is too high. It does not compile it, and so may accept an invalid one.
    pub fn weigh(text: &str, classes: Classes) -> Result<usize, NamePatternError> {
        let weight = weight(text, classes).ok_or(NamePatternError::Invalid)?;
        if weight <= WEIGHT_MAX {
            Ok(weight)
        } else if self::weight(text, Classes::Ascii).is_some_and(|it| it <= WEIGHT_MAX) {
            Err(NamePatternError::NeedsLevel)
        } else {
            Err(NamePatternError::TooHeavy(weight))
        }
    }

    /// Compiles a stored pattern, whatever its weight.
    #[must_use]
    pub fn stored(text: &str, classes: Classes) -> Option<Self> {
        let weight = weight(text, classes)?;
        if matches_all(text) {
            return Some(Self { regex: None, weight });
        }
        let regex = RegexBuilder::new(&classes.apply(text))
            .backtrack_limit(BACKTRACKS_MAX)
            .delegate_size_limit(COMPILED_BYTES_MAX)
            .build();
        Some(Self { regex: Some(regex.ok()?), weight })
    }

    /// About the most steps that a search takes for one byte of a name. It also bounds the compiled size.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// `None` if the search takes too many steps.
    #[must_use]
    pub fn is_match(&self, name: &str) -> Option<bool> {
        self.regex.as_ref().map_or(Some(true), |regex| regex.is_match(name).ok())
    }
}

fn matches_all(text: &str) -> bool {
    matches!(text, "" | ".*" | "^.*" | "^.*$")
}

/// The weight of a pattern, without compiling it. `None` if it is invalid.
pub(crate) fn weight(text: &str, classes: Classes) -> Option<usize> {
    if matches_all(text) {
        return Some(1);
    }
    let text = Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX)?;
    let tree = Expr::parse_tree(&classes.apply(text)).ok()?.expr;
    Some(sum([
        positions(&tree),
        revisited_positions(&tree).saturating_mul(BACKTRACKING_FACTOR - 1),
        AUTOMATON_WEIGHT * (1 + lookarounds(&tree)),
        folding_steps(&tree) / (ALL_CHARACTERS / FOLDING_WEIGHT),
    ]))
}

fn sum(numbers: impl IntoIterator<Item = usize>) -> usize {
    numbers.into_iter().fold(0, usize::saturating_add)
}

fn folding_steps(expr: &Expr) -> usize {
    match expr {
        Expr::Delegate { inner, casei: true, .. } => case_folding_steps(&format!("(?i){inner}")),
        other => other.children_iter().map(folding_steps).sum(),
    }
}

/// The characters and classes of an expression, with all repeats written out.
fn positions(expr: &Expr) -> usize {
    match expr {
        Expr::Literal { val, .. } => val.len(),
        Expr::Any { .. } | Expr::GeneralNewline { .. } => CLASS_WEIGHT,
        Expr::Delegate { inner, .. } => {
            let large = [r"\p", r"\P", r"\w", r"\W"].map(|class| inner.matches(class).count());
            let members = inner.len() / 16 + inner.bytes().filter(|byte| !byte.is_ascii()).count();
            let digits = inner.matches(r"\d").count() + inner.matches(r"\D").count();
            CLASS_WEIGHT * (1 + 4 * digits) + members + UNICODE_CLASS_WEIGHT * large.iter().sum::<usize>()
        }
        Expr::Repeat { child, lo, hi, .. } => {
            positions(child).saturating_mul(if *hi == usize::MAX { (*lo).max(1) } else { *hi })
        }
        // Calls are expanded when they are compiled, and can double the size at each level.
        Expr::SubroutineCall(_) | Expr::Absent(_) => usize::MAX / 2,
        other => sum(other.children_iter().map(positions)).max(1),
    }
}

fn lookarounds(expr: &Expr) -> usize {
    usize::from(matches!(expr, Expr::LookAround(..))) + expr.children_iter().map(lookarounds).sum::<usize>()
}

/// Whether an automaton alone can match an expression.
fn is_regular(expr: &Expr) -> bool {
    use Expr::{Alt, Any, Concat, Delegate, Empty, Group, Literal, Repeat};
    matches!(expr, Empty | Any { .. } | Literal { .. } | Delegate { .. } | Expr::Assertion(_))
        || (matches!(expr, Concat(_) | Alt(_) | Group(_) | Repeat { .. })
            && expr.children_iter().all(is_regular))
}

/// The parts of an expression that match one after another.
fn sequence(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Concat(_) | Expr::Group(_) => expr.children_iter().flat_map(sequence).collect(),
        other => vec![other],
    }
}

/// Whether an expression can match in only one way at a given place.
fn has_no_choice(expr: &Expr) -> bool {
    match expr {
        Expr::LookAround(inner, _) => is_regular(inner),
        other => is_regular(other) && !matches!(other, Expr::Alt(_) | Expr::Repeat { .. }),
    }
}

/// The positions that a search may visit many times. After a leading `^`, they begin at the first lookaround or backreference
/// that follows a choice.
fn revisited_positions(expr: &Expr) -> usize {
    match sequence(expr).as_slice() {
        [Expr::Alt(choices)] => sum(choices.iter().map(revisited_positions)),
        [Expr::Assertion(Assertion::StartText), rest @ ..] => {
            let rest = rest.iter().copied().skip_while(|part| has_no_choice(part));
            sum(rest.skip_while(|part| is_regular(part)).map(positions))
        }
        _ if is_regular(expr) => 0,
        _ => positions(expr),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> Option<bool> {
        NamePattern::new(pattern, Classes::Ascii).unwrap().is_match(name)
    }

    #[test]
    fn ordinary_patterns_are_accepted() {
        let long = "a".repeat(255);
        for (pattern, matching, other) in [
            (r"^(?!amq\.)", "q", "amq.q"),
            ("b", "abc", "ac"),
            (r"^[\w.-]{1,64}$", "a.b-c_1", "grüße"),
            (r"^[\w-.]{1,255}$", &long, "a b"),
            (r"^tmp-\w{32}$", "tmp-0123456789abcdef0123456789abcdef", "tmp-0"),
            (r"^((?!private).)*$", &long, "a-private-b"),
            (r"^(?!amq\.)(?!tmp-)[\w.]{1,200}$|^amq\.gen-.*", "amq.gen-1", "tmp-1"),
            (r"^[\w.-]{1,64}(?<!\.dlq)$", "a.dlq.b", "a.dlq"),
            (r"^(?:(?!amq\.)[\w.-]{1,64})$", "a.b", "amq.b"),
            (r"^app\.(?!internal)[\w.-]{1,100}$", "app.a", "app.internal"),
            (r"^.{1,255}(?<!_error)$", &long, "a_error"),
            (r"[\w.]+(?<!dlq)-v\d$", &format!("{} a-v1", &long[..90]), "dlq-v1"),
            (r"(?i)^tmp[\W_][a-zа-я]+$", "TMP-Я", "tmpa"),
            (r"^(?<half>\d+)-\k<half>$", "12-12", "12-13"),
            (r"^[äöü]\S\s\\d$", "ä\u{2003} \\d", "ä  \\d"),
        ] {
            assert_eq!(
                [matches(pattern, matching), matches(pattern, other)],
                [Some(true), Some(false)],
                "{pattern}"
            );
        }
    }

    #[test]
    fn expensive_patterns_are_refused_without_compiling_them() {
        let refusal = |pattern: &str, classes| NamePattern::new(pattern, classes).err();
        assert_eq!(refusal("a{4950}", Classes::Ascii), None);
        assert_eq!(refusal("a{4951}", Classes::Ascii), Some(NamePatternError::TooHeavy(5001)));
        for heavy in [
            &r"(?!\w{15}10)".repeat(75),
            "(a{1000}){1000}",
            r"\pL{30}",
            r"(a\g<1>?)",
            "((){999}){999}",
            r"(?i)[[[a-\x{10FFFF}]b]c]",
            "^a*(?=b)c{400}",
        ] {
            assert!(matches!(refusal(heavy, Classes::Ascii), Some(NamePatternError::TooHeavy(_))), "{heavy}");
        }
        assert_eq!(refusal(r"\w{32}", Classes::Unicode), Some(NamePatternError::NeedsLevel));
        for invalid in ["(", "[z-a]", &"a".repeat(1025)] {
            assert_eq!(refusal(invalid, Classes::Ascii), Some(NamePatternError::Invalid));
        }
        assert_ne!(matches(r"^((?!x)a|a(?!x))*b", &"a".repeat(200)), Some(true));
    }

    #[test]
    fn a_stored_pattern_keeps_its_classes_and_may_be_heavy() {
        let stored = |pattern: &str| NamePattern::stored(pattern, Classes::Unicode).unwrap();
        assert_eq!(stored(r"^\w+$").is_match("grüße"), Some(true));
        let heavy = stored(&format!("^{}q", "(?!a)".repeat(120)));
        assert!(heavy.weight() > WEIGHT_MAX && heavy.is_match("q") == Some(true));
    }
}
