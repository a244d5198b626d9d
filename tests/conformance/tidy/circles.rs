//! The modules of a crate do not import each other in a circle, not even by way of others: what
//! both sides need stands in a module below them. A folder is one module.

use std::collections::{BTreeMap, BTreeSet};

use super::{SourceFile, entry, report, source, sources};

/// Crates whose modules may import each other in a circle, and why.
const CIRCLES_ALLOWED: &[(&str, &str)] = &[(
    "shared/sdk",
    "a handler is given a context, which runs it, or stands in for that in tests",
)];

/// Who imports whom, each with one place where it does.
type Imports = BTreeMap<(String, String), String>;

#[test]
fn modules_of_a_crate_do_not_import_in_circles() {
    report("imports that lead back to their own module", &faults(&sources(), CIRCLES_ALLOWED));
}

fn faults(sources: &[SourceFile], allowed: &[(&str, &str)]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Imports> = BTreeMap::new();
    for file in sources.iter().filter(|file| !file.path.starts_with("tests/")) {
        if let Some((root, path)) = file.path.split_once("/src/") {
            crates.entry(root).or_default().extend(imports(file, path));
        }
    }
    let mut faults = Vec::new();
    for (root, imports) in crates {
        let circles = in_circles(imports);
        match (entry(allowed, root), circles.is_empty()) {
            (None, _) => faults.extend(circles.into_values()),
            (Some(_), true) => faults.push(format!("{root} has no circle any more: unlist it")),
            (Some(_), false) => {}
        }
    }
    faults
}

/// Finds what a file names of other modules right below the root of its crate, outside tests.
fn imports(file: &SourceFile, path: &str) -> Imports {
    let mut module: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
    module.pop_if(|last| ["mod", "lib", "main"].contains(last));
    let Some(from) = module.first() else { return Imports::new() };
    let mut found = Imports::new();
    for root in ["crate::", &"super::".repeat(module.len())] {
        for (at, _) in file.code.match_indices(root) {
            let line = source::line_of(&file.code, at);
            let names = first_names(&file.code[at + root.len()..]);
            for to in names.into_iter().filter(|to| to != from && !file.in_test[line - 1]) {
                let place = format!("{}:{line}: {from} imports {to}", file.path);
                found.entry(((*from).to_owned(), to.to_owned())).or_insert(place);
            }
        }
    }
    found
}

/// Gives the first name of a path, or of each path of a list in braces.
fn first_names(rest: &str) -> Vec<&str> {
    let Some(list) = rest.strip_prefix('{') else { return vec![first_name(rest)] };
    let list = list.split(';').next().unwrap_or_default();
    let mut depth = 0;
    let paths = list.split(|letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        letter == ',' && depth == 0
    });
    paths.map(first_name).collect()
}

fn first_name(path: &str) -> &str {
    let path = path.trim_start();
    let end = path.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
    &path[..end.unwrap_or(path.len())]
}

/// Leaves what lies on a circle or between two: a module that imports nothing, or that nobody
/// imports, is on none.
fn in_circles(mut imports: Imports) -> Imports {
    loop {
        let count = imports.len();
        let (from, to): (BTreeSet<String>, BTreeSet<String>) = imports.keys().cloned().unzip();
        imports.retain(|(a, b), _| to.contains(a) && from.contains(b));
        if imports.len() == count {
            return imports;
        }
    }
}

#[test]
fn a_circle_is_found_by_way_of_others() {
    let file = |path: &str, text: &str| super::source(path.to_owned(), text.to_owned());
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
    assert_eq!(faults(&sources, &[]), [""; 0]);
    sources[4] = file("services/x/src/c.rs", "use crate::d;\nfn f() { crate::a::f() }");
    let circle = [
        "services/x/src/a.rs:3: a imports b",
        "services/x/src/b/mod.rs:2: b imports c",
        "services/x/src/c.rs:2: c imports a",
    ];
    assert_eq!(faults(&sources, &[]), circle);
    assert_eq!(faults(&sources, &[("services/x", "why")]), [""; 0]);
}
