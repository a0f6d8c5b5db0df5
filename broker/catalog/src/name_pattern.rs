//! The regular expressions of RabbitMQ's policies and permissions. They often look ahead, as in `^(?!amq\.)`.

use fancy_regex::{Regex, RegexBuilder};

const TEXT_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 1 << 20;
const BACKTRACKS_MAX: usize = 10_000;

/// A regular expression that may match anywhere in a name.
#[derive(Clone, Debug)]
pub struct NamePattern(Option<Regex>);

impl NamePattern {
    /// Compiles a pattern.
    pub fn new(text: &str) -> Result<Self, &'static str> {
        if matches!(text, "" | ".*" | "^.*" | "^.*$") {
            return Ok(Self(None));
        }
        let build = || {
            RegexBuilder::new(text)
                .backtrack_limit(BACKTRACKS_MAX)
                .delegate_size_limit(COMPILED_BYTES_MAX)
                .build()
                .ok()
        };
        let regex = (text.len() <= TEXT_BYTES_MAX).then(build).flatten();
        regex
            .map(|it| Self(Some(it)))
            .ok_or("the pattern must be a valid regular expression of at most 1024 bytes")
    }

    /// `None` if the search takes too many steps.
    #[must_use]
    pub fn is_match(&self, name: &str) -> Option<bool> {
        self.0.as_ref().map_or(Some(true), |regex| regex.is_match(name).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_may_look_ahead_and_its_cost_is_limited() {
        let matches = |pattern, name: &str| NamePattern::new(pattern).unwrap().is_match(name);
        assert_eq!([matches(r"^(?!amq\.)", "amq.q"), matches(r"^(?!amq\.)", "q")], [Some(false), Some(true)]);
        assert_eq!(matches("b", "abc"), Some(true));
        assert_ne!(matches(r"^((?!x)a|a(?!x))*b", &"a".repeat(200)), Some(true));
        assert!(NamePattern::new("(").is_err() && NamePattern::new("(a{1000}){1000}").is_err());
    }
}
