//! Selects the files whose changes restart the worker, and finds those that changed.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Data formats such as JSON and Markdown are left out, because workers often write them.
const SOURCE_EXTENSIONS: &[&str] =
    &["py", "js", "jsx", "cjs", "mjs", "ts", "tsx", "cts", "mts", "rs", "go", "toml"];
const SOURCE_NAMES: &[&str] = &[".env", "package.json", "tsconfig.json", "requirements.txt"];
const SKIPPED_DIRECTORIES: &[&str] = &["node_modules", "__pycache__", "site-packages"];
/// Entries that identify a virtual environment, a cache or another data directory.
const SKIPPED_MARKERS: &[&str] = &["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "standfast.redb"];
/// Larger files are compared by their metadata, to keep scans fast.
const HASHED_BYTES_MAX: u64 = 1024 * 1024;

/// The files to watch. All paths are absolute.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The directory whose source files are watched.
    pub root: PathBuf,
    /// Files and directories that are watched regardless of file type.
    pub included: Vec<PathBuf>,
    /// Files and directories that are never watched.
    pub ignored: Vec<PathBuf>,
}

impl Selection {
    /// Returns whether an event for this path calls for a scan.
    pub fn is_affected_by(&self, path: &Path) -> bool {
        // A path that is not a file is, or may have been, a directory of source files.
        !self.is_ignored(path) && (self.selects_file(path) || !path.is_file())
    }

    /// Returns the root or the included directory that contains this directory.
    pub fn tree_of(&self, directory: &Path) -> Option<&Path> {
        let trees = std::iter::once(&self.root).chain(&self.included);
        trees.map(PathBuf::as_path).find(|tree| directory.starts_with(tree))
    }

    fn is_ignored(&self, path: &Path) -> bool {
        self.ignored.iter().any(|ignored| path.starts_with(ignored))
    }

    fn selects_file(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if SOURCE_NAMES.contains(&&*name) || self.included.iter().any(|file| file == path) {
            return true;
        }
        // Editors keep their swap, lock and backup files next to the original.
        if name.ends_with('~') || name.ends_with(".swp") {
            return false;
        }
        if name.starts_with('.') {
            return name.starts_with(".env.");
        }
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        SOURCE_EXTENSIONS.contains(&&*extension)
            || self.included.iter().any(|directory| path.starts_with(directory))
    }
}

fn is_skipped(directory: &Path) -> bool {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.')
        || SKIPPED_DIRECTORIES.contains(&&*name)
        || SKIPPED_MARKERS.iter().any(|marker| directory.join(marker).exists())
}

/// A file that was created, modified or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub path: PathBuf,
    pub created: bool,
}

#[derive(Clone, Copy)]
struct Version {
    /// Size and status change time. The content is only read when these differ.
    stamp: (u64, i64, i64),
    digest: u64,
}

/// The contents of the selected files at the last scan.
#[derive(Default)]
pub struct Snapshot(BTreeMap<PathBuf, Version>);

impl Snapshot {
    /// Scans the files and returns those whose content changed. Calls `watch` for each directory
    /// before listing it, so that no change is missed.
    pub fn update(&mut self, selection: &Selection, mut watch: impl FnMut(&Path)) -> Vec<Change> {
        let mut current = BTreeMap::new();
        let mut directories = vec![selection.root.clone()];
        for path in &selection.included {
            if path.is_dir() {
                directories.push(path.clone());
            } else if let Some(parent) = path.parent() {
                // Editors replace files, which would end a watch on the file itself.
                watch(parent);
                current.extend(self.read(path).map(|version| (path.clone(), version)));
            }
        }
        while let Some(directory) = directories.pop() {
            watch(&directory);
            for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
                let path = entry.path();
                if selection.is_ignored(&path) {
                    continue;
                }
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.extend((!is_skipped(&path)).then_some(path));
                } else if selection.selects_file(&path) {
                    current.extend(self.read(&path).map(|version| (path, version)));
                }
            }
        }
        let mut changes = Vec::new();
        for (path, version) in &current {
            let previous = self.0.remove(path);
            if previous.is_none_or(|previous| previous.digest != version.digest) {
                changes.push(Change { path: path.clone(), created: previous.is_none() });
            }
        }
        let removed = std::mem::replace(&mut self.0, current);
        changes.extend(removed.into_keys().map(|path| Change { path, created: false }));
        changes
    }

    fn read(&self, path: &Path) -> Option<Version> {
        let metadata = fs::metadata(path).ok().filter(Metadata::is_file)?;
        let stamp = (metadata.len(), metadata.ctime(), metadata.ctime_nsec());
        if let Some(known) = self.0.get(path).filter(|known| known.stamp == stamp) {
            return Some(*known);
        }
        let mut hasher = DefaultHasher::new();
        match metadata.len() <= HASHED_BYTES_MAX {
            true => fs::read(path).ok()?.hash(&mut hasher),
            false => stamp.hash(&mut hasher),
        }
        Some(Version { stamp, digest: hasher.finish() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, name: &str, text: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn only_sources_and_included_paths_are_selected() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let selected = ".env .env.local .secrets/key app.py package.json prompts/a.md src/a/b.ts";
        let others = "out.json worker.log .#app.py .env.swp prompts/a.md~ .git/hook.py \
            node_modules/a/index.js src/__pycache__/a.py env/pyvenv.cfg env/bin/a.py \
            target/CACHEDIR.TAG target/a.rs data/attempts/a.py generated.py";
        for name in selected.split(' ').chain(others.split(' ')) {
            write(root, name, "");
        }
        let selection = Selection {
            root: root.to_owned(),
            included: vec![root.join("prompts"), root.join(".secrets/key")],
            ignored: vec![root.join("data"), root.join("generated.py")],
        };
        let mut watched = Vec::new();
        let changes = Snapshot::default().update(&selection, |path| watched.push(path.to_owned()));
        let found: Vec<PathBuf> = changes.into_iter().map(|change| change.path).collect();
        assert_eq!(found, selected.split(' ').map(|name| root.join(name)).collect::<Vec<_>>());
        watched.sort();
        watched.dedup();
        assert_eq!(watched, ["", ".secrets", "prompts", "src", "src/a"].map(|it| root.join(it)));
    }

    #[test]
    fn a_file_changes_only_with_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let selection = Selection { root: root.to_owned(), included: vec![], ignored: vec![] };
        for name in ["edited.py", "rewritten.py", "old/removed.py"] {
            write(root, name, "1");
        }
        let mut snapshot = Snapshot::default();
        snapshot.update(&selection, |_| {});
        write(root, "edited.py", "22");
        write(root, "rewritten.py", "1");
        write(root, "new/created.py", "1");
        fs::remove_dir_all(root.join("old")).unwrap();
        let expected = [("edited.py", false), ("new/created.py", true), ("old/removed.py", false)];
        let expected = expected.map(|(name, created)| Change { path: root.join(name), created });
        assert_eq!(snapshot.update(&selection, |_| {}), expected);
        assert_eq!(snapshot.update(&selection, |_| {}), []);
    }
}
