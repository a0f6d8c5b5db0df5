//! RabbitMQ's permissions: regular expressions for the names that a role may configure, write and read.

use crate::error::{Exception, ReplyCode};
use crate::topology::{Binding, Destination, Request};
use geminga_broker_catalog::acls::Acl;
use geminga_broker_catalog::acls::Operation::{self, Create, Read, Write};
use geminga_broker_catalog::{AclPattern, NamespaceAcls};
use std::sync::Arc;

/// The ACLs of one role, with their patterns.
pub(super) struct Rules {
    acls: Vec<Acl>,
    /// `None` for an ACL that has just been removed.
    patterns: Vec<Option<Arc<AclPattern>>>,
}

impl Rules {
    pub(super) fn new(acls: Vec<Acl>, all: &NamespaceAcls) -> Self {
        Self { patterns: acls.iter().map(|acl| all.pattern(acl)).collect(), acls }
    }

    pub(super) fn has_same_patterns(&self, other: &Self) -> bool {
        let address = |pattern: &Option<Arc<AclPattern>>| pattern.as_ref().map(Arc::as_ptr);
        self.acls == other.acls && self.patterns.iter().map(address).eq(other.patterns.iter().map(address))
    }

    /// `name` is that of a queue or an exchange.
    pub(super) fn check(&self, operation: Operation, name: &str) -> Result<(), Exception> {
        let name = if name.is_empty() { "amq.default" } else { name };
        // A pattern that cannot be decided allows nothing, and denies everything.
        let matches = |deny: bool| {
            let mut relevant = self
                .acls
                .iter()
                .zip(&self.patterns)
                .filter(|(acl, _)| acl.deny == deny && acl.applies_to(operation));
            relevant.any(|(_, pattern)| pattern.as_ref().and_then(|it| it.is_match(name)).unwrap_or(deny))
        };
        if matches(false) && !matches(true) {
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
