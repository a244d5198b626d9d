//! `standfast run`: runs a plan in this process, without a server.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use standfast_domain::ids::{Principal, TaskId};
use standfast_protocol::tasks::{TaskQuery, TaskState, TaskView};
use standfast_sdk::Client;

use crate::commands::control::continuation::next_to_follow;
use crate::commands::start::submit::submit;
use crate::commands::start::warnings;
use crate::connect::{self, ApiConnection, ServerArgs, principal};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::plan_file::{self, InputArgs};
use crate::progress::{
    self, FollowOptions, FollowResult, ProgressDisplay, Prompts, follow, save_artifacts,
};
use crate::text;
use crate::wiring::embedded::{self, EmbeddedArgs};
use crate::wiring::endpoint;
use crate::wiring::signals::Interrupts;
use crate::wiring::stores::DATA_DEFAULT;

/// Timeout for listing in-flight side effects at shutdown.
const FINAL_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The arguments of `standfast run`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast run examples/release-notes.yaml --input count=5
  standfast run --resume                     # the newest unfinished task
  standfast run --resume t07-4k9v2mq8r5x1c

Ctrl-C interrupts and requeues running steps; a second Ctrl-C exits immediately. In both cases,
`standfast run --resume` continues the task.")]
pub struct RunArgs {
    /// Plan file in YAML or JSON, or `-` for standard input
    #[arg(value_name = "PLAN", required_unless_present = "resume")]
    plan: Option<PathBuf>,
    #[command(flatten)]
    inputs: InputArgs,
    /// Continue an existing task; defaults to the newest unfinished one
    #[arg(long, value_name = "TASK", num_args = 0..=1, value_parser = resumable)]
    #[arg(conflicts_with_all = ["plan", "inputs"])]
    resume: Option<Option<TaskId>>,
    /// Keep waiting if the task is blocked or needs an approval, input or a signal, instead of
    /// exiting with code 4
    #[arg(long)]
    wait_for_people: bool,
    /// Automatically approve steps marked `unattended: true`
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    work: EmbeddedArgs,
    /// Data directory
    #[arg(long, env = "STANDFAST_DATA", hide_env_values = true, value_name = "DIR")]
    #[arg(default_value = DATA_DEFAULT)]
    data: PathBuf,
    /// Act as this user, such as user:ben, instead of user:local
    #[arg(long = "as", value_name = "PRINCIPAL", value_parser = principal)]
    acting_as: Option<Principal>,
    /// Print the final task as JSON instead of showing progress
    #[arg(long)]
    json: bool,
}

/// Parses a task ID, with a hint in case `--resume` consumed the plan argument.
fn resumable(text: &str) -> Result<TaskId, String> {
    TaskId::parse(text).map_err(|fault| format!("{fault}; omit --resume to run a plan"))
}

/// Runs until the task finishes or needs outside action.
pub async fn execute(args: RunArgs) -> Result<Exit, CliError> {
    // Read first, so that an unreadable plan does not create a data directory.
    let file = match &args.plan {
        Some(plan) => Some(plan_file::read(plan, &args.inputs)?),
        None => None,
    };
    file.iter().for_each(warnings::print);
    if args.resume.is_some() {
        connect::require_state(&args.data, "a plan file")?;
    }
    let mut interrupts = Interrupts::listen()?;
    let began = output::now().rfc3339();
    let run = RunCommand { args: &args, style: OutputStyle::for_stdout() };
    let mut connection = run.connection().await?;
    let task = match file {
        Some(file) => submit(&connection, file, None).await?.id,
        None => run.find_resumed_task(&connection.client, &began).await?,
    };
    let screen = ProgressDisplay::of(&run.style, args.json);
    run.announce(&connection, &task, &screen).await?;
    let mut fresh = args.resume.is_none();
    loop {
        let went = tokio::select! {
            went = run.follow_to_end(&connection, &task, &screen, fresh) => Some(went),
            () = interrupts.next() => None,
        };
        match went {
            Some(Err(_)) if connection.embedded.is_none() && run.is_folder_free().await => {
                screen.finish();
                let data = args.data.display();
                output::note(&format!(
                    "the process serving {data} has exited; continuing in this one"
                ));
                connection = run.connection().await?;
                fresh = false;
            }
            Some(went) => {
                connection.close().await;
                return went;
            }
            None => {
                screen.finish();
                let under_way = run.effects_in_progress(&connection, &task).await;
                output::note(&interrupt_note(&under_way));
                tokio::select! {
                    () = connection.close() => {}
                    () = interrupts.next() => {}
                }
                output::note(&format!("to continue: {}", run.resume_command(&task)));
                return Ok(Exit::Interrupted);
            }
        }
    }
}

/// Returns the shutdown message, which names steps with in-flight side effects.
fn interrupt_note(under_way: &[String]) -> String {
    let sent = match under_way {
        [] => String::new(),
        steps => format!(
            "; `{}` may already have caused a side effect (check with `standfast explain`)",
            text::plain(&steps.join("`, `"))
        ),
    };
    format!("shutting down and requeueing running steps{sent}; press Ctrl-C again to force")
}

/// One invocation of `run`.
struct RunCommand<'a> {
    args: &'a RunArgs,
    style: OutputStyle,
}

