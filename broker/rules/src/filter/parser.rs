//! Parses a selector by recursive descent, with SQL's operator precedence.

use super::evaluate::{Dialect, Expression, Number};
use super::lexer::{Token, tokens};
use super::like::{Like, Part};
use super::{Filter, FilterError, NAMES_MAX, jms};
use std::cmp::Ordering;

/// The deepest nesting of parentheses, `NOT` and signs. It bounds the stack of parsing and of evaluation.
const DEPTH_MAX: usize = 16;
/// The most `LIKE` patterns, each of which may scan a whole property.
const PATTERNS_MAX: usize = 32;
/// The most `_` in one of them.
const WILDCARDS_MAX: usize = 1024;

type Parsed<T = Expression> = Result<T, FilterError>;

struct Parser {
    /// The remaining tokens, last first.
    tokens: Vec<(usize, Token)>,
    names: Vec<String>,
    depth: usize,
    patterns: usize,
    dialect: Dialect,
}

pub(super) fn parse(text: &str, dialect: Dialect) -> Parsed<Filter> {
    let tokens = tokens(text, dialect)?.into_iter().rev().collect();
    let mut parser = Parser { tokens, names: Vec::new(), depth: 0, patterns: 0, dialect };
    let condition = parser.or()?;
    if *parser.peek() != Token::End {
        return parser.fail("expected AND, OR or the end");
    }
    Ok(Filter { condition: parser.condition(condition)?, names: parser.names, dialect })
}

impl Parser {
    fn peek(&self) -> &Token {
        self.tokens.last().map_or(&Token::End, |(_, token)| token)
    }

    fn fail<T>(&self, reason: &'static str) -> Parsed<T> {
        Err(FilterError {
            offset: self.tokens.last().map_or(0, |(offset, _)| *offset),
            reason,
            is_limit: false,
        })
    }

    fn exceed<T>(&self, limit: &'static str) -> Result<T, FilterError> {
        self.fail(limit).map_err(|error| FilterError { is_limit: true, ..error })
    }

    fn accept(&mut self, fixed: &'static str) -> bool {
        self.tokens.pop_if(|(_, token)| *token == Token::Fixed(fixed)).is_some()
    }

