//! Finds the servers and tools that tests need, and installs missing ones from conda-forge.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the path of a program in a conda-forge package, such as `valkey-server>=9`.
///
/// Each package has its own prefix under `STANDFAST_TEST_TOOLS`, or under `test-tools` in Cargo's
/// target directory. A missing package is installed with micromamba. Without micromamba, the
/// program is looked up in `PATH`.
///
/// # Panics
///
/// If the program can be neither installed nor found.
pub fn program(conda_package: &str, name: &str) -> PathBuf {
    let package = package_name(conda_package);
    let tools = tools_directory();
    fs::create_dir_all(&tools).unwrap();
    // Tests run in separate processes. The lock is released when this file is closed.
    let lock = File::create(tools.join(format!("{package}.lock"))).unwrap();
    lock.lock().unwrap();
    let prefix = tools.join(package);
    let path = prefix.join("bin").join(name);
    let incomplete = tools.join(format!("{package}.incomplete"));
    if path.exists() && !incomplete.exists() {
        return path;
    }
    let Some(micromamba) = find_in_path("micromamba") else {
        return find_in_path(name).unwrap_or_else(|| {
            panic!(
                "this test needs `{name}`: add it to PATH, or install micromamba so that the \
                 test can install `{conda_package}` from conda-forge"
            )
        });
    };
    fs::write(&incomplete, "").unwrap();
    install(&micromamba, conda_package, &prefix);
    fs::remove_file(&incomplete).unwrap();
    assert!(path.exists(), "the conda-forge package `{conda_package}` has no program `{name}`");
    path
}

fn install(micromamba: &Path, conda_package: &str, prefix: &Path) {
    if prefix.exists() {
        fs::remove_dir_all(prefix).unwrap();
    }
    let output = Command::new(micromamba)
        .args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"])
        .arg("--prefix")
        .arg(prefix)
        .arg(conda_package)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "micromamba failed to install `{conda_package}` in {}:\n{}{}",
        prefix.display(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Strips the version constraint from a package specification.
fn package_name(specification: &str) -> &str {
    specification.split(['=', '<', '>', '!', '~', ' ', '[']).next().unwrap_or(specification)
}

fn tools_directory() -> PathBuf {
    if let Some(directory) = std::env::var_os("STANDFAST_TEST_TOOLS") {
        return std::path::absolute(directory).unwrap();
    }
    super::binary::profile_directory().with_file_name("test-tools")
}

fn find_in_path(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|path| path.join(name)).find(|path| path.is_file())
}
