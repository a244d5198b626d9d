//! `standfast tenant`: shows and sets the budget of a tenant.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use standfast_domain::amounts::show_amount;
use standfast_protocol::tenants::{TenantBudgetRequest, TenantBudgetView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;

/// The arguments of `standfast tenant`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast tenant budget acme
  standfast tenant budget acme usd=50 --per month
  standfast tenant budget acme --remove

A tenant needs no setup. To list, report on or purge its tasks, pass --tenant to those commands.")]
pub struct TenantArgs {
    #[command(subcommand)]
    command: TenantCommand,
}

#[derive(Debug, Subcommand)]
enum TenantCommand {
    /// Show or change the budget that a tenant's tasks share
    Budget(BudgetArgs),
}

#[derive(Args, Debug)]
struct BudgetArgs {
    /// The tenant
    name: String,
    /// Limits to set. The others stay as they are
    #[arg(value_name = "METER=AMOUNT", value_parser = limit)]
    limits: Vec<(String, Value)>,
    /// The calendar period, in UTC. Defaults to the current one, or month
    #[arg(long, value_parser = ["day", "month"])]
    per: Option<String>,
    /// Remove the budget
    #[arg(long, conflicts_with_all = ["limits", "per"])]
    remove: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

fn limit(text: &str) -> Result<(String, Value), &'static str> {
    let parsed =
        text.split_once('=').and_then(|(meter, it)| Some((meter.into(), it.parse().ok()?)));
    parsed.ok_or("expected a meter and a number, such as usd=50")
}

/// Runs the subcommand.
pub async fn execute(args: TenantArgs) -> Result<Exit, CliError> {
    let TenantCommand::Budget(args) = args.command;
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut budget = connection.client.tenant_budget(&args.name).await?;
    if args.remove || args.per.is_some() || !args.limits.is_empty() {
        budget = connection.client.set_tenant_budget(&args.name, &request(&args, budget)).await?;
    }
    connection.close().await;
    match args.json {
        true => output::json(&budget)?,
        false => output::lines(lines(&budget))?,
    }
    Ok(Exit::Completed)
}

fn request(args: &BudgetArgs, current: TenantBudgetView) -> TenantBudgetRequest {
    let mut request = TenantBudgetRequest::default();
    request.per = args.per.clone().or(current.per).unwrap_or_else(|| "month".to_owned());
    for it in current.limits.into_iter().filter(|_| !args.remove) {
        let amount = it.limit_micros.and_then(|it| show_amount(it).parse::<Value>().ok());
        request.limits.insert(it.meter, json!({ "limit": amount, "then": it.then }));
    }
    for (meter, amount) in &args.limits {
        request.limits.entry(meter).or_insert(Value::Null)["limit"] = amount.clone();
    }
    request
}

fn lines(budget: &TenantBudgetView) -> Vec<String> {
    let (Some(per), Some(resets_at)) = (&budget.per, &budget.resets_at) else {
        return vec![format!("tenant {} has no budget", budget.tenant)];
    };
    let limits = budget.limits.iter().map(|it| {
        let [spent, limit, reserved] =
            [it.spent_micros, it.limit_micros.unwrap_or(0), it.reserved_micros].map(show_amount);
        format!("{}: spent {spent} of {limit} this {per}, {reserved} reserved", it.meter)
    });
    limits.chain([format!("the next {per} starts at {resets_at}")]).collect()
}