impl RunCommand<'_> {
    fn server_arguments(&self) -> String {
        let acting_as = self.args.acting_as.clone();
        ServerArgs {
            data: self.args.data.clone(),
            url: None,
            acting_as,
            tenant: None,
            reveal: false,
        }
        .arguments()
    }

    fn resume_command(&self, task: &str) -> String {
        format!("standfast run --resume {task}{}", self.server_arguments())
    }

    /// Finds the task to resume. `began` is the start time of this process.
    async fn find_resumed_task(&self, client: &Client, began: &str) -> Result<String, CliError> {
        if let Some(Some(named)) = &self.args.resume {
            return Ok(client.get(named.as_str()).await?.id);
        }
        let newest = match newest_unfinished(client).await? {
            Some(task) => Some(task),
            None => newest_ended_since(client, began).await?,
        };
        newest.map(|task| task.id).ok_or_else(|| {
            let message = format!("no unfinished task in {}", self.args.data.display());
            CliError::new(message).and("start one with: standfast run PLAN")
        })
    }

    /// Starts an embedded server, or connects to the running one.
    async fn connection(&self) -> Result<ApiConnection, CliError> {
        let (endpoint, own) = embedded::work_or_join(&self.args.data, self.args.work).await?;
        connect::connect_to(&endpoint, self.args.acting_as.as_ref(), own)
    }

    /// Returns the steps with in-flight side effects, or none after a timeout.
    async fn effects_in_progress(&self, connection: &ApiConnection, task: &str) -> Vec<String> {
        if connection.embedded.is_none() {
            return Vec::new(); // nothing is ended: another process works
        }
        let explain = connection.client.explain(task);
        let asked = tokio::time::timeout(FINAL_QUERY_TIMEOUT, explain).await;
        asked.ok().and_then(Result::ok).map(|told| told.open.in_flight).unwrap_or_default()
    }

    /// Returns whether no other process serves the data directory.
    async fn is_folder_free(&self) -> bool {
        endpoint::find_answering(&self.args.data).await.is_none()
    }

    /// Prints the task ID and how to inspect the task.
    async fn announce(
        &self,
        connection: &ApiConnection,
        task: &str,
        screen: &ProgressDisplay,
    ) -> Result<(), CliError> {
        let view = connection.client.get(task).await?;
        let state = text::plain(&self.args.data.display().to_string());
        let place = self.server_arguments();
        let whereabouts = format!("data in {state} · details: standfast explain {task}{place}");
        for line in progress::head(&view, &whereabouts, &self.style) {
            screen.settled(&line)?;
        }
        Ok(())
    }

    /// Follows the task and its continuations, and prints the outcome. With `fresh`, all events are
    /// shown.
    async fn follow_to_end(
        &self,
        connection: &ApiConnection,
        task: &str,
        screen: &ProgressDisplay,
        fresh: bool,
    ) -> Result<Exit, CliError> {
        let (client, mut task) = (&connection.client, task.to_owned());
        let ended = loop {
            let watch = FollowOptions {
                client,
                task: &task,
                is_new: fresh,
                wait_for_people: self.args.wait_for_people,
                prompts: Prompts {
                    unattended: self.args.yes,
                    ..Prompts::of_terminal(&self.style, self.args.json)
                },
                style: self.style,
            };
            let ended = follow(&watch, screen).await?;
            match next_to_follow(client, &task, &ended.result.output).await {
                Some(next) => task = next,
                None => break ended,
            }
        };
        self.show(connection, &ended).await?;
        Ok(ended.exit)
    }

    /// Saves the artifacts and prints the outcome.
    async fn show(&self, connection: &ApiConnection, ended: &FollowResult) -> Result<(), CliError> {
        let client = &connection.client;
        let task = &ended.task.id;
        let files = save_artifacts(client, task, &self.args.data).await?;
        if self.args.json {
            return output::json(&ended.to_json());
        }
        let landed = client.explain(task).await?.landed;
        output::line(&ended.summary(&self.style))?;
        output::lines(progress::leftover_lines(&files, &landed.effects))?;
        let resume = connection.embedded.is_some().then(|| self.resume_command(task));
        output::lines(ended.reasons(&self.server_arguments(), resume.as_deref(), &self.style))
    }
}

/// Finds the newest unfinished task, with one query per state.
async fn newest_unfinished(client: &Client) -> Result<Option<TaskView>, CliError> {
    let mut newest: Option<TaskView> = None;
    for &state in TaskState::ALL.iter().filter(|state| !state.is_ended()) {
        let query = TaskQuery { state: Some(state), limit: Some(1), ..TaskQuery::default() };
        let found = client.list(&query).await?.tasks.pop();
        let age = |task: &TaskView| (task.created_at.clone(), task.id.clone());
        newest = newest.into_iter().chain(found).max_by_key(age);
    }
    Ok(newest)
}

/// Finds the newest task that was unfinished at startup. It may have finished during the search.
async fn newest_ended_since(client: &Client, began: &str) -> Result<Option<TaskView>, CliError> {
    let mut cursor = None;
    loop {
        let query = TaskQuery { limit: Some(200), cursor, ..TaskQuery::default() };
        let page = client.list(&query).await?;
        let late = |task: &TaskView| task.ended_at.as_deref().is_none_or(|ended| ended >= began);
        if let Some(task) = page.tasks.into_iter().find(late) {
            return Ok(Some(task));
        }
        cursor = page.next_cursor;
        if cursor.is_none() {
            return Ok(None);
        }
    }
}
