//! `standfast steps`: a task's steps.

use clap::Args;
use standfast_protocol::holds::HoldClass;
use standfast_protocol::steps::{StepPage, StepState, StepView};

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::all_steps;
use crate::show::{results, steps};

/// The arguments of `standfast steps`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast steps t07-4k9v2mq8r5x1c

Symbols: ✓ succeeded, ✗ failed, - skipped, ■ cancelled, ▸ running, ↻ retrying,
? waiting or blocked, … queued, · waiting for dependencies.")]
pub struct StepsArgs {
    /// Task ID
    task: String,
    /// Show the stack trace of each step's latest failure
    #[arg(long)]
    stack: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists every step.
pub async fn execute(args: StepsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut all = all_steps(&connection.client, &args.task).await?;
    let idle = connection.embedded.is_some() && all.iter().any(can_progress);
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    if idle {
        output::note(&args.server.idle_note(Some(&args.task)));
    }
    if args.json {
        output::json(&StepPage { steps: all, next_cursor: None })?;
        return Ok(Exit::Completed);
    }
    sort_rewound_calls(&mut all);
    let look = OutputStyle::for_stdout();
    let widths = steps::StepColumnWidths::of(&all);
    output::lines(all.iter().flat_map(|step| {
        let error = step.failure.as_ref().and_then(|it| it.error.as_ref()).filter(|_| args.stack);
        let stack = error.map(|error| results::stack(error, 6)).unwrap_or_default();
        std::iter::once(steps::line(step, widths, &look)).chain(stack)
    }))?;
    Ok(Exit::Completed)
}

/// Orders the calls by time from the first one that a rewind has affected, and puts the withdrawn
/// ones last. The server lists a repeated call where it was first made, and so before any call
/// that new code has inserted.
fn sort_rewound_calls(steps: &mut [StepView]) {
    let is_call = |step: &StepView| step.called_by.is_some() && !step.finally;
    let is_withdrawn = |step: &StepView| step.skip_reason.as_deref() == Some("withdrawn");
    let is_rewound = |step: &StepView| is_call(step) && (step.round > 1 || is_withdrawn(step));
    let Some(start) = steps.iter().position(is_rewound) else { return };
    let count = steps[start..].iter().take_while(|step| is_call(step)).count();
    steps[start..start + count].sort_by_cached_key(|step| {
        (is_withdrawn(step), step.since.clone(), step.ended_at.is_none())
    });
}

/// Returns whether the step would progress if a server were running.
fn can_progress(step: &StepView) -> bool {
    let waits = step.hold.as_ref().is_some_and(|hold| hold.class == HoldClass::Waiting);
    match step.state {
        StepState::Ready | StepState::Running | StepState::Retrying => true,
        StepState::Held => waits,
        StepState::Pending
        | StepState::Succeeded
        | StepState::Failed
        | StepState::Skipped
        | StepState::Cancelled => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples;

    fn call(id: &str, state: StepState, round: u32, second: u32) -> StepView {
        let since = format!("2026-11-29T14:14:0{second}.000Z");
        let skip_reason = (state == StepState::Skipped).then(|| "withdrawn".to_owned());
        let called_by = Some("main".to_owned());
        StepView { round, since, skip_reason, called_by, ..samples::step(id, state) }
    }

    fn sorted(mut steps: Vec<StepView>) -> Vec<String> {
        sort_rewound_calls(&mut steps);
        steps.into_iter().map(|step| step.id).collect()
    }

    #[test]
    fn an_inserted_call_is_listed_before_the_repeated_ones_that_follow_it() {
        let steps = vec![
            samples::step("main", StepState::Held),
            call("lookup-1", StepState::Succeeded, 1, 1),
            call("removed-1", StepState::Skipped, 1, 2),
            call("refund-1", StepState::Held, 2, 3),
            call("check-1", StepState::Succeeded, 1, 3),
        ];
        assert_eq!(sorted(steps), ["main", "lookup-1", "check-1", "refund-1", "removed-1"]);
    }

    #[test]
    fn without_a_rewind_calls_stay_in_the_order_in_which_they_were_made() {
        let finished = |id, second| call(id, StepState::Succeeded, 1, second);
        assert_eq!(
            sorted(vec![finished("slow-1", 9), finished("fast-1", 1)]),
            ["slow-1", "fast-1"]
        );
    }
}