    fn accept_any(&mut self, choices: &[&'static str]) -> Option<&'static str> {
        choices.iter().copied().find(|choice| self.accept(choice))
    }

    fn expect(&mut self, fixed: &'static str, reason: &'static str) -> Parsed<()> {
        if self.accept(fixed) { Ok(()) } else { self.fail(reason) }
    }

    fn text(&mut self) -> Parsed<String> {
        match self.tokens.pop_if(|(_, token)| matches!(token, Token::Text(_))) {
            Some((_, Token::Text(text))) => Ok(text),
            _ => self.fail("expected a string in single quotes"),
        }
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Parsed) -> Parsed {
        if self.depth == DEPTH_MAX {
            return self.exceed("the expression is nested more than 16 levels deep");
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Refuses an expression that can never be true or false.
    fn condition(&self, expression: Expression) -> Parsed {
        match expression {
            Expression::Text(_)
            | Expression::Binary(_)
            | Expression::Number(_)
            | Expression::Arithmetic(..) => self.fail("expected a condition before this point, not a value"),
            condition => Ok(condition),
        }
    }

    fn or(&mut self) -> Parsed {
        self.junction("OR", Self::and, Expression::Any)
    }

    fn and(&mut self) -> Parsed {
        self.junction("AND", Self::not, Expression::All)
    }

    fn junction(
        &mut self,
        keyword: &'static str,
        operand: fn(&mut Self) -> Parsed,
        join: fn(Vec<Expression>) -> Expression,
    ) -> Parsed {
        let first = operand(self)?;
        if *self.peek() != Token::Fixed(keyword) {
            return Ok(first);
        }
        let mut operands = vec![self.condition(first)?];
        while self.accept(keyword) {
            let next = operand(self)?;
            operands.push(self.condition(next)?);
        }
        Ok(join(operands))
    }

    fn not(&mut self) -> Parsed {
        if !self.accept("NOT") {
            return self.predicate();
        }
        let operand = self.nested(Self::not)?;
        Ok(Expression::Not(Box::new(self.condition(operand)?)))
    }

    fn predicate(&mut self) -> Parsed {
        let value = Box::new(self.sum()?);
        if let Some(operator) = self.accept_any(&["=", "<>", "!=", "<", "<=", ">", ">="]) {
            let other = Box::new(self.sum()?);
            return Ok(match operator {
                "<" => Expression::Ordered(value, other, Ordering::is_lt),
                "<=" => Expression::Ordered(value, other, Ordering::is_le),
                ">" => Expression::Ordered(value, other, Ordering::is_gt),
                ">=" => Expression::Ordered(value, other, Ordering::is_ge),
                _ => Expression::Equal(value, other).negated_if(operator != "="),
            });
        }
        if self.accept("IS") {
            let is_negated = self.accept("NOT");
            self.expect("NULL", "expected NULL")?;
            return Ok(Expression::IsNull(value).negated_if(is_negated));
        }
        let is_negated = self.accept("NOT");
        let test = match self.accept_any(&["BETWEEN", "IN", "LIKE"]) {
            Some("BETWEEN") => {
                let low = self.sum()?;
                self.expect("AND", "expected AND")?;
                return Ok(Expression::Between { value, bounds: Box::new([low, self.sum()?]), is_negated });
            }
            Some("IN") => Expression::In(value, self.list()?),
            Some(_) => Expression::Like(value, self.pattern()?),
            None if is_negated => return self.fail("expected BETWEEN, IN or LIKE"),
            None => *value,
        };
        Ok(test.negated_if(is_negated))
    }

    fn list(&mut self) -> Parsed<Vec<Expression>> {
        self.expect("(", "expected a list in parentheses")?;
        let item = if self.dialect == Dialect::Amqp { Self::sum } else { Self::signed };
        let mut values = vec![item(self)?];
        while self.accept(",") {
            values.push(item(self)?);
        }
        self.expect(")", "expected a comma or a closing parenthesis")?;
        Ok(values)
    }

    fn pattern(&mut self) -> Parsed<Like> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return self.exceed("the expression has more than 32 LIKE patterns");
        }
        let pattern = self.text()?;
        let escape = match self.accept("ESCAPE").then(|| self.text()).transpose()? {
            Some(text) if text.chars().count() != 1 => {
                return self.fail("ESCAPE needs exactly one character");
            }
            text => text.and_then(|text| text.chars().next()),
        };
        let mut first = Part::new();
        let mut others = Vec::<Part>::new();
        let mut chars = pattern.chars();
        while let Some(c) = chars.next() {
            let part = others.last_mut().unwrap_or(&mut first);
            match c {
                _ if Some(c) == escape => match chars.next() {
                    Some(escaped) => part.push(Some(escaped)),
                    None => return self.fail("the LIKE pattern ends with its escape character"),
                },
                '%' => others.push(Part::new()),
                '_' => part.push(None),
                _ => part.push(Some(c)),
            }
        }
        if others.iter().flatten().chain(&first).filter(|it| it.is_none()).count() > WILDCARDS_MAX {
            return self.exceed("the LIKE pattern is too complex: it has more than 1024 underscores");
        }
        Ok(Like::new(first, others))
    }

    fn sum(&mut self) -> Parsed {
        self.arithmetic(&["+", "-"], Self::product)
    }

    fn product(&mut self) -> Parsed {
        self.arithmetic(&["*", "/", "%"], Self::signed)
    }

    fn arithmetic(&mut self, operators: &[&'static str], operand: fn(&mut Self) -> Parsed) -> Parsed {
        let first = operand(self)?;
        let mut steps = Vec::new();
        while let Some(operator) = self.accept_any(operators) {
            steps.push((operator, operand(self)?));
        }
        Ok(if steps.is_empty() { first } else { Expression::Arithmetic(Box::new(first), steps) })
    }

    fn signed(&mut self) -> Parsed {
        let Some(sign) = self.accept_any(&["+", "-"]) else { return self.primary() };
        let zero = Box::new(Expression::Number(Number::Integer(0)));
        Ok(Expression::Arithmetic(zero, vec![(sign, self.nested(Self::signed)?)]))
    }

    fn primary(&mut self) -> Parsed {
        if self.accept("(") {
            let inner = self.nested(Self::or)?;
            return self.expect(")", "expected a closing parenthesis").map(|()| inner);
        }
        let value = match self.peek().clone() {
            Token::Fixed(word @ ("TRUE" | "FALSE")) => Expression::Boolean(word == "TRUE"),
            Token::Fixed("NULL") => return self.fail("compare with NULL by IS NULL or IS NOT NULL"),
            Token::Text(text) => Expression::Text(text),
            Token::Binary(bytes) => Expression::Binary(bytes),
            Token::Number(number) => Expression::Number(number),
            Token::Name(name) => Expression::Name(self.name_index(name)?),
            Token::Fixed(_) | Token::End => return self.fail("expected a property name or a value"),
        };
        self.tokens.pop();
        Ok(value)
    }

    fn name_index(&mut self, name: String) -> Parsed<usize> {
        if let Some(index) = self.names.iter().position(|known| *known == name) {
            return Ok(index);
        }
        if self.dialect == Dialect::Jms && jms::UNSUPPORTED.contains(&name.as_str()) {
            return self.fail("a selector cannot use JMSDestination, JMSRedelivered or JMSXDeliveryCount");
        }
        if self.names.len() == NAMES_MAX {
            return self.exceed("the expression names more than 32 properties");
        }
        self.names.push(name);
        Ok(self.names.len() - 1)
    }
}
