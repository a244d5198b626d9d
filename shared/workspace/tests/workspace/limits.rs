//! Each limit's error names the size and a remedy.

use std::fs::{self, File};
use std::path::Path;

use serde_json::json;
use standfast_workspace::limits::{ENTRIES_MAX, FILE_BYTES_MAX, TOTAL_BYTES_MAX};
use standfast_workspace::{Error, Objects};

use crate::support::{Memory, Upload, Worker, file_record};

fn rejection(upload: Upload) -> String {
    upload.apply(&Memory::default(), None).unwrap_err().to_string()
}

fn local_rejection(handler: impl FnOnce(&Path)) -> Error {
    let worker = Worker::new();
    let mut workspace = worker.open(&Memory::default(), "task", None);
    handler(workspace.path());
    workspace.changes().unwrap_err()
}

#[test]
fn a_large_file_is_rejected_before_its_content_is_read() {
    assert_eq!(
        rejection(Upload::new().record(file_record("model.bin", FILE_BYTES_MAX + 1))),
        "workspace file \"model.bin\" has 536870913 bytes, and the limit is 512 MiB; \
         delete it before the step returns, or keep it outside the workspace"
    );
}

#[test]
fn long_and_deep_paths_are_rejected() {
    for (path, expected) in [
        (vec!["x".repeat(200); 6].join("/"), "has 1205 bytes, and the limit is 1024; shorten it"),
        ("x".repeat(256), "has a name of 256 bytes, and the limit is 255; shorten it"),
        (["x"; 65].join("/"), "has 65 levels, and the limit is 64; move it up"),
        ("x".repeat(40_000), "a record has more than 32768 bytes"),
    ] {
        let message = rejection(Upload::new().directory(&path));
        assert!(message.ends_with(expected), "{message}");
    }
    let add = |upload: Upload, depth| upload.directory(&vec!["x"; depth].join("/"));
    (1..=64).fold(Upload::new(), add).apply(&Memory::default(), None).unwrap();
}

#[test]
fn the_totals_include_the_base() {
    for (files, bytes, expected) in [
        (ENTRIES_MAX - 1, 0, "at least 200001 files and directories, and the limit is 200000"),
        (1, TOTAL_BYTES_MAX, "at least 2147483649 bytes, and the limit is 2 GiB"),
    ] {
        // A base that only claims to be full, since untouched directories are never read.
        let totals = json!({"files": files, "directories": 0, "bytes": bytes});
        let node = json!({"leaf": {"full": {"directory": {"stored": [[null, 0, 0], totals]}}}});
        let top = json!({"stored": [[null, 0, node.to_string().len()], totals]});
        let objects = Memory::default();
        let base = format!("{node}\n{}", json!({"workspace_format": 1, "top": top}));
        let base = Some(objects.put(base.into()).unwrap());
        let error = Upload::new().file("one", "1").apply(&objects, base).unwrap_err();
        assert!(matches!(&error, Error::TooLarge(text) if text.contains(expected)), "{error}");
    }
}

#[test]
fn a_worker_fails_before_it_reads_too_much() {
    let error = local_rejection(|root| {
        for number in 0..5 {
            File::create(root.join(number.to_string())).unwrap().set_len(FILE_BYTES_MAX).unwrap();
        }
    });
    assert!(matches!(&error, Error::TooLarge(text) if text.contains("2684354560")), "{error}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_name_that_is_not_utf8_is_rejected() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    let error =
        local_rejection(|root| fs::write(root.join(OsStr::from_bytes(b"\xff")), "").unwrap());
    assert!(matches!(&error, Error::Invalid(text) if text.contains("not UTF-8")), "{error}");
}

#[test]
fn a_workspace_that_became_a_link_is_not_followed() {
    let error = local_rejection(|root| {
        fs::remove_dir(root).unwrap();
        std::os::unix::fs::symlink(root.parent().unwrap(), root).unwrap();
    });
    assert!(matches!(error, Error::Invalid(_)), "{error}");
}
