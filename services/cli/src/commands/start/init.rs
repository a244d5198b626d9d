//! `standfast init`: creates a project with a durable function and its test.
//!
//! No generated file names the SDK as a dependency. It is not on PyPI or npm, where that name could
//! resolve to an unrelated package.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;

/// The arguments of `standfast init`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("language").required(true))]
#[command(after_help = "\
Examples:
  standfast init --python
  standfast init --typescript my-agent

AGENTS.md has rules for coding assistants. Existing files are never overwritten. The project needs
the SDK, which this command does not install.")]
pub struct InitArgs {
    /// Create a Python project
    #[arg(long, group = "language")]
    python: bool,
    /// Create a TypeScript project
    #[arg(long, group = "language")]
    typescript: bool,
    /// Directory of the project; created if it is missing
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
}

/// The name of the app in the templates, which stands for that of the project.
const APP_PLACEHOLDER: &str = "\"my-app\"";
/// Leaves room for a function's name in `APP.FUNCTION`, the name of its schedule.
const APP_NAME_BYTES_MAX: usize = 24;

/// A file's name and content.
type Template = (&'static str, &'static str);

struct Project {
    /// The example. Nothing is written if one of these exists.
    code: &'static [Template],
    /// Skipped if they exist, so that the example can join an existing project.
    supporting: &'static [Template],
    next_steps: &'static str,
}

const PYTHON: Project = Project {
    code: &[
        ("app.py", include_str!("init/python/app.py")),
        ("test_app.py", include_str!("init/python/test_app.py")),
    ],
    supporting: &[
        ("README.md", include_str!("init/python/README.md")),
        ("AGENTS.md", concat!(include_str!("init/rules.md"), include_str!("init/python/rules.md"))),
        (".gitignore", ".standfast/\n.venv/\n__pycache__/\n.env\n"),
    ],
    next_steps: "  standfast dev -- python app.py    # runs the server, the worker and one task
  python -m unittest                # tests the task in skipped time",
};

// The `.mts` extension works whatever module type an existing package.json declares.
const TYPESCRIPT: Project = Project {
    code: &[
        ("app.mts", include_str!("init/typescript/app.mts")),
        ("worker.mts", include_str!("init/typescript/worker.mts")),
        ("app.test.mts", include_str!("init/typescript/app.test.mts")),
    ],
    supporting: &[
        ("package.json", "{\n  \"private\": true,\n  \"type\": \"module\"\n}\n"),
        ("tsconfig.json", include_str!("init/typescript/tsconfig.json")),
        ("README.md", include_str!("init/typescript/README.md")),
        (
            "AGENTS.md",
            concat!(include_str!("init/rules.md"), include_str!("init/typescript/rules.md")),
        ),
        (".gitignore", ".standfast/\nnode_modules/\n.env\n"),
    ],
    next_steps: "  npm install --save-dev typescript @types/node
  npx --no standfast dev -- node worker.mts    # runs the server, the worker and one task
  node --test app.test.mts                     # tests the task in skipped time",
};

/// Writes the project and prints the next steps.
pub fn execute(args: &InitArgs) -> Result<Exit, CliError> {
    let project = if args.python { PYTHON } else { TYPESCRIPT };
    let directory = &args.directory;
    // Unlike `exists`, this also finds dangling symbolic links.
    let is_taken = |(name, _): &&Template| directory.join(name).symlink_metadata().is_ok();
    if let Some((name, _)) = project.code.iter().find(is_taken) {
        let message = format!("{} already exists", directory.join(name).display());
        return Err(CliError::new(message).and("nothing was written; name another directory"));
    }
    let (kept, new): (Vec<&Template>, Vec<&Template>) =
        project.code.iter().chain(project.supporting).partition(is_taken);
    write_all(directory, &new)?;

    output::lines(new.iter().map(|(name, _)| format!("created {name}")))?;
    output::lines(kept.iter().map(|(name, _)| match *name {
        ".gitignore" => "kept the existing .gitignore; add .standfast/ to it".to_owned(),
        _ => format!("kept the existing {name}"),
    }))?;
    output::line(&match directory == Path::new(".") {
        true => "\nWith the SDK installed, run:".to_owned(),
        false => format!("\nWith the SDK installed, run in {}:", directory.display()),
    })?;
    output::line(project.next_steps)?;
    Ok(Exit::Completed)
}

/// Derives a valid app name from the name of a directory.
fn app_name(directory: &Path) -> String {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let text = directory.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words = text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let mut name = Vec::from_iter(words).join("-");
    name.truncate(APP_NAME_BYTES_MAX);
    match name.trim_end_matches('-') {
        "" => "app".to_owned(),
        name => name.to_owned(),
    }
}

/// Creates all of the files or none, so that the command can be repeated after an error.
fn write_all(directory: &Path, files: &[&Template]) -> Result<(), CliError> {
    let failure = |path: &Path, error: io::Error| {
        CliError::new(format!("failed to create {}: {error}", path.display()))
    };
    fs::create_dir_all(directory).map_err(|error| failure(directory, error))?;
    let (mut created, app) = (Vec::new(), format!("\"{}\"", app_name(directory)));
    for (name, content) in files {
        let path = directory.join(name);
        let written = File::create_new(&path).and_then(|mut file| {
            created.push(path.clone());
            file.write_all(content.replace(APP_PLACEHOLDER, &app).as_bytes())
        });
        if let Err(error) = written {
            for path in created {
                // The first error is the one to report.
                let _ = fs::remove_file(path);
            }
            return Err(failure(&path, error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use standfast_domain::ids::AppName;

    use super::*;

    #[test]
    fn every_directory_gives_a_valid_app_name() {
        let long = "a".repeat(23) + " b";
        for (directory, expected) in [
            ("/missing/My Agent (v2)", "my-agent-v2"),
            ("/missing/.hidden\"", "hidden"),
            ("/missing/支付", "app"),
            ("/", "app"),
            (&long, &long[..23]),
        ] {
            assert_eq!(app_name(Path::new(directory)), expected);
            assert!(AppName::new(expected).is_ok());
        }
    }
}
