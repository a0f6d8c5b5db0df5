//! The commands of a client, and the parser of their first line.

use crate::error::{Code, ProtocolError};
use crate::names::Name;
use bytes::Bytes;
use std::time::Duration;

pub(super) const READY_MAX: u32 = 2500;
/// The longest delay of `DPUB` and `REQ`.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(3600);
/// An error repeats at most this many bytes of the client's input.
const QUOTED_MAX: usize = 70;

/// The partition in 4 hexadecimal digits, and the index within it in 12.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct MessageId(pub(crate) [u8; 16]);

impl MessageId {
    pub(crate) fn new(partition: u32, index: u64) -> Self {
        let number = (u64::from(partition) << 48) ^ index;
        Self(std::array::from_fn(|digit| b"0123456789abcdef"[(number >> (60 - 4 * digit)) as usize & 15]))
    }
}

/// A consumer's answer to a message in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Finish,
    Requeue(Duration),
    Touch,
}

/// `MPUB`, `DPUB`, or one `PUB` for each body.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Publish {
    pub(crate) topic: Name,
    pub(crate) delay: Option<Duration>,
    pub(crate) is_batch: bool,
    pub(crate) bodies: Vec<Bytes>,
}

impl Publish {
    pub(crate) fn failure_code(&self) -> Code {
        match self.delay {
            Some(_) => Code::DPUB_FAILED,
            None if self.is_batch => Code::MPUB_FAILED,
            None => Code::PUB_FAILED,
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Command {
    Identify(Bytes),
    Auth(Bytes),
    Publish(Publish),
    Subscribe { topic: Name, channel: Name },
    Ready(u32),
    Answer(MessageId, Verdict),
    Close,
    Nop,
}

impl Command {
    /// Parses a line without its end, and leaves the body empty. Like nsqd, it ignores surplus words.
    pub(super) fn parse(line: &[u8]) -> Result<Self, ProtocolError> {
        let mut rest = line.split(|byte| *byte == b' ').peekable();
        let mut words = Words { verb: rest.next().unwrap_or_default(), rest };
        let is_bare = words.rest.peek().is_none();
        Ok(match words.verb {
            b"FIN" => Self::Answer(words.id()?, Verdict::Finish),
            b"REQ" => Self::Answer(words.id()?, Verdict::Requeue(words.delay(Duration::MAX)?.min(DELAY_MAX))),
            b"TOUCH" => Self::Answer(words.id()?, Verdict::Touch),
            b"PUB" | b"MPUB" | b"DPUB" => Self::Publish(Publish {
                topic: words.name(Code::BAD_TOPIC)?,
                delay: if words.verb == b"DPUB" { Some(words.delay(DELAY_MAX)?) } else { None },
                is_batch: words.verb == b"MPUB",
                bodies: Vec::new(),
            }),
            b"RDY" if is_bare => Self::Ready(1),
            b"RDY" => Self::Ready(words.number(READY_MAX.into())? as u32),
            b"SUB" => Self::Subscribe {
                topic: words.name(Code::BAD_TOPIC)?,
                channel: words.name(Code::BAD_CHANNEL)?,
            },
            b"CLS" => Self::Close,
            b"NOP" => Self::Nop,
            b"IDENTIFY" => Self::Identify(Bytes::new()),
            b"AUTH" if is_bare => Self::Auth(Bytes::new()),
            b"AUTH" => return Err(Code::INVALID.with("AUTH takes the secret as its body")),
            verb => return Err(Code::INVALID.with(format!("unknown command {}", quoted(verb)))),
        })
    }
}

fn quoted(word: &[u8]) -> String {
    format!("\"{}\"", word[..word.len().min(QUOTED_MAX)].escape_ascii())
}

struct Words<'a, I> {
    verb: &'a [u8],
    rest: I,
}

impl<'a, I: Iterator<Item = &'a [u8]>> Words<'a, I> {
    fn next(&mut self) -> Result<&'a [u8], ProtocolError> {
        let verb = self.verb;
        self.rest
            .next()
            .ok_or_else(|| Code::INVALID.with(format!("{} lacks a parameter", verb.escape_ascii())))
    }

    fn refuse(&self, code: Code, word: &[u8], expected: &str) -> ProtocolError {
        code.with(format!("{} parameter {} is not {expected}", self.verb.escape_ascii(), quoted(word)))
    }

    fn name(&mut self, code: Code) -> Result<Name, ProtocolError> {
        let word = self.next()?;
        Name::parse(word).ok_or_else(|| self.refuse(code, word, "a name of 1 to 64 of [.a-zA-Z0-9_-]"))
    }

    fn id(&mut self) -> Result<MessageId, ProtocolError> {
        let word = self.next()?;
        word.try_into().map(MessageId).map_err(|_| self.refuse(Code::INVALID, word, "a message id"))
    }

    fn number(&mut self, max: u64) -> Result<u64, ProtocolError> {
        let word = self.next()?;
        let number = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
        let refusal = || self.refuse(Code::INVALID, word, &format!("a number from 0 to {max}"));
        number.filter(|number| *number <= max).ok_or_else(refusal)
    }

    fn delay(&mut self, max: Duration) -> Result<Duration, ProtocolError> {
        self.number(max.as_millis().try_into().unwrap_or(u64::MAX)).map(Duration::from_millis)
    }
}
