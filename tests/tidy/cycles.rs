//! Finds cycles among the top-level modules of each crate, and below `broker` among siblings at any depth.
//! Test code does not count.

use std::collections::{BTreeMap, BTreeSet};

/// The cycles that are allowed. The parts of the storage engine, and those of the ledger protocol, share their
/// types and are checked as a whole by the simulators. A row may shrink, but not grow.
pub(crate) const ALLOWED: &[&str] = &[
    "bookie/client: grpc ledgers placement record recovery registry repair rpc watermark writer",
    "bookie: engine journal manifest metrics query segments shard stats store",
];

type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// A source file: its module path within the crate, and its text.
type Module<'a> = (Vec<&'a str>, &'a str);

/// Returns one line for each set of modules that all import each other, directly or not.
pub(crate) fn find(sources: &[(String, String)]) -> BTreeSet<String> {
    let mut packages: BTreeMap<&str, Vec<Module<'_>>> = BTreeMap::new();
    for (name, text) in sources {
        let Some((package, file)) = name.trim_end_matches(".rs").split_once("/src/") else { continue };
        let path = file.split('/').filter(|part| *part != "mod" && !matches!(file, "lib" | "main"));
        packages.entry(package).or_default().push((path.collect(), text));
    }
    let mut cycles = BTreeSet::new();
    let folders = packages.iter().flat_map(|(package, modules)| {
        let parents = modules.iter().filter_map(|(path, _)| Some(path.split_last()?.1));
        let checked: BTreeSet<_> =
            parents.filter(|it| it.is_empty() || package.starts_with("broker")).collect();
        checked
            .into_iter()
            .map(move |parent| ([&[*package], parent].concat().join("::"), imports(modules, parent)))
    });
    for (package, graph) in folders {
        let reach: Graph<'_> = graph.keys().map(|module| (*module, reachable(&graph, module))).collect();
        for (module, others) in reach.iter().filter(|(module, others)| others.contains(*module)) {
            let members: Vec<_> = others.iter().copied().filter(|it| reach[it].contains(module)).collect();
            cycles.insert(format!("{package}: {}", members.join(" ")));
        }
    }
    cycles
}

fn reachable<'a>(graph: &Graph<'a>, from: &'a str) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(module) = pending.pop() {
        pending.extend(graph[module].iter().filter(|next| seen.insert(**next)));
    }
    seen
}

/// The siblings that each child of `parent` names.
fn imports<'a>(all: &[Module<'a>], parent: &[&'a str]) -> Graph<'a> {
    let below = |(path, text): &Module<'a>| Some((path.strip_prefix(parent)?.to_vec(), *text));
    let modules: Vec<_> = all.iter().filter_map(below).collect();
    let absolute = [&["crate"], parent].concat();
    let names = root_names(&modules);
    let mut graph: Graph<'a> = names.values().map(|module| (*module, BTreeSet::new())).collect();
    if all.iter().flat_map(test_modules).any(|test| parent.starts_with(&test)) {
        return graph;
    }
    let tests: Vec<_> = modules.iter().flat_map(test_modules).collect();
    for (path, text) in modules.iter().filter(|(path, _)| !tests.iter().any(|it| path.starts_with(it))) {
        let Some(own) = path.first() else { continue };
        let parents = vec!["super"; path.len()];
        for used in paths(text) {
            let from_root = used.strip_prefix(&absolute[..]).or_else(|| used.strip_prefix(&parents[..]));
            let target = from_root.and_then(|rest| names.get(rest.first()?));
            graph.entry(own).or_default().extend(target.filter(|target| *target != own));
        }
    }
    graph
}

/// The module behind each name in the parent: the modules themselves, and their re-exported items.
fn root_names<'a>(modules: &[Module<'a>]) -> BTreeMap<&'a str, &'a str> {
    let tops: BTreeSet<_> = modules.iter().filter_map(|(path, _)| path.first().copied()).collect();
    let in_root = modules.iter().filter(|(path, _)| path.is_empty()).flat_map(|(_, text)| paths(text));
    let exported = in_root.filter_map(|path| {
        let first = path.iter().find(|part| !matches!(**part, "self" | "crate"))?;
        Some((*path.last()?, *tops.get(first)?))
    });
    exported.chain(tops.iter().map(|top| (*top, *top))).collect()
}

/// The paths of the modules that a file declares for tests only.
fn test_modules<'a>((path, text): &Module<'a>) -> Vec<Vec<&'a str>> {
    let pairs = text.lines().zip(text.lines().skip(1));
    let gated = pairs.filter(|(line, _)| *line == "#[cfg(test)]" || line.starts_with("#[cfg(any(test,"));
    let names = gated.filter_map(|(_, line)| line.split_once("mod ")?.1.strip_suffix(';'));
    names.map(|name| [&path[..], &[name]].concat()).collect()
}

/// All paths in a file, without its comment lines and inline tests. `a::{b, c}` counts as `a::b` and `a::c`.
fn paths(text: &str) -> Vec<Vec<&str>> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_' && c != ':';
    let mut found = Vec::new();
    let mut prefixes = Vec::<Vec<&str>>::new();
    for word in lines.flat_map(|line| line.split_inclusive(is_separator)) {
        let parts = word.trim_end_matches(is_separator).split("::").filter(|part| !part.is_empty());
        let path: Vec<&str> = prefixes.last().into_iter().flatten().copied().chain(parts).collect();
        if word.ends_with("::{") {
            prefixes.push(path);
        } else if path.len() > 1 {
            found.push(path);
        }
        if word.ends_with('}') {
            prefixes.pop();
        }
    }
    found
}

#[test]
fn a_cycle_is_found_through_every_form_of_import() {
    let cycles = |last: &str| {
        let files = [
            ("lib", "pub use a::{First, Second};"),
            ("a", "use crate::b::B;"),
            ("b/mod", "#[cfg(test)]\nmod tests;"),
            ("b/tests", "use crate::a::First;"),
            ("b/inner", last),
            ("c", "use crate::a::First;"),
        ];
        Vec::from_iter(find(&files.map(|(name, text)| (format!("x/src/{name}.rs"), text.to_owned()))))
    };
    for import in ["use crate::a::First;", "use crate::{b::{B, C},\n Second};", "f(super::super::a::g())"] {
        assert_eq!(cycles(import), ["x: a b"], "{import}");
    }
    assert_eq!(cycles("use crate::c;"), ["x: a b c"]);
    for harmless in ["use super::a;", "// crate::a", "#[cfg(test)]\nmod tests {\nuse crate::a;"] {
        assert_eq!(cycles(harmless).len(), 0, "{harmless}");
    }
}

#[test]
fn a_cycle_is_found_in_a_folder_of_the_broker() {
    let files = [("a/mod", "use b::B;"), ("a/b", "use super::c::C;"), ("a/c", "use crate::a::B;")];
    let found = find(&files.map(|(name, text)| (format!("broker/src/{name}.rs"), text.to_owned())));
    assert_eq!(Vec::from_iter(found), ["broker::a: b c"]);
}
