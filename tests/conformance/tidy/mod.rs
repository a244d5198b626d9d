//! Checks the repository against its own rules. Each test lists all violations with their
//! locations.

mod code_map;
mod cycles;
mod layers;
mod mutants;
mod source;
mod style;
mod text;

use std::fs;
use std::path::{Path, PathBuf};

use cargo_metadata::{Metadata, MetadataCommand};

struct SourceFile {
    /// Relative to the root, with `/`.
    path: String,
    text: String,
    /// The text without comments and strings.
    code: String,
    /// For each line, whether it is test code.
    in_test: Vec<bool>,
}

/// Fails the test if there are violations, listing one per line.
fn report(what: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{what}:\n    {}\n", violations.join("\n    "));
}

fn entry<T: Copy>(table: &[(&str, T)], key: &str) -> Option<T> {
    table.iter().find(|(name, _)| *name == key).map(|(_, value)| *value)
}

fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("tests/ has a parent").to_path_buf()
}

fn workspace() -> Metadata {
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata reads the workspace")
}

/// Lists the files under a folder in path order, without generated folders.
fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let entries = fs::read_dir(folder).expect("a folder of the repository can be listed");
    for entry in entries {
        let path = entry.expect("an entry of a folder can be read").path();
        if path.is_symlink() {
            continue;
        }
        if path.is_file() {
            found.push(path);
        } else if !is_generated(&path) {
            found.extend(files(&path));
        }
    }
    found.sort();
    found
}

fn is_generated(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let known = [".git", ".standfast", "target", "node_modules", "__pycache__"];
    known.contains(&name.as_ref()) || folder.join("CACHEDIR.TAG").exists()
}

fn sources() -> Vec<SourceFile> {
    let root = root();
    let rust = files(&root).into_iter().filter(|path| has_extension(path, &["rs"]));
    rust.map(|path| source(relative(&root, &path), read(&path))).collect()
}

fn source(path: String, text: String) -> SourceFile {
    let code = source::code_only(&text);
    let of_tests = path.starts_with("tests/") || path.contains("/tests/") || {
        path.ends_with("/tests.rs") || path.ends_with("_tests.rs")
    };
    let mut in_test = vec![of_tests; text.lines().count()];
    for lines in source::test_modules(&code) {
        in_test[lines].fill(true);
    }
    SourceFile { path, text, code, in_test }
}

fn find_words(
    source: &SourceFile,
    word: &str,
    wanted: impl Fn(usize) -> bool,
    into: &mut Vec<String>,
) {
    for at in source::words(&source.code, word) {
        let line = source::line_of(&source.code, at);
        let before = source.code[..at].trim_end();
        let defined_or_called_on_a_value = before.ends_with('.') || before.ends_with("fn");
        if wanted(line) && !defined_or_called_on_a_value {
            into.push(format!("{}:{line}: {word}", source.path));
        }
    }
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    extensions.contains(&extension.as_ref())
}

fn relative(root: &Path, path: &Path) -> String {
    let inside = path.strip_prefix(root).expect("the file is in the repository");
    inside.to_string_lossy().replace('\\', "/")
}

fn read(path: &Path) -> String {
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}
