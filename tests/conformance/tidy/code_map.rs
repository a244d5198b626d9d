//! The code map in `docs/ARCHITECTURE.md` matches the source tree.

use std::collections::BTreeSet;

use super::{files, read, relative, report, root, workspace};

/// Folders whose subfolders must appear in the map too.
const DETAILED: &[&str] = &["shared/domain/src", "shared/engine/src", "services/api/src", "tests"];

#[test]
fn every_path_in_the_code_map_exists() {
    let mut missing = words_in_code_map();
    missing.retain(|word| {
        let is_path = ["shared/", "services/", "tests/"].iter().any(|top| word.starts_with(top));
        is_path && !root().join(word).exists()
    });
    report("paths in the code map that do not exist", &missing);
}

#[test]
fn the_code_map_lists_every_crate_and_role_folder() {
    let words = words_in_code_map();
    let is_listed =
        |path: &str| words.iter().any(|word| word == path || word.starts_with(&format!("{path}/")));
    let mut missing = Vec::new();
    for package in workspace().packages {
        let folder = relative(&root(), package.manifest_path.parent().unwrap().as_std_path());
        if !folder.starts_with("examples/") && !is_listed(&folder) {
            missing.push(folder);
        }
    }
    for parent in DETAILED {
        for name in role_folders(parent) {
            let (path, short) = (format!("{parent}/{name}"), format!("{name}/"));
            if !is_listed(&path) && !words.iter().any(|word| word.starts_with(&short)) {
                missing.push(path);
            }
        }
    }
    report("folders missing from the code map in docs/ARCHITECTURE.md", &missing);
}

/// Lists subfolders, except unit tests and those that hold the submodules of a `NAME.rs`.
fn role_folders(parent: &str) -> BTreeSet<String> {
    let parent = root().join(parent);
    files(&parent)
        .iter()
        .filter_map(|file| Some(relative(&parent, file).split_once('/')?.0.to_owned()))
        .filter(|name| name != "tests" && !parent.join(format!("{name}.rs")).exists())
        .collect()
}

fn words_in_code_map() -> Vec<String> {
    let page = read(&root().join("docs/ARCHITECTURE.md"));
    let section = page.split("\n## ").find(|section| section.starts_with("Code map"));
    section
        .expect("ARCHITECTURE.md has a section `Code map`")
        .split(|c: char| !c.is_alphanumeric() && !"/._-".contains(c))
        .map(|word| word.trim_start_matches("../").trim_end_matches('.').to_owned())
        .collect()
}
