//! `standfast signals`: lists kept signals.

use clap::Args;
use standfast_protocol::messages::SignalQuery;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities::when;
use crate::show::table::Table;

/// The arguments of `standfast signals`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast signals
  standfast signals --expired --json")]
pub struct SignalsArgs {
    /// List those that no task received in time
    #[arg(long)]
    expired: bool,
    /// Maximum number of signals, newest first
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// Print JSON, including the payloads
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

pub async fn execute(args: SignalsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let (mut query, mut all, status) =
        (SignalQuery::default(), Vec::new(), if args.expired { "expired" } else { "waiting" });
    query.status = Some(status.to_owned());
    loop {
        let page = connection.client.signals(&query).await?;
        all.extend(page.messages);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() || all.len() > args.limit {
            break;
        }
    }
    connection.close().await;
    output::limit(&mut all, args.limit, &format!("{status} signals"));
    if args.json {
        return output::json(&all).map(|()| Exit::Completed);
    }
    let style = output::OutputStyle::for_stdout();
    let mut table = Table::new(&[
        ("SIGNAL", 30),
        ("KEY", 40),
        ("FROM", 40),
        ("EXPIRY", 25),
        ("NOTE", usize::MAX),
    ]);
    for it in all {
        let from = it.trigger.map_or(it.sent_by, |name| format!("trigger {name}"));
        let note = it.note.or(it.task.map(|task| format!("for task {task}"))).unwrap_or_default();
        table.row(vec![
            it.name.unwrap_or_default(),
            it.key,
            from,
            when(&it.expires_at.unwrap_or_default(), &style),
            note,
        ]);
    }
    output::lines(table.lines(&style)).map(|()| Exit::Completed)
}
