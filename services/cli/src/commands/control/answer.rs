//! `standfast answer`: ends a hold.

use clap::Args;
use standfast_domain::json::{JsonLimits, read};
use standfast_protocol::holds::AnswerResponse;
use standfast_protocol::questions::{AnswerBody, Question};

use super::approve::find_question;
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::questions;
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast answer t07-4k9v2mq8r5x1c/draft retry
  standfast answer t07-4k9v2mq8r5x1c/draft skip --note \"written by hand\"
  standfast answer t07-4k9v2mq8r5x1c/publish approve --digest 9f31c2aa
  standfast answer t07-4k9v2mq8r5x1c/region respond --input '{\"region\": \"eu\"}'
  standfast answer t2c-81hx0qm4z6w3e/pay happened --receipt '{\"id\": \"ch_55\"}'
  standfast answer t2c-81hx0qm4z6w3e/pay not_happened

What may be answered is in `standfast explain TASK`.")]
pub struct AnswerArgs {
    /// The task, or the step that is held
    #[arg(value_name = "TASK[/STEP]")]
    held: String,
    /// The answer, such as retry, skip or stop
    answer: String,
    /// Why, for the history
    #[arg(long)]
    note: Option<String>,
    /// With approve and modify: the digest of what you were shown. Without it, it is shown now and
    /// you are asked
    #[arg(long)]
    digest: Option<String>,
    /// With modify: the whole new input. With respond: the output. As JSON
    #[arg(long, value_name = "JSON")]
    input: Option<String>,
    /// With happened: what the outside world answered, as JSON
    #[arg(long, value_name = "JSON")]
    receipt: Option<String>,
    /// With happened and not_happened: which effect, if several are uncertain
    #[arg(long, value_name = "NAME")]
    effect: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Gives the answer and says where task and step stand after it.
pub async fn execute(args: AnswerArgs) -> Result<Exit, CliError> {
    let (task, step) = split(&args.held);
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut request = AnswerBody {
        receipt: args.receipt.as_deref().map(|text| json("receipt", text)).transpose()?,
        input: args.input.as_deref().map(|text| json("input", text)).transpose()?,
        answer: args.answer,
        note: args.note,
        effect: args.effect,
        digest: args.digest,
    };
    let names_what = matches!(&*request.answer, "approve" | "modify");
    let (mut task, mut step) = (task.to_owned(), step.map(str::to_owned));
    if names_what && request.digest.is_none() {
        let question =
            find_question(&connection.client, &args.held, &args.server, &request.answer).await?;
        if !confirm(&question, &request.answer)? {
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

/// Says what an answer led to; `works` is false if nobody goes on with it.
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
        (Some(step), Some(state)) => format!("step `{}` is {state}, ", text::plain(step)),
        (Some(_) | None, _) => String::new(),
    };
    output::line(&format!("answered `{answer}`: {step}the task is {}", answered.state))?;
    if !works && !answered.state.is_ended() {
        output::note(&server.idle_note(Some(&answered.task)));
    }
    Ok(Exit::Completed)
}

/// Shows what an answer would be for, and asks.
fn confirm(question: &Question, answer: &str) -> Result<bool, CliError> {
    let look = OutputStyle::for_stdout();
    questions::lines(question, &look).iter().for_each(|line| output::note(line));
    let digest = questions::short_digest(question);
    confirm::ask(
        &format!("└ {answer}?"),
        format!("if this is what you mean, add: --digest {digest}"),
    )
}

/// Reads JSON as strictly as a plan.
pub(crate) fn json(what: &str, text: &str) -> Result<serde_json::Value, CliError> {
    read(text.as_bytes(), JsonLimits::OUTPUT_INLINE).map_err(|faults| {
        let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
        CliError::usage(format!("the {what} is not acceptable JSON")).with_faults(faults)
    })
}

/// Tells a task from a step that is named with it.
pub(crate) fn split(held: &str) -> (&str, Option<&str>) {
    match held.split_once('/') {
        Some((task, step)) => (task, Some(step)),
        None => (held, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_stands_behind_a_slash() {
        assert_eq!(split("t1"), ("t1", None));
        assert_eq!(split("t1/draft"), ("t1", Some("draft")));
        assert_eq!(split("t1/"), ("t1", Some("")));
    }
}
