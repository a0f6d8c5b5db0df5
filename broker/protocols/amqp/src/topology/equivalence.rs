//! Whether a declaration equals the existing one. The errors have RabbitMQ's form, because frameworks parse it.

use super::arguments::first_difference;
use super::rows::{Exchange, Queue};
use crate::error::{Exception, described};
use crate::wire::Value;

fn inequivalent(subject: &str, field: &str, received: &str, current: &str) -> Exception {
    Exception::precondition(format!(
        "inequivalent arg '{field}' for {subject}: received {received} but current is {current}"
    ))
}

/// Each field is a name, the received value and the current one.
fn compare(subject: &str, fields: &[(&str, &str, &str)]) -> Result<(), Exception> {
    let Some((field, received, current)) = fields.iter().find(|it| it.1 != it.2) else { return Ok(()) };
    Err(inequivalent(subject, field, &format!("'{received}'"), &format!("'{current}'")))
}

fn flag(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

fn different_argument(
    subject: &str,
    name: &str,
    received: Option<Value<'_>>,
    current: Option<Value<'_>>,
) -> Exception {
    let is_same_type = received.map(|it| it.tag) == current.map(|it| it.tag);
    let show = |value: Option<Value<'_>>| {
        let Some(value) = value else { return "none".to_owned() };
        let other = || value.integer().map(|it| it.to_string()).or(value.boolean().map(|it| it.to_string()));
        let text = value.text().map(str::to_owned).or_else(other).unwrap_or_default();
        let kind = match value.tag {
            _ if is_same_type => return format!("'{text}'"),
            b'S' => "longstr",
            b't' => "bool",
            b'b' => "byte",
            b's' => "short",
            b'I' => "signedint",
            b'l' => "long",
            _ => return format!("the value '{text}'"),
        };
        format!("the value '{text}' of type '{kind}'")
    };
    inequivalent(subject, name, &show(received), &show(current))
}

pub(super) fn check_same_exchange(old: &Exchange, new: &Exchange) -> Result<(), Exception> {
    let subject = &described("exchange", &new.name);
    let fields = [
        ("type", new.kind.name(), old.kind.name()),
        ("durable", flag(new.durable), flag(old.durable)),
        ("auto_delete", flag(new.auto_delete), flag(old.auto_delete)),
        ("internal", flag(new.internal), flag(old.internal)),
        ("x-delayed-type", new.routing().name(), old.routing().name()),
    ];
    compare(subject, &fields)?;
    let [received, current] = [new, old].map(|it| it.alternate.as_deref().map(Value::string));
    if received != current {
        return Err(different_argument(subject, "alternate-exchange", received, current));
    }
    Ok(())
}

pub(crate) fn check_same_queue(old: &Queue, new: &Queue) -> Result<(), Exception> {
    if old.owner != new.owner {
        return Err(Exception::locked(&new.name));
    }
    let subject = &described("queue", &new.name);
    let fields = [
        ("durable", flag(new.is_stored()), flag(old.is_stored())),
        ("auto_delete", flag(new.auto_delete), flag(old.auto_delete)),
    ];
    compare(subject, &fields)?;
    let current = old.arguments.table();
    let received = new.arguments.table();
    first_difference(current, received)
        .map_or(Ok(()), |name| Err(different_argument(subject, name, received.get(name), current.get(name))))
}
