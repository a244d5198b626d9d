//! `standfast completions`: prints a shell completion script.

use std::io::Write;

use clap::{Args, Command};
use clap_complete::Shell;

use crate::exit::Exit;
use crate::failure::CliError;

/// The arguments of `standfast completions`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  source <(standfast completions bash)    # in ~/.bashrc
  source <(standfast completions zsh)     # in ~/.zshrc, after compinit
  standfast completions fish > ~/.config/fish/completions/standfast.fish")]
pub struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// Prints the script for `command`.
pub fn execute(args: &CompletionsArgs, mut command: Command) -> Result<Exit, CliError> {
    // Buffered, because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "standfast", &mut script);
    std::io::stdout().lock().write_all(&script)?;
    Ok(Exit::Completed)
}
