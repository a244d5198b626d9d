//! The modules of a crate have no import cycles. Move shared code into a module that both can use.
//!
//! A folder counts as one module, unless it only groups modules by role or is in [`LAYERED`].

use std::collections::{BTreeMap, BTreeSet};

use super::{SourceFile, entry, report, source, sources};

/// Crates that may contain cycles, and why.
const CYCLES_ALLOWED: &[(&str, &str)] =
    &[("shared/sdk", "a handler receives a context, which also runs it or replaces it in tests")];

/// Nested modules that are checked separately from their parent. `*` matches every child.
/// The other files in `dispatch` implement one type, so they form one module.
const NESTED_MODULES: &[(&str, &[&str])] = &[
    ("shared/domain", &["state/*", "commit/*", "queries/*"]),
    (
        "shared/engine",
        &[
            "runtime/*",
            "commands/*",
            "queries/*",
            "dispatch/claims",
            "dispatch/registry",
            "installation/*",
        ],
    ),
    ("services/api", &["middleware/*", "routes/*", "routes/*/*", "routes/tasks/*/*"]),
];

/// Folders in which every file is a module of its own, including each `mod.rs`.
const LAYERED: &[(&str, &str)] = &[("shared/domain", "rules")];

/// Maps an importing and an imported module to the location of one such import.
type Imports = BTreeMap<(String, String), String>;

/// The files of a crate by module path.
type Modules<'a> = BTreeMap<Vec<&'a str>, &'a SourceFile>;

#[test]
fn modules_have_no_import_cycles() {
    report("imports that are part of a cycle", &violations(&sources(), CYCLES_ALLOWED));
}

fn violations(sources: &[SourceFile], allowed: &[(&str, &str)]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Modules> = BTreeMap::new();
    for file in sources {
        if let Some((root, path)) = file.path.split_once("/src/") {
            let mut module: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
            module.pop_if(|last| ["mod", "lib", "main"].contains(last));
            crates.entry(root).or_default().insert(module, file);
        }
    }
    let mut violations = Vec::new();
    for (root, modules) in crates {
        let nested = entry(NESTED_MODULES, root).unwrap_or_default();
        let imports = imports(&modules, nested, entry(LAYERED, root));
        let cyclic = imports.iter().filter(|((from, to), _)| reaches(&imports, to, from));
        let cyclic: Vec<String> = cyclic.map(|(_, location)| location.clone()).collect();
        if entry(allowed, root).is_none() {
            violations.extend(cyclic);
        } else if cyclic.is_empty() {
            violations.push(format!("{root} has no cycle; remove it from CYCLES_ALLOWED"));
        }
    }
    violations
}

/// Finds the imports between the modules of one crate, outside tests.
fn imports(modules: &Modules, nested: &[&str], layered: Option<&str>) -> Imports {
    let mut found = Imports::new();
    for (module, file) in modules {
        let Some(from) = owner(module, modules, nested, layered) else { continue };
        let mut prefixes = ["crate::", "super::", "self::"].map(str::to_owned).to_vec();
        if module.first().copied() == layered {
            let children = modules.keys().filter_map(|it| it.split_last());
            let children = children.filter(|(_, parent)| parent == module);
            prefixes.extend(children.map(|(child, _)| format!("{child}::")));
        }
        let starts = prefixes.iter().flat_map(|prefix| source::words(&file.code, prefix));
        for at in starts.filter(|at| !file.code[..*at].ends_with("::")) {
            let line = source::line_of(&file.code, at);
            if file.in_test[line - 1] {
                continue;
            }
            let paths = resolve(&mut &file.code[at..], module.clone());
            let targets = paths.iter().filter_map(|path| owner(path, modules, nested, layered));
            for to in targets.filter(|to| *to != from) {
                let location = format!("{}:{line}: {from} imports {to}", file.path);
                found.entry((from.clone(), to)).or_insert(location);
            }
        }
    }
    found
}

/// Returns the innermost separately checked module that contains a path.
fn owner(
    path: &[&str],
    modules: &Modules,
    nested: &[&str],
    layered: Option<&str>,
) -> Option<String> {
    if layered.is_some() && path.first().copied() == layered {
        let mut prefixes = (1..=path.len()).rev().map(|length| &path[..length]);
        return prefixes.find(|prefix| modules.contains_key(*prefix)).map(|file| file.join("::"));
    }
    let matching = nested.iter().chain(&["*"]).filter_map(|pattern| {
        let prefix = path.get(..pattern.split('/').count())?;
        let matches = pattern.split('/').zip(prefix).all(|(a, b)| a == "*" || a == *b);
        (matches && modules.contains_key(prefix)).then_some(prefix)
    });
    matching.max_by_key(|prefix| prefix.len()).map(|prefix| prefix.join("::"))
}

