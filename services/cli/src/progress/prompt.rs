//! Interactive prompts for approvals and input.

use std::io::{self, BufRead, IsTerminal, Write};

use serde_json::Value;
use standfast_domain::json::{JsonLimits, read};
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::questions::{AnswerBody, Question};
use standfast_protocol::tasks::TaskView;
use standfast_sdk::Client;

use super::screen::ProgressDisplay;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::questions;

/// How to handle requests for approval or input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prompts {
    /// Whether the terminal is interactive.
    pub person: bool,
    /// Whether to approve `unattended` steps automatically.
    pub unattended: bool,
}

impl Prompts {
    /// Detects whether prompting is possible.
    pub fn of_terminal(look: &OutputStyle, quiet: bool) -> Self {
        let person = look.terminal && !quiet && io::stdin().is_terminal();
        Self { person, unattended: false }
    }
}

/// Handles a task's pending requests. Returns whether any was answered.
pub async fn answer_questions(
    client: &Client,
    task: &TaskView,
    prompts: Prompts,
    screen: &ProgressDisplay,
    look: OutputStyle,
) -> Result<bool, CliError> {
    let mut answered = false;
    let asks = task.holds.iter().filter(|hold| matches!(&*hold.reason, "approval" | "input"));
    for step in asks.filter_map(|hold| hold.step.as_deref()) {
        let Ok(question) = client.question(&task.id, step).await else { continue };
        if prompts.unattended && question.unattended {
            let yes = answer("approve", &question, None);
            client.respond(&question.task, Some(&question.step), &yes).await?;
            answered = true;
        } else if prompts.person {
            answered |= put(client, &question, screen, look).await?;
        }
    }
    Ok(answered)
}

/// Prompts until the request is answered or postponed.
async fn put(
    client: &Client,
    question: &Question,
    screen: &ProgressDisplay,
    look: OutputStyle,
) -> Result<bool, CliError> {
    let mut shown = questions::lines(question, &look);
    loop {
        let (lines, asked) = (std::mem::take(&mut shown), question.clone());
        let said = screen.aside(move || ask(&lines, &asked)).await??;
        // The request may have been decided in the console while the prompt was open.
        if is_closed(client, question).await {
            output::note("this request is no longer pending");
            return Ok(true);
        }
        let Some(said) = said else { return Ok(false) };
        match client.respond(&question.task, Some(&question.step), &said).await {
            Ok(_) => return Ok(true),
            Err(error) => {
                CliError::from(error).to_lines().iter().for_each(|line| output::note(line))
            }
        }
    }
}

async fn is_closed(client: &Client, question: &Question) -> bool {
    let current = client.question(&question.task, &question.step).await;
    current.is_err_and(|error| {
        matches!(error.problem(), Some(ProblemKind::NotApplicable | ProblemKind::NotFound))
    })
}

/// Shows a request and reads the answer, or `None` to postpone.
fn ask(lines: &[String], question: &Question) -> Result<Option<AnswerBody>, CliError> {
    output::lines(lines.iter().cloned())?;
    let choices = match question.reason.as_str() {
        "input" => "[a]nswer [s]top task [l]ater",
        _ => "[a]pprove [m]odify [r]eject [s]top task [l]ater",
    };
    loop {
        let Some(choice) = read_line(&format!("└ {choices} > "))? else { return Ok(None) };
        let is_input = question.reason == "input";
        let said = match choice.to_lowercase().as_str() {
            "a" | "answer" if is_input => read_json("Answer, as JSON > ")?
                .map(|input| answer("respond", question, Some(input))),
            "a" | "approve" => Some(answer("approve", question, None)),
            "m" | "modify" if !is_input => read_json("Replacement input, as JSON > ")?
                .map(|input| answer("modify", question, Some(input))),
            "r" | "reject" if !is_input => {
                let note = read_line("Reason > ")?.filter(|why| !why.is_empty());
                Some(AnswerBody { note, ..answer("reject", question, None) })
            }
            "s" | "stop" => Some(answer("stop", question, None)),
            "l" | "later" => return Ok(None),
            _ => None,
        };
        if said.is_some() {
            return Ok(said);
        }
    }
}

fn answer(word: &str, question: &Question, input: Option<Value>) -> AnswerBody {
    let digest = Some(question.digest.clone());
    AnswerBody { answer: word.to_owned(), digest, input, ..AnswerBody::default() }
}

/// Reads a line; `None` at the end of the input.
fn read_line(prompt: &str) -> Result<Option<String>, CliError> {
    let mut out = io::stdout().lock();
    write!(out, "{prompt}")?;
    out.flush()?;
    let mut line = String::new();
    let bytes = io::stdin().lock().read_line(&mut line)?;
    Ok((bytes > 0).then(|| line.trim().to_owned()))
}

/// Reads strict JSON. Prints any errors and returns `None`.
fn read_json(prompt: &str) -> Result<Option<Value>, CliError> {
    let Some(line) = read_line(prompt)?.filter(|line| !line.is_empty()) else { return Ok(None) };
    match read(line.as_bytes(), JsonLimits::VALUE) {
        Ok(value) => Ok(Some(value)),
        Err(faults) => {
            faults.iter().for_each(|fault| output::note(&format!("  {}", fault.message)));
            Ok(None)
        }
    }
}
