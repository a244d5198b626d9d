//! `standfast fork`: a new task that goes on from where another one stood.

use std::path::PathBuf;

use clap::Args;
use standfast_protocol::forks::{ForkPlan, ForkRequest};

use super::rewind_plan::named;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::plan_file::{self, inputs};
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast fork t07-4k9v2mq8r5x1c --from find --preview
  standfast fork t07-4k9v2mq8r5x1c --from reviewed --input region=eu
  standfast fork t07-4k9v2mq8r5x1c --plan better.yaml

What had settled by then is kept, with its outputs and artifacts, and does not run again. What the
first task has sent is not sent again by the same request. The first task stays as it is.")]
pub struct ForkArgs {
    /// The task
    task: String,
    /// Where the new task begins: after this step or checkpoint; 0 is the beginning, and by default
    /// all that has settled by now is kept
    #[arg(long, value_name = "STEP|CHECKPOINT")]
    from: Option<String>,
    /// Another value for an input of the task; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    input: Vec<String>,
    /// Another plan
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Idempotency key; one is made without it
    #[arg(long, conflicts_with = "preview")]
    key: Option<String>,
    /// Show what is kept and what runs; create nothing
    #[arg(long)]
    preview: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Forks the task, or says what that would do.
pub async fn execute(args: ForkArgs) -> Result<Exit, CliError> {
    let mut wanted = ForkRequest { from: args.from, ..ForkRequest::default() };
    let file = args.plan.map(|it| plan_file::read(&it, &args.input.clone().into())).transpose()?;
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    if let Some(file) = file {
        wanted.plan_dir = (connection.loopback && file.names_its_folder()).then_some(file.dir);
        wanted.plan = Some(file.plan);
    } else {
        wanted.input = inputs::for_task(&connection.client, &args.task, &args.input).await?;
    }
    if args.preview {
        let plan = connection.client.fork_plan(&args.task, &wanted).await?;
        connection.close().await;
        match args.json {
            true => output::json(&plan)?,
            false => output::lines(lines(&plan))?,
        }
        return Ok(Exit::Completed);
    }
    let key = args.key.unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
    let forked = connection.client.fork_keyed(&args.task, &wanted, &key).await?;
    let works = connection.embedded.is_none();
    connection.close().await;
    if args.json {
        output::json(&forked)?;
        return Ok(Exit::Completed);
    }
    let id = text::plain(&forked.id);
    output::line(&id)?;
    let (word, place) =
        (if forked.created { "forked" } else { "was here already" }, args.server.arguments());
    output::note(&format!("{word}, {}; see: standfast explain {id}{place}", forked.state));
    if !works && !forked.state.is_ended() {
        output::note(&args.server.idle_note(Some(&forked.id)));
    }
    Ok(Exit::Completed)
}

fn lines(plan: &ForkPlan) -> Vec<String> {
    let mut lines = vec![
        format!("is kept     {}", named(&plan.kept)),
        format!("runs        {}", named(&plan.steps)),
    ];
    for effect in &plan.effects {
        let (step, name) = (text::plain(&effect.step), text::plain(&effect.name));
        let what = match effect.uncertain {
            true => "nobody knows whether it has happened",
            false => "it is not sent again",
        };
        lines.push(format!("is known    effect `{name}` of `{step}`: {what}"));
    }
    if plan.continues {
        lines.push("goes on     the first task too: both do what is still to come".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use standfast_protocol::forks::InheritedEffect;

    use super::*;

    #[test]
    fn what_is_kept_what_runs_and_what_is_known_is_said() {
        let effect = |step: &str, uncertain| {
            let (step, name) = (step.to_owned(), "main".to_owned());
            InheritedEffect { step, name, uncertain }
        };
        let plan = ForkPlan {
            checkpoint: 4,
            kept: vec!["find".to_owned()],
            steps: vec!["mail".to_owned(), "pay".to_owned()],
            effects: vec![effect("mail", false), effect("pay", true)],
            continues: true,
        };
        insta::assert_snapshot!(lines(&plan).join("\n"));
    }
}
