//! `standfast inbox`: lists the holds that the caller can resolve.

use clap::Args;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::questions::{InboxItem, InboxPage, InboxQuery};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::{holds, questions};
use crate::text;

/// The arguments of `standfast inbox`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast inbox
  standfast inbox --json

Respond with `standfast approve`, `standfast reject` or `standfast answer`.")]
pub struct InboxArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists the inbox, oldest first.
pub async fn execute(args: InboxArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut query = InboxQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut items = Vec::new();
    loop {
        let page = connection.client.inbox(&query).await?;
        items.extend(page.items);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            break;
        }
    }
    connection.close().await;
    if args.json {
        output::json(&InboxPage { items, next_cursor: None })?;
        return Ok(Exit::Completed);
    }
    if items.is_empty() {
        output::note("your inbox is empty");
    }
    let look = OutputStyle::for_stdout();
    output::lines(items.iter().flat_map(|item| lines(item, &args.server.arguments(), &look)))?;
    Ok(Exit::Completed)
}

fn lines(item: &InboxItem, place: &str, look: &OutputStyle) -> Vec<String> {
    let goal = if item.goal.is_empty() { String::new() } else { format!(" · {}", item.goal) };
    let head = format!("{} {}{goal}", item.task, item.kind);
    let mut lines = vec![text::fit(&text::plain(&head), look.width)];
    lines.extend(item.question.iter().flat_map(|question| questions::lines(question, look)));
    lines.extend(holds::lines(&item.hold, place, look));
    lines.push(String::new());
    lines
}
