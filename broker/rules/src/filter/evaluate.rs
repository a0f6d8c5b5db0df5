//! Evaluates a selector with SQL's three-valued logic, in which `None` means unknown.
//!
//! Properties are text. Text is converted when it meets a number or a boolean, and is unknown if that fails.
//! In a JMS selector properties have types, and a comparison of different types is false. The client evaluates
//! batches again, so the results must be the same as its own.

use super::NAMES_MAX;
use std::cmp::Ordering;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dialect {
    Plain,
    Jms,
    /// As JMS, with other identifiers and literals, and RabbitMQ's results for values of unexpected types.
    Amqp,
}

pub(super) struct Bindings<'a> {
    /// The value of each identifier of a filter, if the message has one.
    pub(super) values: [Option<Value<'a>>; NAMES_MAX],
    pub(super) dialect: Dialect,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Number {
    Integer(i64),
    Float(f64),
}

impl Number {
    pub(super) fn parse(text: &str) -> Option<Self> {
        text.parse().map(Self::Integer).ok().or_else(|| Self::finite(text.parse().ok()?))
    }

    fn finite(value: f64) -> Option<Self> {
        value.is_finite().then_some(Self::Float(value))
    }

    fn float(self) -> f64 {
        match self {
            Self::Integer(value) => value as f64,
            Self::Float(value) => value,
        }
    }

    fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => Some(a.cmp(&b)),
            _ => self.float().partial_cmp(&other.float()),
        }
    }

    /// `None` after an overflow or a division by zero.
    fn apply(self, operator: &str, other: Self) -> Option<Self> {
        if let (Self::Integer(a), Self::Integer(b)) = (self, other) {
            let result = match operator {
                "+" => a.checked_add(b),
                "-" => a.checked_sub(b),
                "*" => a.checked_mul(b),
                "/" => a.checked_div(b),
                _ => a.checked_rem(b),
            };
            return result.map(Self::Integer);
        }
        let a = self.float();
        let b = other.float();
        Self::finite(match operator {
            "+" => a + b,
            "-" => a - b,
            "*" => a * b,
            "/" => a / b,
            _ => a % b,
        })
    }
}

