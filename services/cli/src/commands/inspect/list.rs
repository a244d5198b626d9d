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
use crate::values;

/// The arguments of `standfast list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast list --state blocked
  standfast list --waiting failures --older 1h
  standfast list --label team=tools --all --json")]
pub struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Only tasks whose ID, kind, goal or labels contain this text
    #[arg(long)]
    text: Option<String>,
    /// Number of tasks per page
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(PAGE_LIMIT_MAX)))]
    limit: Option<u32>,
    /// Continue from the cursor printed with the previous page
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

/// Task filters. A task must match all of them.
#[derive(Args, Clone, Debug)]
pub struct FilterArgs {
    /// Only tasks in this state
    #[arg(long, value_enum, help_heading = "Filters")]
    state: Option<TaskStateArg>,
    /// Only tasks with this function name or plan `kind`
    #[arg(long, help_heading = "Filters")]
    kind: Option<String>,
    /// Only tasks of this owner, such as ana or group:finance
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal, help_heading = "Filters")]
    owner: Option<Principal>,
    /// Only tasks with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label, help_heading = "Filters")]
    labels: Vec<(String, String)>,
    /// Only tasks created at or after this time, such as 2026-01-01 (UTC) or 2026-01-01T09:00+01:00
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = "Filters")]
    created_after: Option<String>,
    /// Only tasks created before this time
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = "Filters")]
    created_before: Option<String>,
    /// Only waiting or blocked tasks, longest wait first. Optionally takes a reason, such as
    /// approval, signal or failures
    #[arg(long, value_name = "REASON", num_args = 0..=1, default_missing_value = "any")]
    #[arg(value_parser = reason, help_heading = "Filters")]
    waiting: Option<String>,
    /// Only tasks that have been waiting or blocked for at least this long, such as 30m or 2d
    #[arg(long, value_name = "DURATION", value_parser = values::duration, help_heading = "Filters")]
    older: Option<Span>,
}

impl FilterArgs {
    /// Converts the filters to a query with the given page size.
    pub fn query(self, limit: Option<u32>) -> TaskQuery {
        TaskQuery {
            state: self.state.map(TaskState::from),
            kind: self.kind,
            owner: self.owner.map(|owner| owner.to_string()),
            labels: self.labels,
            created_after: self.created_after,
            created_before: self.created_before,
            waiting: self.waiting,
            older_ms: self.older.map(|duration| duration.0),
            limit,
            ..TaskQuery::default()
        }
    }
}

/// The values of `--state`.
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

/// Rejects a task ID that `--waiting` consumed as its optional value. The server validates reasons.
fn reason(text: &str) -> Result<String, String> {
    match TaskId::parse(text) {
        Ok(task) => Err(format!(
            "expected a reason, found a task ID; for a single task, use `standfast cancel {task}` \
             or `standfast explain {task}`"
        )),
        Err(_) => Ok(text.to_owned()),
    }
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
        output::note("no matching tasks");
    }
    output::lines(match waiting {
        true => tasks::waiting(&page.tasks, &OutputStyle::for_stdout()),
        false => tasks::table(&page.tasks, &OutputStyle::for_stdout()),
    })?;
    if let Some(cursor) = &page.next_cursor {
        output::note(&format!("for more, add --cursor {cursor} or --all"));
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
