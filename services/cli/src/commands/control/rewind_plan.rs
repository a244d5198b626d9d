//! Previews a rewind, asks for confirmation and applies it.

use clap::Args;
use standfast_protocol::rewinds::{RewindPlan, RewindRequest, RewoundTasks, TasksChoice};
use standfast_sdk::Error;

use crate::confirm;
use crate::connect::{ApiConnection, ServerArgs};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// Steps to list individually; the rest are counted.
const NAMED_MAX: usize = 20;
/// Digits of a digest that are shown.
const DIGEST_CHARS: usize = 12;

/// Options shared by `rewind` and `correct`.
#[derive(Args, Debug)]
pub struct RewindPlanArgs {
    /// Undo side effects before rerunning their steps: all, those of a step, or a single one
    #[arg(long, value_name = "STEP[/EFFECT]", num_args = 0..=1, require_equals = true,
        default_missing_value = "")]
    undo: Vec<String>,
    /// With --undo: do not undo this side effect
    #[arg(long, value_name = "STEP[/EFFECT]", requires = "undo")]
    keep: Vec<String>,
    /// What to do with the child tasks of rerun steps. stop (default): cancel those still running
    /// and start new child tasks. keep: let them finish on their own and start new child tasks.
    /// adopt: reuse running and completed child tasks; a function reuses only those of finished,
    /// unchanged calls
    #[arg(long, value_name = "[STEP=]stop|keep|adopt", value_parser = tasks_choice)]
    tasks: Vec<(Option<String>, TasksChoice)>,
    /// Show which steps would rerun, without changing anything
    #[arg(long, conflicts_with_all = ["digest", "reason", "yes"])]
    pub preview: bool,
    /// The digest (checksum) printed by --preview, at least 8 characters. Skips confirmation, and
    /// fails if the preview has changed
    #[arg(long)]
    digest: Option<String>,
    /// Skip confirmation
    #[arg(long, short, conflicts_with = "digest")]
    pub yes: bool,
    /// Reason to record in the task's history
    #[arg(long)]
    pub reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerArgs,
}

impl RewindPlanArgs {
    /// Returns a flag that was set but only applies to a single task.
    pub fn option_of_one_task(&self) -> Option<&'static str> {
        let typed = [
            ("--undo", !self.undo.is_empty()),
            ("--tasks", !self.tasks.is_empty()),
            ("--digest", self.digest.is_some()),
        ];
        typed.into_iter().find_map(|(option, is_typed)| is_typed.then_some(option))
    }
}

/// Parses `--tasks`.
fn tasks_choice(text: &str) -> Result<(Option<String>, TasksChoice), String> {
    let (step, word) = match text.split_once('=') {
        Some((step, word)) => (Some(step.to_owned()), word),
        None => (None, text),
    };
    let choice = match word {
        "stop" => TasksChoice::Stop,
        "keep" => TasksChoice::Keep,
        "adopt" => TasksChoice::Adopt,
        _ => return Err(format!("expected `stop`, `keep` or `adopt`, found `{word}`")),
    };
    Ok((step, choice))
}

/// Previews, confirms and applies a rewind.
pub async fn follow(
    connection: ApiConnection,
    task: &str,
    wanted: RewindRequest,
    args: RewindPlanArgs,
) -> Result<Exit, CliError> {
    let (all, undo): (Vec<_>, Vec<_>) = args.undo.into_iter().partition(String::is_empty);
    let of_all = args.tasks.iter().rev().find(|(step, _)| step.is_none());
    let wanted = RewindRequest {
        all_tasks: of_all.map(|(_, choice)| *choice),
        tasks: args.tasks.into_iter().filter_map(|(step, choice)| Some((step?, choice))).collect(),
        undo,
        undo_all: !all.is_empty(),
        keep: args.keep,
        reason: args.reason,
        digest: args.digest.unwrap_or_default(),
        ..wanted
    };
    let corrections = corrections(&wanted);
    let mut digest = wanted.digest.clone();
    if digest.is_empty() {
        let plan = connection.client.rewind_preview(task, &wanted).await?;
        if wanted.undo_all && plan.tasks.iter().any(|it| it.effects > 0) {
            output::note(
                "warning     --undo does not reach child tasks, continuations or later turns; to \
                 undo their side effects, cancel with `--mode undo` instead, and start a new task",
            );
        }
        if args.preview {
            connection.close().await;
            match args.json {
                true => output::json(&plan)?,
                false => output::lines([corrections, lines(&plan)].concat())?,
            }
            return Ok(Exit::Completed);
        }
        corrections.iter().chain(&lines(&plan)).for_each(|line| output::note(line));
        let instead = "to confirm, add --yes, or --digest with the digest above";
        if !args.yes && !confirm::ask("Apply these changes?", instead)? {
            connection.close().await;
            return Ok(Exit::Completed);
        }
        digest = plan.digest;
    }
    let request = RewindRequest { digest, ..wanted };
    let rewound = connection.client.rewind(task, &request).await.map_err(refusal)?;
    let works = connection.embedded.is_none();
    connection.close().await;
    if args.json {
        output::json(&rewound)?;
        return Ok(Exit::Completed);
    }
    let id = text::plain(&rewound.id);
    let verb = if corrections.is_empty() { "rewound" } else { "corrected" };
    output::line(&format!("{verb} task {id}; it is {}", rewound.state))?;
    if !works {
        output::note(&args.server.idle_note(Some(&rewound.id)));
    }
    Ok(Exit::Completed)
}

