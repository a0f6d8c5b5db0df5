//! Matches SQL's `LIKE` patterns. A regular expression would be slow to compile, and can take thousands of steps for one byte
//! of a value. Here a byte takes at most one step for 64 characters of the pattern.

use std::collections::BTreeMap;

/// The part of a pattern between two `%`. `None` stands for any one character.
pub(super) type Part = Vec<Option<char>>;

/// A compiled pattern.
#[derive(Debug)]
pub(super) struct Like {
    first: Part,
    middle: Vec<Finder>,
    /// `None` if the pattern has no `%`.
    last: Option<Part>,
}

/// Finds the first occurrence of a part.
#[derive(Debug)]
enum Finder {
    Text(String),
    /// The shift-and algorithm. Bit `n` stands for position `n` of the part.
    Wildcards {
        length: usize,
        any: Vec<u64>,
        by_char: BTreeMap<char, Vec<u64>>,
    },
}

impl Finder {
    fn new(part: &Part) -> Self {
        if let Some(text) = part.iter().copied().collect() {
            return Self::Text(text);
        }
        let mut any = vec![0; part.len().div_ceil(64)];
        let mut by_char = BTreeMap::new();
        for (at, wanted) in part.iter().enumerate() {
            let mask = match wanted {
                Some(wanted) => by_char.entry(*wanted).or_insert_with(|| vec![0; any.len()]),
                None => &mut any,
            };
            mask[at / 64] |= 1 << (at % 64);
        }
        by_char.values_mut().for_each(|mask| mask.iter_mut().zip(&any).for_each(|(word, any)| *word |= any));
        Self::Wildcards { length: part.len(), any, by_char }
    }

    /// The text after the first occurrence.
    fn skip<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (length, any, by_char) = match self {
            Self::Text(wanted) => return text.split_once(wanted.as_str()).map(|(_, rest)| rest),
            Self::Wildcards { length, any, by_char } => (*length, any, by_char),
        };
        let mut one_word = [0];
        let mut many_words = if any.len() > 1 { vec![0; any.len()] } else { Vec::new() };
        let matched = if any.len() > 1 { &mut many_words[..] } else { &mut one_word[..] };
        let mut chars = text.chars();
        while let Some(next) = chars.next() {
            let mut carry = 1_u64;
            for (word, mask) in matched.iter_mut().zip(by_char.get(&next).unwrap_or(any)) {
                let shifted = *word << 1 | carry;
                carry = *word >> 63;
                *word = shifted & mask;
            }
            if matched[(length - 1) / 64] >> ((length - 1) % 64) & 1 == 1 {
                return Some(chars.as_str());
            }
        }
        None
    }
}

fn fits(wanted: Option<char>, found: Option<char>) -> bool {
    found.is_some() && (wanted.is_none() || wanted == found)
}

impl Like {
    /// `others` are the parts after each `%`.
    pub(super) fn new(first: Part, mut others: Vec<Part>) -> Self {
        let last = others.pop();
        Self { first, middle: others.iter().filter(|part| !part.is_empty()).map(Finder::new).collect(), last }
    }

    /// Whether the whole text matches.
    pub(super) fn is_match(&self, text: &str) -> bool {
        let mut chars = text.chars();
        if !self.first.iter().all(|wanted| fits(*wanted, chars.next())) {
            return false;
        }
        let Some(last) = &self.last else { return chars.next().is_none() };
        last.iter().rev().all(|wanted| fits(*wanted, chars.next_back()))
            && self.middle.iter().try_fold(chars.as_str(), |rest, finder| finder.skip(rest)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn compiled(pattern: &str) -> Like {
        let mut parts =
            pattern.split('%').map(|part| part.chars().map(|it| Some(it).filter(|it| *it != '_')).collect());
        Like::new(parts.next().unwrap(), parts.collect())
    }

    /// Tries every way to match.
    fn reference(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            (['%', rest @ ..], _) => (0..=text.len()).any(|skipped| reference(rest, &text[skipped..])),
            ([wanted, rest @ ..], [found, text @ ..]) => {
                (*wanted == '_' || wanted == found) && reference(rest, text)
            }
            (_, []) => false,
        }
    }

    #[test]
    fn it_agrees_with_an_exhaustive_search() {
        let rng = &mut Rng::seeded(1);
        let mut draw = |letters: &[char]| -> Vec<char> {
            (0..rng.below(8)).map(|_| letters[rng.below(letters.len() as u64) as usize]).collect()
        };
        for _ in 0..5000 {
            let pattern = draw(&['a', 'é', '_', '%', '%']);
            let text = draw(&['a', 'é', '\n']);
            let found = compiled(&String::from_iter(&pattern)).is_match(&String::from_iter(&text));
            assert_eq!(found, reference(&pattern, &text), "{pattern:?} on {text:?}");
        }
    }

    #[test]
    fn a_part_may_span_several_words() {
        for gap in [62, 63, 126, 200] {
            let like = compiled(&format!("%a{}b%", "_".repeat(gap)));
            let matches = |count| like.is_match(&format!("ba{}bé", "é".repeat(count)));
            assert_eq!([matches(gap - 1), matches(gap), matches(gap + 1)], [false, true, false]);
        }
    }
}
