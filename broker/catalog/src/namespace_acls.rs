//! All ACLs of a namespace in memory: those in its own record, and those with records of their own.

use crate::acls::{self, Acls, text_bytes};
use crate::error::NamespaceError;
use crate::name_pattern::{self, Classes, NamePattern, ROLE_WEIGHT_MAX};
use geminga_api::acls::{Acl, ResourceType};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

/// The pattern of an AMQP ACL. It is compiled at its first use, once for all connections.
#[derive(Debug)]
pub struct AclPattern {
    text: String,
    classes: Classes,
    compiled: OnceLock<Option<NamePattern>>,
}

impl AclPattern {
    /// `None` if the search takes too many steps. An empty pattern matches nothing.
    #[must_use]
    pub fn is_match(&self, name: &str) -> Option<bool> {
        if self.text.is_empty() {
            return Some(false);
        }
        self.compiled.get_or_init(|| NamePattern::stored(&self.text, self.classes)).as_ref()?.is_match(name)
    }
}

/// The ACLs of one namespace.
#[derive(Clone, Debug, Default)]
pub struct NamespaceAcls {
    /// Has an ACL twice if it is stored in both places.
    list: Acls,
    patterns: HashMap<Acl, Arc<AclPattern>>,
    text_bytes: usize,
}

impl std::ops::Deref for NamespaceAcls {
    type Target = Acls;

    fn deref(&self) -> &Acls {
        &self.list
    }
}

impl NamespaceAcls {
    /// The ACLs in a namespace's own record.
    pub(crate) fn of_record(acls: &Acls) -> Self {
        let mut all = Self::default();
        acls.all().iter().for_each(|acl| all.add(acl, Classes::Unicode));
        all
    }

    /// The pattern of an AMQP ACL, unless that has been removed.
    #[must_use]
    pub fn pattern(&self, acl: &Acl) -> Option<Arc<AclPattern>> {
        self.patterns.get(acl).cloned()
    }

    pub(crate) fn add(&mut self, acl: &Acl, classes: Classes) {
        if acl.resource == ResourceType::Amqp {
            let pattern = || AclPattern { text: acl.name.clone(), classes, compiled: OnceLock::new() };
            self.patterns.entry(acl.clone()).or_insert_with(|| Arc::new(pattern()));
        }
        self.text_bytes += text_bytes(acl);
        self.list.insert(acl.clone());
    }

    pub(crate) fn remove(&mut self, acl: &Acl) {
        self.text_bytes -= text_bytes(acl);
        self.list.remove_one(acl);
        if !self.list.contains(acl) {
            self.patterns.remove(acl);
        }
    }

    /// Checks the limits after a change. `added` are new, and `removed` exist.
    pub(crate) fn check_change(
        &self,
        added: &[Acl],
        removed: &[Acl],
        classes: Classes,
    ) -> Result<(), NamespaceError> {
        if added.is_empty() {
            return Ok(());
        }
        let bytes = |acls: &[Acl]| acls.iter().map(text_bytes).sum::<usize>();
        let count = (self.all().len() + added.len()).saturating_sub(removed.len());
        let text_bytes = (self.text_bytes + bytes(added)).saturating_sub(bytes(removed));
        acls::check_size(count, text_bytes).map_err(NamespaceError::Refused)?;

        let weight =
            |acl: &Acl, classes| name_pattern::weight(&acl.name, classes).unwrap_or(0).min(ROLE_WEIGHT_MAX);
        let mut weights = BTreeMap::<&str, usize>::new();
        for acl in added.iter().filter(|acl| acl.resource == ResourceType::Amqp) {
            *weights.entry(&acl.role).or_default() += weight(acl, classes);
        }
        if weights.is_empty() {
            return Ok(());
        }
        for acl in self.of(ResourceType::Amqp) {
            if let Some(sum) = weights.get_mut(acl.role.as_str()).filter(|_| !removed.contains(acl)) {
                *sum += self.patterns.get(acl).map_or(0, |pattern| weight(acl, pattern.classes));
            }
        }
        match weights.into_values().max().filter(|sum| *sum > ROLE_WEIGHT_MAX) {
            Some(sum) => Err(NamespaceError::RoleTooExpensive(sum)),
            None => Ok(()),
        }
    }
}
