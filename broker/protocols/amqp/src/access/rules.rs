//! RabbitMQ's permissions: regular expressions for the names that a role may configure, write and read.

use crate::error::{Exception, ReplyCode};
use crate::topology::{Binding, Destination, Request};
use geminga_api::acls::Operation::{self, Create, Read, Write};
use geminga_broker_auth::Rules;

/// The permissions of one role.
#[derive(PartialEq)]
pub(super) struct Permissions(pub(super) Rules);

impl Permissions {
    /// `name` is that of a queue or an exchange.
    pub(super) fn check(&self, operation: Operation, name: &str) -> Result<(), Exception> {
        let name = if name.is_empty() { "amq.default" } else { name };
        if self.0.allows(operation, name) {
            return Ok(());
        }
        let access = match operation {
            Read => "read",
            Write => "write",
            _ => "configure",
        };
        Err(ReplyCode::AccessRefused.with(format!("{access} access to '{name}' is refused")))
    }

    pub(super) fn check_change(&self, request: &Request) -> Result<(), Exception> {
        let declaration = |name, target: Option<&str>| {
            self.check(Create, name)?;
            target.map_or(Ok(()), |target| self.check(Read, name).and_then(|()| self.check(Write, target)))
        };
        match request {
            Request::DeclareQueue(it) => {
                declaration(&it.name, it.arguments.table().text("x-dead-letter-exchange"))
            }
            Request::DeclareExchange(it) => declaration(&it.name, it.alternate.as_deref()),
            Request::DeleteExchange { name, .. } => self.check(Create, name),
            Request::Bind(Binding { source, destination, .. })
            | Request::Unbind(Binding { source, destination, .. }) => {
                let (Destination::Queue(name) | Destination::Exchange(name)) = destination;
                self.check(Write, name).and_then(|()| self.check(Read, source))
            }
            _ => Err(ReplyCode::AccessRefused.with("this change needs an administrator")),
        }
    }
}
