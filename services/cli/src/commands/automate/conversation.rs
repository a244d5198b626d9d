//! `standfast conversation`: sends to, inspects and closes conversations.

use clap::{Args, Subcommand};
use serde_json::json;
use standfast_protocol::conversations::{
    ConversationMessage, ConversationQuery, ConversationView, ConversationsQuery, MessagesQuery,
};
use standfast_sdk::Client;

use crate::commands::start::result::{self, ResultArgs};
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::leases::amount;
use crate::show::quantities::when;
use crate::show::table::Table;
use crate::{confirm, text, values};

/// How long `send` waits for its turn before it says so, in milliseconds.
const POLL_MS: u64 = 3_000;

/// The arguments of `standfast conversation`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast conversation send chat acme/42 'Where is my order?'
  standfast conversation show chat acme/42 --owner service:web
  standfast conversation list")]
pub struct ConversationArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Send a message, and print the result of its turn
    Send(SendArgs),
    /// List conversations, most recently active first
    List(ListArgs),
    /// Show a conversation and its last 50 messages
    Show(Target),
    /// Print the state after the last finished turn
    State(Target),
    /// Stop one turn. Later messages still run
    Stop {
        #[command(flatten)]
        target: Target,
        /// Number of the turn. Defaults to the running one
        #[arg(long)]
        turn: Option<u64>,
    },
    /// Stop the running turn, and discard the waiting messages and the state
    Close(Confirmed),
    /// Permanently delete a closed conversation with its turns
    Purge(Confirmed),
}

