//! The progress display: live on a terminal, line by line in a pipe, or disabled.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::failure::CliError;
use crate::output::{self, OutputStyle};

/// The limit on live lines, so that finished steps stay visible.
const LIVE_LINES_MAX: usize = 12;

/// Prints permanent lines and, on a terminal, live lines below them.
pub enum ProgressDisplay {
    /// A terminal, where active steps are redrawn.
    Live(ProgressBar),
    /// A file or a pipe: each line once.
    Lines,
    /// No progress output.
    Quiet,
}

impl ProgressDisplay {
    /// Selects the display for standard output.
    pub fn of(look: &OutputStyle, quiet: bool) -> Self {
        match (quiet, look.terminal) {
            (true, _) => Self::Quiet,
            (false, false) => Self::Lines,
            (false, true) => {
                let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
                let style = ProgressStyle::with_template("{msg}");
                bar.set_style(style.expect("the template is fixed and right"));
                Self::Live(bar)
            }
        }
    }

    /// Returns whether live lines are shown.
    pub fn is_live(&self) -> bool {
        match self {
            Self::Live(_) => true,
            Self::Lines | Self::Quiet => false,
        }
    }

    /// Returns the refresh interval.
    pub fn interval(&self) -> Duration {
        match self {
            Self::Live(_) => Duration::from_millis(200),
            Self::Lines | Self::Quiet => Duration::from_secs(2),
        }
    }

    /// Prints a permanent line.
    pub fn settled(&self, line: &str) -> Result<(), CliError> {
        match self {
            Self::Live(bar) => bar.println(line),
            Self::Lines => output::line(line)?,
            Self::Quiet => {}
        }
        Ok(())
    }

    /// Redraws the live lines.
    pub fn live(&self, mut lines: Vec<String>) {
        if let Self::Live(bar) = self {
            let more = lines.len().saturating_sub(LIVE_LINES_MAX);
            if more > 0 {
                lines.truncate(LIVE_LINES_MAX);
                lines.push(format!("  … and {more} more"));
            }
            bar.set_message(lines.join("\n"));
        }
    }

    /// Suspends the display while a prompt uses the terminal.
    pub async fn aside<T: Send + 'static>(
        &self,
        speak: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CliError> {
        let bar = match self {
            Self::Live(bar) => Some(bar.clone()),
            Self::Lines | Self::Quiet => None,
        };
        let speaking = tokio::task::spawn_blocking(move || match bar {
            Some(bar) => bar.suspend(speak),
            None => speak(),
        });
        speaking.await.map_err(|error| CliError::new(format!("failed to prompt: {error}")))
    }

    /// Clears the live lines.
    pub fn finish(&self) {
        if let Self::Live(bar) = self {
            bar.finish_and_clear();
        }
    }
}
