//! `standfast artifacts`: lists and downloads the files that steps produced.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use standfast_protocol::artifacts::{ArtifactPage, ArtifactView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::artifacts;

/// The arguments of `standfast artifacts`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast artifacts t07-4k9v2mq8r5x1c
  standfast artifacts t07-4k9v2mq8r5x1c RELEASE_NOTES.md --output notes.md")]
pub struct ArtifactsArgs {
    /// Task ID
    task: String,
    /// Artifact to download, as NAME or STEP/NAME. Omit to list all
    name: Option<String>,
    /// Write the artifact to this file instead of standard output
    #[arg(long, short, value_name = "PATH", requires = "name")]
    output: Option<PathBuf>,
    /// Print artifact metadata as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists artifacts or fetches one, checked against its digest.
pub async fn execute(args: ArtifactsArgs) -> Result<Exit, CliError> {
    if args.json && args.name.is_some() && args.output.is_none() {
        return Err(CliError::usage("downloading with --json requires --output PATH"));
    }
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let page = connection.client.artifacts(&args.task).await?;
    let Some(name) = &args.name else {
        connection.close().await;
        list(&page, args.json)?;
        return Ok(Exit::Completed);
    };
    let found = find(&page.artifacts, name)?;
    let bytes = connection.client.artifact(&args.task, found).await?;
    connection.close().await;
    match &args.output {
        Some(path) => std::fs::write(path, &bytes).map_err(|error| {
            CliError::new(format!("failed to write {}: {error}", path.display()))
        })?,
        None => std::io::stdout().lock().write_all(&bytes)?,
    }
    if args.json {
        output::json(found)?;
    }
    Ok(Exit::Completed)
}

fn list(page: &ArtifactPage, json: bool) -> Result<(), CliError> {
    if json {
        return output::json(page);
    }
    if page.artifacts.is_empty() {
        output::note("no artifacts");
    }
    output::lines(artifacts::table(&page.artifacts, &OutputStyle::for_stdout()))
}

/// Finds an artifact by `NAME` or, if that is ambiguous, by `STEP/NAME`.
fn find<'a>(artifacts: &'a [ArtifactView], name: &str) -> Result<&'a ArtifactView, CliError> {
    let whole = |artifact: &ArtifactView| format!("{}/{}", artifact.step, artifact.name);
    let found: Vec<&ArtifactView> = artifacts
        .iter()
        .filter(|artifact| artifact.name == name || whole(artifact) == name)
        .collect();
    match found[..] {
        [one] => Ok(one),
        [] => {
            let names: Vec<String> = artifacts.iter().map(whole).collect();
            let advice = match names.is_empty() {
                true => "the task has no artifacts".to_owned(),
                false => format!("available: {}", names.join(", ")),
            };
            Err(CliError::new(format!("artifact `{name}` not found")).and(advice))
        }
        [..] => {
            let names: Vec<String> = found.into_iter().map(whole).collect();
            let message = format!("several steps produced an artifact named `{name}`");
            Err(CliError::new(message).and(format!("specify one of {}", names.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples::artifact;

    #[test]
    fn an_artifact_is_found_by_name_or_by_step_and_name() {
        let all = [artifact("a", "x", 1), artifact("b", "x", 2), artifact("b", "y/z", 3)];
        assert_eq!(find(&all, "y/z").unwrap().bytes, 3);
        assert_eq!(find(&all, "b/y/z").unwrap().bytes, 3);
        assert_eq!(find(&all, "b/x").unwrap().bytes, 2);
        assert_eq!(find(&all, "x").unwrap_err().lines, ["specify one of a/x, b/x"]);
        assert_eq!(find(&all, "n").unwrap_err().lines, ["available: a/x, b/x, b/y/z"]);
    }
}
