//! Finds the subscribers whose filters match a topic name.

use crate::names::has_wildcard;
use std::collections::{BTreeMap, HashMap};
use std::str::Split;

#[derive(Default)]
struct Node<T> {
    children: HashMap<Box<str>, Node<T>>,
    values: BTreeMap<u64, T>,
}

impl<T> Node<T> {
    fn remove<'a>(&mut self, mut levels: impl Iterator<Item = &'a str>, key: u64) {
        let Some(level) = levels.next() else { return drop(self.values.remove(&key)) };
        let Some(child) = self.children.get_mut(level) else { return };
        child.remove(levels, key);
        if child.values.is_empty() && child.children.is_empty() {
            self.children.remove(level);
        }
    }

    fn entries(&self) -> impl Iterator<Item = (u64, &T)> {
        self.values.iter().map(|(key, value)| (*key, value))
    }

    fn collect<'a>(
        &'a self,
        mut levels: Split<'_, char>,
        allows_wildcard: bool,
        out: &mut Vec<(u64, &'a T)>,
    ) {
        let wildcard = |level| self.children.get(level).filter(|_| allows_wildcard);
        if let Some(child) = wildcard("#") {
            out.extend(child.entries());
        }
        let Some(level) = levels.next() else { return out.extend(self.entries()) };
        for child in self.children.get(level).into_iter().chain(wildcard("+")) {
            child.collect(levels.clone(), true, out);
        }
    }
}

/// Values by valid filter and subscriber key.
#[derive(Default)]
pub(super) struct Trie<T> {
    /// Filters without wildcards are not split into levels, so each takes one node.
    exact: Node<T>,
    wildcards: Node<T>,
}

impl<T: Default> Trie<T> {
    fn path<'a>(&mut self, filter: &'a str) -> (&mut Node<T>, std::str::SplitN<'a, char>) {
        let (root, levels) =
            if has_wildcard(filter) { (&mut self.wildcards, usize::MAX) } else { (&mut self.exact, 1) };
        (root, filter.splitn(levels, '/'))
    }

    pub(super) fn insert(&mut self, filter: &str, key: u64, value: T) {
        let (root, levels) = self.path(filter);
        levels
            .fold(root, |node, level| node.children.entry(level.into()).or_default())
            .values
            .insert(key, value);
    }

    pub(super) fn remove(&mut self, filter: &str, key: u64) {
        let (root, levels) = self.path(filter);
        root.remove(levels, key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.children.is_empty() && self.wildcards.children.is_empty()
    }

    /// Replaces the contents of `out` by the matches, sorted by key.
    pub(super) fn find<'a>(&'a self, name: &str, out: &mut Vec<(u64, &'a T)>) {
        out.clear();
        if let Some(node) = self.exact.children.get(name) {
            out.extend(node.entries());
        }
        self.wildcards.collect(name.split('/'), !name.starts_with('$'), out);
        out.sort_by_key(|(key, _)| *key);
    }
}
