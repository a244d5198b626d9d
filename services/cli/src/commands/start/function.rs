//! `standfast start`: starts a durable function by name.

use std::time::Duration;

use clap::Args;
use serde_json::{Map, Value, json};
use standfast_domain::arguments::UNKNOWN_TYPE;
use standfast_domain::time::Span;
use standfast_protocol::problem::{Fault, ProblemKind};
use standfast_protocol::tasks::{SubmitRequest, SubmitResponse};
use standfast_sdk::{Client, Error};
use tokio::time::Instant;

use super::submitted::{self, WaitOptions};
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::{output, text, values};

/// How often the submission is repeated while the function is unknown.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Where the server reports an unknown function, in the one-step plan that it builds for it.
const FUNCTION_POINTER: &str = "/steps/0/uses";

/// The arguments of `standfast start`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast start support ticket=\"Order 17 arrived broken\" --wait
  standfast start report days=7 regions='[\"eu\", \"us\"]' dry_run=true
  TASK=$(standfast start support ticket=Hello --key ticket-42)

Values are checked against the function's annotations or schema. Without those, a value is JSON or
else a string, and a number or boolean prints a warning: account='\"1042\"' passes a string.

Starting the same function with the same arguments and key returns the same task.

With --wait, a terminal prompts for approvals. Without one, the command prints how to approve and
exits with code 4.")]
pub struct StartArgs {
    /// Name of a function that a worker has registered
    function: String,
    /// The function's arguments
    #[arg(value_name = "NAME=VALUE")]
    arguments: Vec<String>,
    /// Another way to pass arguments; may be repeated
    #[arg(long, value_name = "NAME=VALUE|JSON")]
    input: Vec<String>,
    /// Wait for the result; the exit code reflects the task's outcome
    #[arg(long)]
    wait: bool,
    /// With --wait: keep waiting if the task is blocked or needs an approval, input or a signal
    #[arg(long, requires = "wait")]
    wait_for_people: bool,
    /// Idempotency key; defaults to a generated one
    #[arg(long)]
    key: Option<String>,
    /// Priority of the task's steps, from 0 to 9 (most urgent); defaults to the function's own
    #[arg(long, value_parser = clap::value_parser!(u8).range(..=9))]
    priority: Option<u8>,
    /// Queue of the function; required if several named apps define it
    #[arg(long)]
    queue: Option<String>,
    /// How long to wait for a worker to register a new function
    #[arg(long, env = "STANDFAST_WORKER_TIMEOUT", hide_env_values = true)]
    #[arg(value_name = "DURATION", default_value = "10s", value_parser = values::duration)]
    worker_timeout: Span,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Starts the function, and with `--wait` follows it to its result.
pub async fn execute(args: StartArgs) -> Result<Exit, CliError> {
    let mut plan = request(&args.function, &[&args.arguments[..], &args.input].concat())?;
    if let Some(priority) = args.priority {
        plan["priority"] = priority.into();
    }
    if let Some(queue) = &args.queue {
        plan["queue"] = queue.as_str().into();
    }
    let mut client = connect(&args.server, IfMissing::RequireServer).await?.client;
    let started = submit_once_registered(&client, &args, plan).await?;
    if !args.wait {
        submitted::print(&started, &args.server, args.json)?;
        return Ok(Exit::Completed);
    }
    let options =
        WaitOptions { server: &args.server, json: args.json, for_people: args.wait_for_people };
    let ended = submitted::follow(&mut client, &started.id, started.created, &options).await?;
    submitted::print_outcome(&ended, &options)
}

/// Builds a start from one JSON object, or from `NAME=VALUE` pairs.
pub fn request(function: &str, arguments: &[String]) -> Result<Value, CliError> {
    if let [only] = arguments
        && let Some(input) = values::input_object(only)?
    {
        return Ok(json!({ "function": function, "input": input }));
    }
    Ok(json!({ "function": function, "arguments": split_arguments(arguments)? }))
}

/// Splits each `NAME=VALUE`. The server converts the values, because it knows their types.
fn split_arguments(arguments: &[String]) -> Result<Map<String, Value>, CliError> {
    let is_name =
        |name: &str| !name.is_empty() && !name.contains(|it: char| it.is_whitespace() || it == '{');
    let mut split = Map::new();
    for argument in arguments {
        let Some((name, value)) = argument.split_once('=').filter(|(name, _)| is_name(name)) else {
            let error = CliError::usage(format!("invalid argument `{argument}`"));
            let advice = "expected NAME=VALUE, or one JSON object alone; quote any spaces";
            return Err(error.and(advice));
        };
        if split.insert(name.to_owned(), value.into()).is_some() {
            return Err(CliError::usage(format!("argument `{name}` is given twice")));
        }
    }
    Ok(split)
}

/// Repeats the submission until a worker has registered the function. Using `wait_for_handlers`
/// instead would start the task without the function's options, such as its budget.
async fn submit_once_registered(
    client: &Client,
    args: &StartArgs,
    plan: Value,
) -> Result<SubmitResponse, CliError> {
    let mut request = SubmitRequest { plan, plan_dir: None };
    let key = args.key.clone().unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
    let deadline = Instant::now() + args.worker_timeout.to_std();
    let name = text::plain(&args.function);
    let mut is_first = true;
    loop {
        match client.submit_keyed(&request, &key).await {
            Ok(started) => return Ok(started),
            Err(Error::Problem(problem)) if problem.known() == Some(ProblemKind::InvalidPlan) => {
                if pass_untyped_as_json(&mut request.plan, &problem.errors) {
                    continue;
                }
                if !problem.errors.iter().any(is_unknown_function) {
                    return Err(invalid_arguments(&name, problem.errors));
                }
            }
            Err(error) => return Err(error.into()),
        }
        if Instant::now() >= deadline {
            let error = CliError::new(format!("no worker has registered a function `{name}`"));
            let advice = "check the name, and that its worker is running: standfast workers";
            return Err(error.and(format!("{advice}{}", args.server.arguments())));
        }
        if std::mem::take(&mut is_first) {
            output::note(&format!("waiting for a worker to register `{name}`"));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The server does not guess whether `17` is a number. If that is its only objection, this replaces
/// such arguments by their JSON values, with a warning. Returns true if it has replaced any.
fn pass_untyped_as_json(plan: &mut Value, errors: &[Fault]) -> bool {
    if !errors.iter().all(|error| error.message.starts_with(UNKNOWN_TYPE)) {
        return false;
    }
    let mut has_replaced = false;
    for Fault { pointer, .. } in errors {
        if let Some(argument) = plan.pointer_mut(pointer)
            && let Some(Ok(value)) = argument.as_str().map(str::parse::<Value>)
        {
            let name = text::plain(pointer.trim_start_matches("/arguments/"));
            output::note(&format!(
                "warning: `{name}` has no declared type, so it is passed as the JSON value \
                 {value}; for a string, write {name}='\"{value}\"'"
            ));
            (*argument, has_replaced) = (value, true);
        }
    }
    has_replaced
}

fn is_unknown_function(error: &Fault) -> bool {
    error.pointer == FUNCTION_POINTER && error.is_unknown_handler()
}

fn invalid_arguments(function: &str, errors: Vec<Fault>) -> CliError {
    let line = |error: Fault| {
        format!("{}: {}", error.pointer.trim_start_matches("/arguments/"), error.message)
    };
    CliError::usage(format!("cannot start `{function}`"))
        .with_fault_lines(errors.into_iter().map(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_object_is_the_whole_input() {
        let object = r#"{"a":"1=2"}"#.to_owned();
        assert!(request("f", &[object.clone(), "b=1".to_owned()]).is_err());
        assert_eq!(request("f", &[object]).unwrap()["input"], json!({ "a": "1=2" }));
    }

    #[test]
    fn arguments_are_split_at_the_first_equals_sign_and_none_is_dropped() {
        let split =
            |words: &[&str]| split_arguments(&Vec::from_iter(words.iter().map(|&it| it.into())));
        assert_eq!(json!(split(&["a=b=c", "d="]).unwrap()), json!({ "a": "b=c", "d": "" }));
        for words in [&["x=1", "x=2"][..], &["x=Order", "17"], &["=1"], &["is it x=1"]] {
            assert_eq!(split(words).unwrap_err().exit, Exit::Usage, "{words:?}");
        }
    }
}