#[derive(Args, Debug)]
struct Target {
    /// Name of the function
    name: String,
    /// Key of the conversation
    key: String,
    /// Principal that it belongs to. Defaults to you
    #[arg(long, value_name = "PRINCIPAL")]
    owner: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct Confirmed {
    #[command(flatten)]
    target: Target,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

#[derive(Args, Debug)]
struct SendArgs {
    #[command(flatten)]
    target: Target,
    /// Message, as a string
    #[arg(required_unless_present = "payload", conflicts_with = "payload")]
    message: Option<String>,
    /// Message, as JSON
    #[arg(long, value_name = "JSON")]
    payload: Option<String>,
    /// Deduplication ID
    #[arg(long)]
    id: Option<String>,
    /// Print the message's number instead of waiting
    #[arg(long)]
    no_wait: bool,
}

#[derive(Args, Debug)]
struct ListArgs {
    /// Maximum number of conversations
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

impl Target {
    fn query(&self) -> ConversationQuery {
        let mut query = ConversationQuery::default();
        (query.key, query.owner) = (self.key.clone(), self.owner.clone());
        query
    }

    fn messages(&self) -> MessagesQuery {
        let mut query = MessagesQuery::default();
        (query.key, query.owner) = (self.key.clone(), self.owner.clone());
        query
    }

    fn print(&self, value: &serde_json::Value, line: &str) -> Result<(), CliError> {
        if self.json { output::json(value) } else { output::line(line) }
    }
}

/// Runs the subcommand.
pub async fn execute(ConversationArgs { command }: ConversationArgs) -> Result<Exit, CliError> {
    let target = match command {
        Command::Send(args) => return send(args).await,
        Command::List(args) => return list(args).await,
        Command::Show(ref target)
        | Command::State(ref target)
        | Command::Stop { ref target, .. } => target,
        Command::Close(ref args) | Command::Purge(ref args) => &args.target,
    };
    let connection = connect(&target.server, IfMissing::Refuse).await?;
    let (client, name, of) = (&connection.client, &target.name, &target.query());
    let found = client.conversation(name, of).await.map_err(|it| {
        CliError::from(it).and("`standfast conversation list` shows each one's --owner")
    })?;
    match &command {
        Command::State(_) => output::json(&client.conversation_state(name, of).await?.state)?,
        Command::Stop { turn, .. } => {
            let turn = turn.or(found.turn.map(|it| it.number)).unwrap_or(found.last_message);
            let stopped = client.stop_turn(name, of, turn).await?;
            let outcome = if stopped { "is stopping" } else { "has already ended" };
            target.print(
                &json!({ "turn": turn, "stopped": stopped }),
                &format!("turn {turn} {outcome}"),
            )?;
        }
        Command::Close(args) | Command::Purge(args)
            if !args.yes && !confirm::ask("This cannot be undone. Continue?", "pass --yes")? =>
        {
            output::note("nothing was changed")
        }
        Command::Close(_) => {
            let closed = client.close_conversation(name, of).await?;
            target.print(&json!(closed), &heading(&closed))?;
        }
        Command::Purge(_) => target
            .print(&json!({ "deleted": client.purge_conversation(name, of).await? }), "deleted")?,
        _ => show(client, target, &found).await?,
    }
    connection.close().await;
    Ok(Exit::Completed)
}

fn status(of: &ConversationView) -> String {
    match of.turn.as_ref().and_then(|it| Some((it.number, it.state.filter(|it| !it.is_ended())?))) {
        Some((number, state)) => format!("turn {number} is {state}"),
        None => of.status.clone(),
    }
}

fn heading(of: &ConversationView) -> String {
    text::plain(&format!("{} {} · {} · owner {}", of.name, of.key, status(of), of.owner))
}

async fn show(client: &Client, target: &Target, found: &ConversationView) -> Result<(), CliError> {
    let messages = client.messages(&target.name, &target.messages()).await?.messages;
    if target.json {
        return output::json(&json!({ "conversation": found, "messages": messages }));
    }
    let (style, mut lines) = (OutputStyle::for_stdout(), vec![heading(found)]);
    lines.extend(found.limits.iter().filter_map(|it| {
        let [spent, most] = [it.spent_micros, it.limit_micros.or(it.ask_micros)?]
            .map(|micros| amount(&it.meter, micros));
        Some(format!("budget ({}): {spent} of {most}", it.meter))
    }));
    lines.extend(found.expires_at.iter().map(|at| format!("expires {}", when(at, &style))));
    let mut table =
        Table::new(&[("TURN", 12), ("SENT", 25), ("STATUS", 30), ("TASK", 40), ("MESSAGE", 80)]);
    for it in messages {
        table.row(vec![
            it.number.to_string(),
            when(&it.sent_at, &style),
            it.note.unwrap_or(it.status),
            it.task.unwrap_or_default(),
            text::fit(&it.payload.to_string(), 80),
        ]);
    }
    lines.extend(table.lines(&style));
    let open = found.turn.iter().filter(|_| found.status != "idle");
    lines.extend(
        open.map(|it| format!("see: standfast explain {}{}", it.task, target.server.arguments())),
    );
    output::lines(lines)
}

async fn send(
    SendArgs { target, message: text, payload, id, no_wait }: SendArgs,
) -> Result<Exit, CliError> {
    let mut message = ConversationMessage::default();
    (message.message, message.id) =
        (payload.map_or(Ok(text.into()), |it| values::json("payload", &it))?, id);
    let client = connect(&target.server, IfMissing::RequireServer).await?.client;
    let sent = client.send_message(&target.name, &target.query(), message).await?;
    if no_wait {
        return target
            .print(&json!(sent), &json!(sent.number).to_string())
            .map(|()| Exit::Completed);
    }
    let (mut query, mut note) =
        (target.messages(), Some("the message is stored, and waits for an earlier turn"));
    (query.from, query.count, query.wait_ms) = (sent.number, Some(1), Some(POLL_MS));
    while let Some(found) = client
        .messages(&target.name, &query)
        .await?
        .messages
        .pop()
        .filter(|it| it.status != "discarded")
    {
        if let Some(task) = found.task {
            return result::execute(ResultArgs::new(task, target.json, target.server)).await;
        }
        note.take().into_iter().for_each(output::note);
    }
    Err(CliError {
        exit: Exit::Cancelled,
        ..CliError::new("the conversation was closed before this message's turn")
    })
}

async fn list(args: ListArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let (mut query, mut all) = (ConversationsQuery::default(), Vec::new());
    loop {
        let page = connection.client.conversations(&query).await?;
        all.extend(page.conversations);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() || all.len() > args.limit {
            break;
        }
    }
    connection.close().await;
    output::limit(&mut all, args.limit, "conversations");
    if args.json {
        return output::json(&all).map(|()| Exit::Completed);
    }
    let style = OutputStyle::for_stdout();
    let mut table = Table::new(&[
        ("FUNCTION", 40),
        ("KEY", 60),
        ("OWNER", 40),
        ("STATUS", 30),
        ("WAITING", 8),
        ("ACTIVE", 25),
    ]);
    for it in all {
        let status = status(&it);
        table.row(vec![
            it.name,
            it.key,
            it.owner,
            status,
            it.waiting.to_string(),
            when(&it.active_at, &style),
        ]);
    }
    output::lines(table.lines(&style)).map(|()| Exit::Completed)
}
