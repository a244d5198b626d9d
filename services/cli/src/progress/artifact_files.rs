//! Saves the artifacts of `run` to `DIR/artifacts/TASK/NAME`.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use standfast_protocol::artifacts::ArtifactView;
use standfast_sdk::Client;

use crate::failure::CliError;
use crate::wiring::embedded::artifacts;

/// Saves a task's artifacts and returns their paths. Duplicate names go in per-step directories.
pub async fn save_artifacts(
    client: &Client,
    task: &str,
    dir: &Path,
) -> Result<Vec<PathBuf>, CliError> {
    let page = client.artifacts(task).await?;
    let folder = artifacts(dir).join(task);
    let mut files = Vec::new();
    for (artifact, place) in page.artifacts.iter().zip(artifact_paths(&page.artifacts)) {
        let Some(place) = place else { continue };
        let bytes = client.artifact(task, artifact).await?;
        let file = folder.join(place);
        write(&file, &bytes).map_err(|error| {
            CliError::new(format!("failed to write {}: {error}", file.display()))
        })?;
        files.push(file);
    }
    Ok(files)
}

/// Returns each artifact's relative path, or `None` if its untrusted name escapes the directory.
fn artifact_paths(artifacts: &[ArtifactView]) -> Vec<Option<PathBuf>> {
    let mut taken = BTreeSet::new();
    let place = |artifact: &ArtifactView| {
        let name = relative_path(&artifact.name)?;
        let place = match taken.insert(name.clone()) {
            true => name,
            false => relative_path(&artifact.step)?.join(name),
        };
        Some(place)
    };
    artifacts.iter().map(place).collect()
}

/// Accepts only relative paths without `..`.
fn relative_path(name: &str) -> Option<PathBuf> {
    let path = Path::new(name);
    let ordinary = path.components().all(|part| matches!(part, Component::Normal(_)));
    (ordinary && !name.is_empty() && !name.contains('\0')).then(|| path.to_owned())
}

/// Writes a file atomically.
fn write(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let folder = file.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(folder)?;
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    let part = folder.join(name);
    std::fs::write(&part, bytes)?;
    std::fs::rename(&part, file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples::artifact;

    #[test]
    fn path_traversal_is_rejected() {
        for name in ["../x", "/etc/passwd", "a/../../x", "", "..", "a\0b"] {
            assert_eq!(relative_path(name), None, "{name:?}");
        }
        assert_eq!(relative_path("out/notes.md"), Some(PathBuf::from("out/notes.md")));
    }

    #[test]
    fn duplicate_names_use_a_step_directory() {
        let all = [artifact("a", "x", 1), artifact("b", "x", 1), artifact("b", "../x", 1)];
        let expected = [Some("x".into()), Some("b/x".into()), None];
        assert_eq!(artifact_paths(&all), expected);
    }

    #[test]
    fn a_file_is_written_with_its_folders() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t/out/notes.md");
        write(&file, b"one").unwrap();
        write(&file, b"two").unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"two");
        assert_eq!(std::fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
    }
}