/// Consumes a path or `use` tree relative to `base`, and returns its paths from the crate root.
fn resolve<'a>(code: &mut &'a str, mut base: Vec<&'a str>) -> Vec<Vec<&'a str>> {
    *code = code.trim_start();
    if code.starts_with('{') {
        let mut paths = Vec::new();
        while let Some(rest) = code.strip_prefix(['{', ',']) {
            *code = rest.trim_start();
            if !code.starts_with('}') {
                paths.extend(resolve(code, base.clone()));
            }
            *code = code.trim_start_matches(|c| c != ',' && c != '}'); // skips `as NAME`
        }
        *code = code.strip_prefix('}').unwrap_or(code);
        return paths;
    }
    let rest = code.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    match &code[..code.len() - rest.len()] {
        "crate" => base.clear(),
        "super" => base.truncate(base.len().saturating_sub(1)),
        "self" => {}
        name => base.push(name),
    }
    *code = rest.strip_prefix("::").unwrap_or(rest);
    if rest.starts_with("::") { resolve(code, base) } else { vec![base] }
}

fn reaches(imports: &Imports, start: &str, goal: &str) -> bool {
    let (mut pending, mut seen) = (vec![start], BTreeSet::new());
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            let imported = imports.keys().filter(|(from, _)| from == module);
            pending.extend(imported.map(|(_, to)| to.as_str()));
        }
    }
    seen.contains(goal)
}

fn file(path: &str, text: &str) -> SourceFile {
    source(path.to_owned(), text.to_owned())
}

#[test]
fn an_indirect_cycle_is_found() {
    let mut sources = vec![
        file("services/x/src/lib.rs", "mod a;\nmod b;\nmod c;\nmod d;\nuse crate::a::A;"),
        file("services/x/src/a.rs", "use std::fmt;\n\nuse crate::{d, b::{self, B}, error};"),
        file("services/x/src/b/mod.rs", "mod inner;\nuse super::c::C;"),
        file(
            "services/x/src/b/inner.rs",
            "use super::B;\n#[cfg(test)]\nmod tests { use crate::a; }",
        ),
        file("services/x/src/c.rs", "use crate::d;"),
        file("services/x/src/d.rs", "use crate::X;"),
    ];
    assert_eq!(violations(&sources, &[]), [""; 0]);
    sources[4] = file("services/x/src/c.rs", "use crate::d;\nfn f() { crate::a::f() }");
    let cycle = [
        "services/x/src/a.rs:3: a imports b",
        "services/x/src/b/mod.rs:2: b imports c",
        "services/x/src/c.rs:2: c imports a",
    ];
    assert_eq!(violations(&sources, &[]), cycle);
    assert_eq!(violations(&sources, &[("services/x", "why")]), [""; 0]);
}

#[test]
fn the_children_of_a_role_folder_are_separate_modules() {
    let mut sources = vec![
        file("shared/engine/src/runtime/a.rs", "use crate::{x::{Y as Z}, queries::{b::B,},};"),
        file("shared/engine/src/queries/b.rs", "use crate::runtime::c::C;"),
        file("shared/engine/src/runtime/c.rs", ""),
    ];
    assert_eq!(violations(&sources, &[]), [""; 0]);
    sources.push(file("shared/engine/src/runtime/c/inner.rs", "use super::super::a::A;"));
    assert_eq!(violations(&sources, &[]).len(), 3);
}

#[test]
fn the_files_of_a_layered_folder_are_separate_modules() {
    let mut sources = vec![
        file("shared/domain/src/rules/a/mod.rs", "mod b;\nmod c;\nfn f() { b::f() }"),
        file("shared/domain/src/rules/a/b.rs", "use super::c::C;"),
        file("shared/domain/src/rules/a/c.rs", ""),
    ];
    assert_eq!(violations(&sources, &[]), [""; 0]);
    sources[2] = file("shared/domain/src/rules/a/c.rs", "use super::A;");
    let cycle = [
        "shared/domain/src/rules/a/mod.rs:3: rules::a imports rules::a::b",
        "shared/domain/src/rules/a/b.rs:1: rules::a::b imports rules::a::c",
        "shared/domain/src/rules/a/c.rs:1: rules::a::c imports rules::a",
    ];
    assert_eq!(violations(&sources, &[]), cycle);
}