/// Lists the values that a correction sets.
fn corrections(request: &RewindRequest) -> Vec<String> {
    let inputs = request.input.iter().flatten().map(|(name, value)| ("input", name, value));
    let outputs = request.output.iter().map(|it| ("output of", &it.step, &it.value));
    let lines = inputs.chain(outputs).map(|(what, name, value)| {
        format!("set         {what} `{}` to {}", text::plain(name), text::json(value))
    });
    lines.collect()
}

/// Adds the new preview to the error if the task has changed.
pub(super) fn refusal(error: Error) -> CliError {
    let plan = match &error {
        Error::Problem(problem) => problem.rewind_plan.clone(),
        _ => None,
    };
    plan.iter().flat_map(|plan| lines(plan)).fold(error.into(), CliError::and)
}

/// Formats a list of steps, truncating a long one.
pub fn named(steps: &[String]) -> String {
    let named: Vec<String> = steps.iter().take(NAMED_MAX).map(|step| text::plain(step)).collect();
    match steps.len() - named.len() {
        0 if named.is_empty() => "nothing".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Names the steps of a preview that will wait for approval, if any.
pub fn approvals_line(steps: &[String]) -> Option<String> {
    (!steps.is_empty()).then(|| format!("ask         for a new approval before {}", named(steps)))
}

/// Formats a preview.
pub(super) fn lines(plan: &RewindPlan) -> Vec<String> {
    let mut lines = Vec::new();
    for effect in plan.effects.iter().filter(|effect| effect.undone) {
        let (step, name) = (text::plain(&effect.step), text::plain(&effect.name));
        lines.push(format!("undo        side effect `{name}` of `{step}`: may then be repeated"));
    }
    if !plan.forks.is_empty() {
        let forks = named(&plan.forks);
        lines.push(format!(
            "warning     other tasks keep the receipts of undone side effects: {forks}"
        ));
    }
    let rerun = plan.steps.iter().filter(|step| !plan.resumed.contains(step));
    let rerun: Vec<String> = rerun.cloned().collect();
    if !plan.resumed.is_empty() {
        lines
            .push(format!("resume      {}: replays the calls that are kept", named(&plan.resumed)));
    }
    if !rerun.is_empty() || plan.resumed.is_empty() {
        lines.push(format!("rerun       {}", named(&rerun)));
    }
    lines.extend(approvals_line(&plan.approvals));
    if !plan.withdrawn.is_empty() {
        lines.push(format!("remove      {}", named(&plan.withdrawn)));
    }
    lines.extend(warnings(plan));
    if plan.kept > 0 {
        let steps = if plan.kept == 1 { "step" } else { "steps" };
        lines.push(format!("keep        {} other {steps}", plan.kept));
    }
    for effect in plan.effects.iter().filter(|effect| !effect.undone) {
        let (step, name) = (text::plain(&effect.step), text::plain(&effect.name));
        lines.push(format!("keep        side effect `{name}` of `{step}`: will not be repeated"));
    }
    for tasks in &plan.tasks {
        let (step, RewoundTasks { total, open, .. }) = (text::plain(&tasks.step), tasks);
        lines.push(match tasks.choice {
            _ if tasks.turns > 0 => format!(
                "replace     the later turns ({}); their messages are handled again",
                tasks.turns
            ),
            _ if let Some(successor) = &tasks.successor => {
                format!(
                    "replace     its continuation {} and all later ones",
                    text::plain(successor)
                )
            }
            TasksChoice::Adopt => format!(
                "adopt       child tasks of `{step}` ({total}); they rerun if unsuccessful, or if \
                 their call changes"
            ),
            TasksChoice::Stop if *open > 0 => {
                format!("cancel      {open} of {total} child tasks of `{step}`, then rerun all")
            }
            TasksChoice::Keep if *open > 0 => {
                format!("detach      {open} of {total} child tasks of `{step}`, then rerun all")
            }
            TasksChoice::Stop | TasksChoice::Keep => {
                format!("rerun       child tasks of `{step}` ({total}), keeping their side effects")
            }
        });
        lines.extend(consequences(tasks));
    }
    if plan.reopens {
        lines.push("reopen      the finished task".to_owned());
    }
    let digest: String = text::plain(&plan.digest).chars().take(DIGEST_CHARS).collect();
    lines.push(format!("digest      {digest}"));
    lines
}

/// Names what the rerun may expect, but will not find.
fn warnings(plan: &RewindPlan) -> impl Iterator<Item = String> {
    let cleanup = format!(
        "warning     the cleanup {} has run, so the code may continue with something that it \
         released; rewind to the step that acquired it instead",
        named(&plan.cleaned_up)
    );
    let signals = format!(
        "warning     the signals that {} received are discarded; send them again, with new IDs",
        named(&plan.signals)
    );
    [(&plan.cleaned_up, cleanup), (&plan.signals, signals)]
        .into_iter()
        .filter_map(|(steps, line)| (!steps.is_empty()).then_some(line))
}

/// Describes what the tasks of a rewound step have done.
fn consequences(tasks: &RewoundTasks) -> impl Iterator<Item = String> {
    let RewoundTasks { open, effects, cancelled, choice, .. } = tasks;
    let kept = format!("keep        their side effects ({effects}): not repeated, unless undone");
    let stopped = format!(
        "cancelled   {cancelled} of them; with the same input they stay cancelled, unless the \
         rewind names the step that started them"
    );
    let stopped = match tasks.turns {
        0 => stopped,
        _ => format!(
            "warning     {cancelled} of them were stopped: they stay stopped, and the state \
             loses the results of their steps"
        ),
    };
    let keeps_running = *open > 0 && *choice != TasksChoice::Stop;
    let urls = "warning     their callback URLs, if any, stop working".to_owned();
    let are_cancelled =
        *open > 0 && !keeps_running && tasks.turns == 0 && tasks.successor.is_none();
    [(*effects > 0, kept), (*cancelled > 0, stopped), (are_cancelled, urls)]
        .into_iter()
        .filter_map(|(applies, line)| applies.then_some(line))
}

#[cfg(test)]
mod tests {
    use standfast_protocol::rewinds::RewoundEffect;

    use super::*;

    #[test]
    fn a_preview_lists_steps_effects_and_child_tasks() {
        let effect = |step: &str, undone| RewoundEffect {
            step: step.to_owned(),
            name: "main".to_owned(),
            undone,
            can_undo: undone,
        };
        let steps = (0..22).map(|n| format!("s{n}")).collect();
        let (digest, effects) = ("0".repeat(64), vec![effect("pay", false), effect("book", true)]);
        let tasks = [(TasksChoice::Stop, 2), (TasksChoice::Keep, 1), (TasksChoice::Adopt, 0)];
        let tasks = tasks.map(|(choice, open)| RewoundTasks {
            successor: None,
            effects: 0,
            cancelled: 0,
            turns: 0,
            step: "each".to_owned(),
            total: 9,
            open,
            choice,
        });
        let tasks = tasks.to_vec();
        let plan = RewindPlan {
            steps,
            withdrawn: Vec::new(),
            resumed: Vec::new(),
            cleaned_up: Vec::new(),
            signals: vec!["paid".to_owned()],
            approvals: Vec::new(),
            kept: 3,
            effects,
            tasks,
            forks: vec!["t07-4k9v2mq8r5x1c".to_owned()],
            reopens: true,
            digest,
        };
        insta::assert_snapshot!(lines(&plan).join("\n"));
    }
}
