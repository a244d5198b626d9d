//! `standfast answer`: resolves a hold.

use clap::Args;
use standfast_protocol::holds::AnswerResponse;
use standfast_protocol::questions::{AnswerBody, Question};
use standfast_protocol::tasks::TaskState;

use super::approve::find_question;
use super::bulk;
use super::continuation::latest_target;
use super::remedies::{self, BulkOptions, Remedy};
use crate::commands::inspect::list::FilterArgs;
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::questions;
use crate::show::steps::state_phrase;
use crate::text;
use crate::values::{json, split};

/// The arguments of `standfast answer`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast answer t07-4k9v2mq8r5x1c/draft retry
  standfast answer t07-4k9v2mq8r5x1c/draft skip --note \"not needed\"
  standfast answer t07-4k9v2mq8r5x1c/publish approve --digest 9f31c2aa
  standfast answer t07-4k9v2mq8r5x1c/region respond --input '{\"region\": \"eu\"}'
  standfast answer t2c-81hx0qm4z6w3e/pay happened --receipt '{\"id\": \"ch_55\"}'
  standfast answer t2c-81hx0qm4z6w3e/pay not_happened
  standfast answer keep --waiting replay_mismatch --step draft-1

`standfast explain TASK` lists the answers that apply and what each one does. With filters, the
command shows a preview and asks for confirmation. Each answer applies only to the hold shown.")]
#[command(allow_missing_positional = true)]
pub struct AnswerArgs {
    /// Task ID, with the step ID unless the whole task is blocked. Omit to use filters
    #[arg(value_name = "TASK[/STEP]")]
    held: Option<String>,
    /// One of retry, skip, stop (cancel the task), approve, modify (approve with new input),
    /// reject, respond (provide the output) or grant (raise a limit). If the outcome of a side
    /// effect is unknown: happened or not_happened. If a rerun step would send a different request:
    /// keep (reuse the earlier result) or send_also (send the new request too). If a data source
    /// has changed: retry (read it again) or keep (accept the old data)
    answer: String,
    /// Reason to record in the task's history
    #[arg(long)]
    note: Option<String>,
    /// The digest (checksum) of the request or hold that you reviewed. Skips confirmation, and
    /// fails if another one is open by now
    #[arg(long, requires = "held")]
    digest: Option<String>,
    /// For approve, modify and filters: skip confirmation
    #[arg(long, short)]
    yes: bool,
    /// For modify: the step's new input. For respond: the step's output
    #[arg(long, value_name = "JSON")]
    input: Option<String>,
    /// For happened: the response from the external system
    #[arg(long, value_name = "JSON")]
    receipt: Option<String>,
    /// For happened and not_happened: the side effect, if several are uncertain
    #[arg(long, value_name = "NAME")]
    effect: Option<String>,
    /// With filters: show what would be answered, without changing anything
    #[arg(long, conflicts_with_all = ["held", "yes"])]
    preview: bool,
    /// Only holds of this step, or replay mismatches of this call
    #[arg(long, help_heading = "Filters", conflicts_with = "held")]
    step: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Sends the answer and prints the resulting state.
pub async fn execute(args: AnswerArgs) -> Result<Exit, CliError> {
    let mut request = AnswerBody {
        always: false,
        receipt: args.receipt.as_deref().map(|text| json("receipt", text)).transpose()?,
        input: args.input.as_deref().map(|text| json("input", text)).transpose()?,
        answer: args.answer,
        note: args.note,
        effect: args.effect,
        digest: args.digest,
    };
    let filter = bulk::filter(args.filter);
    let Some(held) = bulk::single_target(args.held.as_deref(), &filter)? else {
        let AnswerArgs { step, preview, yes, json, server, .. } = args;
        let options =
            BulkOptions { filter, step, reason: request.note.clone(), preview, yes, json };
        return remedies::execute(&Remedy::Answer(Box::new(request)), &options, &server).await;
    };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let target = latest_target(&connection.client, held).await;
    let (task, step) = split(&target);
    let names_what = matches!(&*request.answer, "approve" | "modify");
    let (mut task, mut step) = (task.to_owned(), step.map(str::to_owned));
    if names_what && request.digest.is_none() {
        let question =
            find_question(&connection.client, &target, &args.server, &request.answer).await?;
        if !confirm(&question, &request, args.yes)? {
            return Ok(Exit::Completed);
        }
        request.digest = Some(question.digest);
        (task, step) = (question.task, Some(question.step));
    }
    let answered = connection.client.respond(&task, step.as_deref(), &request).await?;
    let works = connection.embedded.is_none();
    connection.close().await;
    print_answered(&answered, args.json, works, &args.server)
}

/// Prints the outcome of an answer. `works` is false if no server is running.
pub(crate) fn print_answered(
    answered: &AnswerResponse,
    json: bool,
    works: bool,
    server: &ServerArgs,
) -> Result<Exit, CliError> {
    if json {
        output::json(answered)?;
        return Ok(Exit::Completed);
    }
    let answer = text::plain(&answered.answer);
    let step = match (&answered.step, answered.step_state) {
        (Some(step), Some(state)) => {
            format!("step `{}` {}, ", text::plain(step), state_phrase(state))
        }
        (Some(_) | None, _) => String::new(),
    };
    let task = match answered.state {
        TaskState::Failed | TaskState::Completed => format!("has {}", answered.state),
        state => format!("is {state}"),
    };
    output::line(&format!("answered `{answer}`: {step}the task {task}"))?;
    if !works && !answered.state.is_ended() {
        output::note(&server.idle_note(Some(&answered.task)));
    }
    Ok(Exit::Completed)
}

/// Shows what would run, and asks for confirmation unless `yes` is set.
fn confirm(question: &Question, request: &AnswerBody, yes: bool) -> Result<bool, CliError> {
    let (answer, look) = (&request.answer, OutputStyle::for_stdout());
    let input = request.input.as_ref().filter(|_| answer == "modify");
    questions::lines_with_input(question, input, &look).iter().for_each(|line| output::note(line));
    let instead =
        format!("to confirm, add --digest {} or --yes", questions::short_digest(question));
    Ok(yes || confirm::ask(&format!("└ {answer}?"), instead)?)
}
