//! `standfast list`: tasks, newest first.

use clap::{Args, ValueEnum};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::time::Span;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::tasks::{TaskPage, TaskQuery, TaskSearch, TaskState, TaskView};

use crate::connect::principal;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::tasks;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast list --state blocked
  standfast list --waiting failures --older 1h
  standfast list --label team=tools --all --json")]
pub struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Only tasks with this text in their id, kind, goal or a label
    #[arg(long)]
    text: Option<String>,
    /// Tasks a page
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(PAGE_LIMIT_MAX)))]
    limit: Option<u32>,
    /// Go on after the page that named this cursor
    #[arg(long, conflicts_with = "all")]
    cursor: Option<String>,
    /// Show every page
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Which tasks are meant: those that match all of it.
#[derive(Args, Clone, Debug)]
pub struct FilterArgs {
    /// Only tasks in this state
    #[arg(long, value_enum)]
    state: Option<TaskStateArg>,
    /// Only tasks of this kind
    #[arg(long)]
    kind: Option<String>,
    /// Only tasks of this owner, such as ana or group:finance
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    owner: Option<Principal>,
    /// Only tasks with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    labels: Vec<(String, String)>,
    /// Only tasks accepted at or after this time (RFC 3339)
    #[arg(long, value_name = "TIME")]
    created_after: Option<String>,
    /// Only tasks accepted before this time
    #[arg(long, value_name = "TIME")]
    created_before: Option<String>,
    /// Only tasks with an open hold, of this reason if one is named; the longest wait first
    #[arg(long, value_name = "REASON", num_args = 0..=1, default_missing_value = "any")]
    #[arg(value_parser = reason)]
    waiting: Option<String>,
    /// Only tasks with an open hold that is as old as this, such as 30m, 1h or 2d
    #[arg(long, value_name = "SPAN", value_parser = span)]
    older: Option<u64>,
}

impl FilterArgs {
    /// Gives the filters of a list, with a page's size.
    pub fn query(self, limit: Option<u32>) -> TaskQuery {
        TaskQuery {
            state: self.state.map(TaskState::from),
            kind: self.kind,
            owner: self.owner.map(|owner| owner.to_string()),
            labels: self.labels,
            created_after: self.created_after,
            created_before: self.created_before,
            waiting: self.waiting,
            older_ms: self.older,
            limit,
            ..TaskQuery::default()
        }
    }
}

/// A task's state, as it is typed.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum TaskStateArg {
    Queued,
    Running,
    Waiting,
    Blocked,
    Cancelling,
    Cancelled,
    Completed,
    Failed,
}

impl From<TaskStateArg> for TaskState {
    fn from(state: TaskStateArg) -> Self {
        match state {
            TaskStateArg::Queued => Self::Queued,
            TaskStateArg::Running => Self::Running,
            TaskStateArg::Waiting => Self::Waiting,
            TaskStateArg::Blocked => Self::Blocked,
            TaskStateArg::Cancelling => Self::Cancelling,
            TaskStateArg::Cancelled => Self::Cancelled,
            TaskStateArg::Completed => Self::Completed,
            TaskStateArg::Failed => Self::Failed,
        }
    }
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Takes a hold's reason, which the server knows best, but no task's id: the word behind a flag
/// that may go without one is the flag's.
fn reason(text: &str) -> Result<String, String> {
    match TaskId::parse(text) {
        Ok(task) => Err(format!(
            "that is a task's id, not a reason; name a task without filters, as in `standfast stop \
             {task}` or `standfast explain {task}`"
        )),
        Err(_) => Ok(text.to_owned()),
    }
}

fn span(text: &str) -> Result<u64, String> {
    let span = Span::parse(text).ok_or("expected a span such as `30m`, `1h` or `2d`")?;
    Ok(span.0)
}

/// Lists one page, or all of them one after the other.
pub async fn execute(args: ListArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let query = args.filter.query(args.limit.or(args.all.then_some(PAGE_LIMIT_MAX)));
    let mut search = TaskSearch { query, text: args.text };
    search.query.cursor = args.cursor;
    let mut page = connection.client.search(&search).await?;
    // The API examines a limited number of tasks per request, so a page may be short or empty.
    let limit = search.query.page_limit() as usize;
    while (args.all || page.tasks.len() < limit)
        && let Some(cursor) = page.next_cursor.take()
    {
        if !args.all {
            search.query.limit = u32::try_from(limit - page.tasks.len()).ok();
        }
        search.query.cursor = Some(cursor);
        let next = connection.client.search(&search).await?;
        page.tasks.extend(next.tasks);
        page.next_cursor = next.next_cursor;
    }
    let moves = |task: &TaskView| !task.state.is_ended() && task.state != TaskState::Blocked;
    let idle = connection.embedded.is_some() && page.tasks.iter().any(moves);
    connection.close().await;
    print(&page, search.query.by_holds(), args.json)?;
    if idle {
        output::note(&args.server.idle_note(None));
    }
    Ok(Exit::Completed)
}

fn print(page: &TaskPage, waiting: bool, json: bool) -> Result<(), CliError> {
    if json {
        return output::json(page);
    }
    if page.tasks.is_empty() {
        output::note("no such tasks");
    }
    output::lines(match waiting {
        true => tasks::waiting(&page.tasks, &OutputStyle::for_stdout()),
        false => tasks::table(&page.tasks, &OutputStyle::for_stdout()),
    })?;
    if let Some(cursor) = &page.next_cursor {
        output::note(&format!("there are more: --cursor {cursor}, or --all"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_can_be_typed_as_it_is_shown() {
        let typed: Vec<TaskState> =
            TaskStateArg::value_variants().iter().map(|&state| state.into()).collect();
        assert_eq!(typed, TaskState::ALL);
        for state in TaskStateArg::value_variants() {
            let name = state.to_possible_value().unwrap().get_name().to_owned();
            assert_eq!(name, TaskState::from(*state).as_str());
        }
    }
}