#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Text(&'a str),
    /// Text that is never converted.
    String(&'a str),
    Binary(&'a [u8]),
    Number(Number),
    Boolean(bool),
}

impl<'a> Value<'a> {
    fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Self::Text(text) | Self::String(text) => Some(text.as_bytes()),
            Self::Binary(bytes) => Some(bytes),
            Self::Number(_) | Self::Boolean(_) => None,
        }
    }

    fn number(self) -> Option<Number> {
        match self {
            Self::Text(text) => Number::parse(text),
            Self::Number(number) => Some(number),
            Self::String(_) | Self::Binary(_) | Self::Boolean(_) => None,
        }
    }

    fn boolean(self) -> Option<bool> {
        match self {
            Self::Text(text) if text.eq_ignore_ascii_case("true") => Some(true),
            Self::Text(text) if text.eq_ignore_ascii_case("false") => Some(false),
            Self::Boolean(value) => Some(value),
            Self::Text(_) | Self::String(_) | Self::Binary(_) | Self::Number(_) => None,
        }
    }

    pub(super) fn equals(self, other: Self) -> Option<bool> {
        match (self, other) {
            (Self::Text(a), Self::Text(b)) => Some(a == b),
            (Self::Boolean(_), _) | (_, Self::Boolean(_)) => Some(self.boolean()? == other.boolean()?),
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Two texts are compared as numbers if both are numbers, and otherwise byte by byte.
    fn compare(self, other: Self) -> Option<Ordering> {
        match self.number().zip(other.number()) {
            Some((a, b)) => a.compare(b),
            None => Some(self.bytes()?.cmp(other.bytes()?)),
        }
    }
}

#[derive(Debug)]
pub(super) enum Expression {
    Text(String),
    Binary(Vec<u8>),
    Number(Number),
    Boolean(bool),
    /// The index of an identifier in the bindings.
    Name(usize),
    /// A value, and operators with their right operands, applied from left to right.
    Arithmetic(Box<Self>, Vec<(&'static str, Self)>),
    Equal(Box<Self>, Box<Self>),
    /// Whether the ordering of the first value relative to the second passes the test.
    Ordered(Box<Self>, Box<Self>, fn(Ordering) -> bool),
    Between {
        value: Box<Self>,
        bounds: Box<[Self; 2]>,
        is_negated: bool,
    },
    In(Box<Self>, Vec<Self>),
    Like(Box<Self>, super::like::Like),
    IsNull(Box<Self>),
    Not(Box<Self>),
    All(Vec<Self>),
    Any(Vec<Self>),
}

impl Expression {
    pub(super) fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Not(Box::new(self)) } else { self }
    }

    pub(super) fn truth(&self, bindings: &Bindings<'_>) -> Option<bool> {
        self.value(bindings)?.boolean()
    }

    fn value<'a>(&'a self, bindings: &Bindings<'a>) -> Option<Value<'a>> {
        let value_of = |operand: &'a Self| operand.value(bindings);
        let is_typed = bindings.dialect != Dialect::Plain;
        let is_amqp = bindings.dialect == Dialect::Amqp;
        let mismatch = is_typed.then_some(false);
        let truth = match self {
            Self::Text(text) if is_typed => return Some(Value::String(text)),
            Self::Binary(bytes) => return Some(Value::Binary(bytes)),
            Self::Text(text) => return Some(Value::Text(text)),
            Self::Number(number) => return Some(Value::Number(*number)),
            Self::Name(index) => return bindings.values[*index],
            Self::Arithmetic(first, steps) => {
                let step = |result: Number, (operator, operand): &'a (&str, Self)| {
                    let operand = value_of(operand)?.number()?;
                    match (*operator, result, operand) {
                        // The JMS client and RabbitMQ divide integers as floating-point numbers.
                        ("/", ..) if is_typed => Number::Float(result.float()).apply(operator, operand),
                        ("%", Number::Float(_), _) | ("%", _, Number::Float(_)) if is_amqp => None,
                        _ => result.apply(operator, operand),
                    }
                };
                return steps.iter().try_fold(value_of(first)?.number()?, step).map(Value::Number);
            }
            Self::Boolean(value) => *value,
            Self::Equal(a, b) => value_of(a)?.equals(value_of(b)?).or(mismatch)?,
            Self::Ordered(a, b, test) => value_of(a)?.compare(value_of(b)?).map(test).or(mismatch)?,
            Self::Between { value, bounds, is_negated } => {
                let value = value_of(value)?;
                // After a mismatch, both BETWEEN and NOT BETWEEN are false.
                let mismatch = mismatch.map(|_| !is_negated);
                let is_outside =
                    |(bound, side)| value.compare(value_of(bound)?).map(|it| it == side).or(mismatch);
                any(bounds.iter().zip([Ordering::Less, Ordering::Greater]).map(is_outside))? == *is_negated
            }
            Self::In(value, choices) => {
                let value = value_of(value)?;
                any(choices.iter().map(|choice| value.equals(value_of(choice)?)))
                    .or(is_amqp.then_some(false))?
            }
            Self::Like(value, pattern) => match value_of(value)? {
                Value::Text(text) | Value::String(text) => pattern.is_match(text),
                Value::Binary(_) | Value::Number(_) | Value::Boolean(_) => mismatch.filter(|_| !is_amqp)?,
            },
            Self::IsNull(value) => value_of(value).is_none(),
            Self::Not(operand) => !operand.truth(bindings)?,
            Self::All(operands) => !any(operands.iter().map(|operand| Some(!operand.truth(bindings)?)))?,
            Self::Any(operands) => any(operands.iter().map(|operand| operand.truth(bindings)))?,
        };
        Some(Value::Boolean(truth))
    }
}

/// True if any operand is true, else unknown if any is unknown, else false.
fn any(operands: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for operand in operands {
        match operand {
            Some(true) => return operand,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}
