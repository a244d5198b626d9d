//! Detects a directory's changes from metadata alone.
//!
//! Every write changes a file's `ctime`, which programs cannot set. Only a write in the same clock
//! tick as the previous one could go unnoticed, and [`wait_for_tick`] rules that out.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::error::Error;
use crate::stream::{Change, ChangeWriter, FileRecord};
use crate::{limits, paths};

/// The longest wait for a tick. The coarsest file systems count in steps of two seconds.
const TICK_MAX: Duration = Duration::from_secs(3);

/// The entries of a directory by path. Sockets, pipes and devices are left out.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index(BTreeMap<String, Stamp>);

#[derive(Debug, PartialEq, Eq)]
enum Stamp {
    File { size: u64, executable: bool, mtime_ms: u64, ctime: (i64, i64), inode: u64 },
    Link(String),
    Directory,
}

impl Index {
    /// Lists a directory without following links, and checks the limits.
    pub fn scan(root: &Path) -> Result<Self, Error> {
        if !root.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            let message =
                "the workspace directory was removed or replaced; only change its contents";
            return Err(Error::Invalid(message.to_owned()));
        }
        let (mut index, mut bytes) = (BTreeMap::new(), 0);
        let mut pending = vec![String::new()];
        while let Some(parent) = pending.pop() {
            for entry in fs::read_dir(root.join(&parent)).map_err(at(&parent))? {
                let entry = entry?;
                let path = paths::join(&parent, utf8(&entry.file_name(), &parent)?);
                paths::check(&path)?;
                let metadata = entry.metadata().map_err(at(&path))?;
                let stamp = if metadata.is_dir() {
                    pending.push(path.clone());
                    Stamp::Directory
                } else if metadata.is_symlink() {
                    Stamp::Link(utf8(fs::read_link(entry.path())?.as_os_str(), &path)?.to_owned())
                } else if metadata.is_file() {
                    limits::check_file(&path, metadata.len())?;
                    bytes += metadata.len();
                    file_stamp(&metadata)
                } else {
                    continue;
                };
                index.insert(path, stamp);
                limits::check_totals(index.len() as u64, bytes)?;
            }
        }
        Ok(Self(index))
    }

    /// Writes the changes since `old`. In sorted order, a directory precedes its contents.
    pub fn write_changes(&self, old: &Self, root: &Path, out: impl Write) -> Result<(), Error> {
        let mut writer = ChangeWriter::new(out, root.to_str().map(str::to_owned))?;
        for path in old.0.keys().filter(|path| !self.0.contains_key(*path)) {
            let parent = paths::split(path).0;
            if parent.is_empty() || self.0.get(parent) == Some(&Stamp::Directory) {
                writer.write(&Change::Remove { path: path.clone() })?;
            }
        }
        for (path, stamp) in self.0.iter().filter(|(path, new)| old.0.get(*path) != Some(new)) {
            let path = path.clone();
            match *stamp {
                Stamp::Directory => writer.write(&Change::Directory { path })?,
                Stamp::Link(ref target) => {
                    writer.write(&Change::Link { path, target: target.clone(), root: None })?;
                }
                Stamp::File { size, executable, mtime_ms, inode, .. } => {
                    let record = FileRecord { path, size, executable, mtime_ms, root: None };
                    write_file(root, record, inode, &mut writer)?;
                }
            }
        }
        Ok(writer.finish()?)
    }
}

fn write_file(
    root: &Path,
    record: FileRecord,
    inode: u64,
    writer: &mut ChangeWriter<impl Write>,
) -> io::Result<()> {
    let (path, size) = (record.path.clone(), record.size);
    let file = File::open(root.join(&path)).map_err(at(&path))?;
    writer.write(&Change::File(record))?;
    // With another inode, the path may have become a link since the scan.
    if file.metadata()?.ino() != inode || io::copy(&mut file.take(size), &mut writer.out)? < size {
        let advice = "stop background processes before the step returns";
        return Err(io::Error::other(format!("{path:?} changed while it was saved; {advice}")));
    }
    Ok(())
}

fn file_stamp(metadata: &Metadata) -> Stamp {
    let mtime_ms =
        metadata.mtime().saturating_mul(1000).saturating_add(metadata.mtime_nsec() / 1_000_000);
    Stamp::File {
        size: metadata.len(),
        executable: metadata.mode() & 0o100 != 0,
        mtime_ms: mtime_ms.try_into().unwrap_or(0),
        ctime: ctime(metadata),
        inode: metadata.ino(),
    }
}

fn ctime(metadata: &Metadata) -> (i64, i64) {
    (metadata.ctime(), metadata.ctime_nsec())
}

fn utf8<'a>(name: &'a OsStr, place: &str) -> Result<&'a str, Error> {
    name.to_str().ok_or_else(|| {
        Error::Invalid(format!("workspace name {name:?} at {place:?} is not UTF-8; rename it"))
    })
}

/// Adds a path to an error.
pub(super) fn at(path: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

/// Waits until the file system's clock advances, so that later writes have a new `ctime`.
pub(super) fn wait_for_tick(probe: &File) -> io::Result<()> {
    let touch = || {
        probe.set_modified(SystemTime::now())?;
        probe.metadata().map(|metadata| ctime(&metadata))
    };
    let (first, started) = (touch()?, Instant::now());
    while touch()? == first && started.elapsed() < TICK_MAX {
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
