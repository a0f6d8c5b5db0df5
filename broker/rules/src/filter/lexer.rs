//! Splits a selector into tokens.

use super::evaluate::{Dialect, Number};
use super::{FilterError, amqp};

const KEYWORDS: [&str; 11] =
    ["AND", "BETWEEN", "ESCAPE", "FALSE", "IN", "IS", "LIKE", "NOT", "NULL", "OR", "TRUE"];
/// Longer symbols come before their prefixes.
const SYMBOLS: [&str; 15] = ["<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ","];

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token {
    /// A keyword in upper case, or a symbol.
    Fixed(&'static str),
    Name(String),
    Text(String),
    Binary(Vec<u8>),
    Number(Number),
    End,
}

/// Returns the tokens with their byte offsets. The last one is [`Token::End`].
pub(super) fn tokens(text: &str, dialect: Dialect) -> Result<Vec<(usize, Token)>, FilterError> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let offset = text.len() - rest.len();
        let (token, length) =
            first_token(rest, dialect).map_err(|reason| FilterError { offset, reason, is_limit: false })?;
        tokens.push((offset, token));
        rest = rest[length..].trim_start();
    }
    tokens.push((text.len(), Token::End));
    Ok(tokens)
}

/// The token at the start of `text`, and its length.
fn first_token(text: &str, dialect: Dialect) -> Result<(Token, usize), &'static str> {
    if let Some(symbol) = SYMBOLS.iter().find(|symbol| text.starts_with(**symbol)) {
        return Ok((Token::Fixed(symbol), symbol.len()));
    }
    if let Some(token) = (dialect == Dialect::Amqp).then(|| amqp_token(text)).flatten() {
        return token;
    }
    match text.chars().next() {
        Some('\'') => quoted(text, '\'').map(|(value, length)| (Token::Text(value), length)),
        Some('"') => quoted(text, '"').map(|(value, length)| (Token::Name(value), length)),
        Some('0'..='9' | '.') => number(text, dialect),
        Some(first) if first.is_alphabetic() || "_$".contains(first) => {
            let word = first_word(text);
            let token = match KEYWORDS.iter().find(|keyword| keyword.eq_ignore_ascii_case(word)) {
                Some(keyword) if dialect != Dialect::Amqp || *keyword != "BETWEEN" => Token::Fixed(keyword),
                _ if dialect == Dialect::Amqp => Token::Name(amqp::identifier(word)?),
                _ => Token::Name(word.to_owned()),
            };
            Ok((token, word.len()))
        }
        _ => Err("unexpected character"),
    }
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && !"_$.".contains(c)).next().unwrap_or(text)
}

/// The token at the start of `text`, if only AMQP has it.
fn amqp_token(text: &str) -> Option<Result<(Token, usize), &'static str>> {
    let word = first_word(text);
    if let Some(digits) = word.strip_prefix("0x") {
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<_>> = (0..digits.len().max(1)).step_by(2).map(byte).collect();
        return Some(bytes.map(|bytes| (Token::Binary(bytes), word.len())).ok_or("invalid binary constant"));
    }
    if word == "UTC" {
        let rest = text[word.len()..].trim_start().strip_prefix('(')?.trim_start().strip_prefix(')')?;
        return Some(Ok((Token::Name(amqp::NOW.to_owned()), text.len() - rest.len())));
    }
    match text.chars().next()? {
        '"' => Some(quoted(text, '"').map(|(value, length)| (Token::Text(value), length))),
        '[' => Some(
            quoted(text, ']')
                .map(|(name, length)| (Token::Name(amqp::delimited(&name.replace("[[", "["))), length)),
        ),
        _ => None,
    }
}

/// Reads up to the closing quote. A doubled quote stands for itself.
fn quoted(text: &str, quote: char) -> Result<(String, usize), &'static str> {
    let mut value = String::new();
    let mut chars = text.char_indices().skip(1).peekable();
    while let Some((at, c)) = chars.next() {
        if c == quote && chars.next_if(|(_, next)| *next == quote).is_none() {
            return Ok((value, at + 1));
        }
        value.push(c);
    }
    Err("the closing quote is missing")
}

fn number(text: &str, dialect: Dialect) -> Result<(Token, usize), &'static str> {
    let mut previous = ' ';
    let is_end = |c: char| {
        let is_exponent_sign = "+-".contains(c) && "eE".contains(std::mem::replace(&mut previous, c));
        previous = c;
        !(c.is_ascii_alphanumeric() || c == '.' || is_exponent_sign)
    };
    let length = text.find(is_end).unwrap_or(text.len());
    let parse = if dialect == Dialect::Jms { java_literal } else { Number::parse };
    Ok((Token::Number(parse(&text[..length]).ok_or("invalid number")?), length))
}

fn java_literal(text: &str) -> Option<Number> {
    let digits = text.strip_suffix(['l', 'L']).unwrap_or(text);
    let (digits, radix) = match digits.split_at_checked(2) {
        Some(("0x" | "0X", rest)) => (rest, 16),
        _ if digits.starts_with('0') => (digits, 8),
        _ => (digits, 10),
    };
    i64::from_str_radix(digits, radix).ok().map(Number::Integer).or_else(|| Number::parse(text))
}
