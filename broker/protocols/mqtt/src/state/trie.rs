//! Finds the subscribers whose filters match a topic name.

use crate::names::has_wildcard;
use std::collections::{BTreeMap, HashMap};
use std::str::Split;

/// Most nodes have one child or one value. That one is kept apart, because maps are large even when they are empty.
#[derive(Default)]
struct Node<T> {
    child: Option<Box<(Box<str>, Node<T>)>>,
    value: Option<(u64, T)>,
    others: Option<Box<Others<T>>>,
}

#[derive(Default)]
struct Others<T> {
    children: HashMap<Box<str>, Node<T>>,
    values: BTreeMap<u64, T>,
}

impl<T: Default> Node<T> {
    fn is_empty(&self) -> bool {
        self.child.is_none() && self.value.is_none() && self.others.is_none()
    }

    fn get(&self, level: &str) -> Option<&Self> {
        let first = self.child.as_ref().filter(|it| *it.0 == *level).map(|it| &it.1);
        first.or_else(|| self.others.as_ref()?.children.get(level))
    }

    fn get_or_insert(&mut self, level: &str) -> &mut Self {
        let is_known = self.others.as_ref().is_some_and(|it| it.children.contains_key(level));
        if is_known || self.child.as_ref().is_some_and(|it| *it.0 != *level) {
            return self.others.get_or_insert_default().children.entry(level.into()).or_default();
        }
        &mut self.child.get_or_insert_with(|| Box::new((level.into(), Self::default()))).1
    }

    fn set(&mut self, key: u64, value: T) {
        let is_known = self.others.as_ref().is_some_and(|it| it.values.contains_key(&key));
        if is_known || self.value.as_ref().is_some_and(|it| it.0 != key) {
            self.others.get_or_insert_default().values.insert(key, value);
        } else {
            self.value = Some((key, value));
        }
    }

    fn remove<'a>(&mut self, mut levels: impl Iterator<Item = &'a str>, key: u64) {
        if let Some(level) = levels.next() {
            let first = self.child.as_mut().filter(|it| *it.0 == *level).map(|it| &mut it.1);
            let Some(child) = first.or_else(|| self.others.as_mut()?.children.get_mut(level)) else { return };
            child.remove(levels, key);
            if child.is_empty() {
                self.child.take_if(|it| *it.0 == *level);
                self.others.iter_mut().for_each(|it| drop(it.children.remove(level)));
            }
        } else {
            self.value.take_if(|it| it.0 == key);
            self.others.iter_mut().for_each(|it| drop(it.values.remove(&key)));
        }
        self.others.take_if(|it| it.children.is_empty() && it.values.is_empty());
    }

    fn entries(&self) -> impl Iterator<Item = (u64, &T)> {
        let first = self.value.iter().map(|(key, value)| (*key, value));
        first.chain(self.others.iter().flat_map(|it| &it.values).map(|(key, value)| (*key, value)))
    }

    fn collect<'a>(
        &'a self,
        mut levels: Split<'_, char>,
        allows_wildcard: bool,
        out: &mut Vec<(u64, &'a T)>,
    ) {
        let wildcard = |level| self.get(level).filter(|_| allows_wildcard);
        if let Some(child) = wildcard("#") {
            out.extend(child.entries());
        }
        let Some(level) = levels.next() else { return out.extend(self.entries()) };
        for child in self.get(level).into_iter().chain(wildcard("+")) {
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
        levels.fold(root, |node, level| node.get_or_insert(level)).set(key, value);
    }

    pub(super) fn remove(&mut self, filter: &str, key: u64) {
        let (root, levels) = self.path(filter);
        root.remove(levels, key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.wildcards.is_empty()
    }

    /// Replaces the contents of `out` by the matches, sorted by key.
    pub(super) fn find<'a>(&'a self, name: &str, out: &mut Vec<(u64, &'a T)>) {
        out.clear();
        if let Some(node) = self.exact.get(name) {
            out.extend(node.entries());
        }
        self.wildcards.collect(name.split('/'), !name.starts_with('$'), out);
        out.sort_by_key(|(key, _)| *key);
    }
}
