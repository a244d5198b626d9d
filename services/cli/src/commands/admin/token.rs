//! `standfast token`: creates, lists and revokes tokens directly in the store.

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_domain::state::format::FORMAT;
use standfast_domain::time::Span;
use standfast_engine::Engine;
use standfast_engine::blobs::{BlobError, BlobStore};
use standfast_engine::installation::Installation;
use standfast_engine::installation::tokens::{AccessToken, Role, TokenGrant, TokenService};

use crate::commands::admin::ceiling::CeilingArgs;
use crate::connect::{principal, require_state};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::when_both;
use crate::show::table::Table;
use crate::values;
use crate::wiring::stores::{self, StoreArgs};

/// The arguments of `standfast token`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast token create --principal user:ana --role publisher --group maintainers --expires 90d
  standfast token create --principal service:shop --role publisher --ceiling shop.yaml
  standfast token create --principal user:ben --role participant
  standfast token create --principal service:shop --role publisher --amqp-user shop
  standfast token list --redis redis://127.0.0.1:6379
  standfast token revoke k1f0c2e9ab34d")]
pub struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token and print its secret, which cannot be retrieved later
    Create(Box<CreateArgs>),
    /// List tokens that have not been revoked
    List(TokenListArgs),
    /// Revoke a token; takes effect within five seconds
    Revoke(RevokeArgs),
}

#[derive(Args, Debug)]
struct CreateArgs {
    /// Role to grant; may be repeated. admin: full access. participant: work with tasks that name
    /// the user as owner, operator, approver or viewer. publisher: the same, and submit tasks.
    /// worker: register handlers and run steps
    #[arg(long = "role", value_enum, required = true, value_name = "ROLE")]
    roles: Vec<RoleArg>,
    /// Identity that the token authenticates as, such as user:ana or service:billing
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    principal: Principal,
    /// Group membership, such as maintainers; may be repeated
    #[arg(long = "group", value_name = "GROUP", value_parser = group)]
    groups: Vec<Principal>,
    /// Lifetime, such as 90d. By default the token is valid until revoked
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    expires: Option<Span>,
    #[command(flatten)]
    ceiling: CeilingArgs,
    /// Grant these permissions to a RabbitMQ user instead of creating a secret
    #[arg(long, value_name = "USER", conflicts_with = "if_none")]
    amqp_user: Option<String>,
    /// Description of the token's purpose
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Create the token only if no valid token exists
    #[arg(long, conflicts_with = "label")]
    if_none: bool,
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Args, Debug)]
struct TokenListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Args, Debug)]
struct RevokeArgs {
    /// Token ID, as shown by `token list`
    id: String,
    /// The installation's blob storage, to log the revocation even if no server is running
    #[arg(long, env = "STANDFAST_BLOBS", hide_env_values = true, value_name = "URL")]
    blobs: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
}

/// The values of `--role`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum RoleArg {
    Admin,
    Publisher,
    Participant,
    Worker,
    Delegate,
    Auditor,
}

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Admin => Self::Admin,
            RoleArg::Publisher => Self::Publisher,
            RoleArg::Participant => Self::Participant,
            RoleArg::Worker => Self::Worker,
            RoleArg::Delegate => Self::Delegate,
            RoleArg::Auditor => Self::Auditor,
        }
    }
}

/// Parses a group name, with or without `group:`.
fn group(text: &str) -> Result<Principal, String> {
    match text.contains(':') {
        true => principal(text),
        false => principal(&format!("group:{text}")),
    }
}

/// Runs the subcommand.
pub async fn execute(args: TokenArgs) -> Result<Exit, CliError> {
    match args.command {
        TokenCommand::Create(args) => create(*args).await?,
        TokenCommand::List(args) => list(args).await?,
        TokenCommand::Revoke(args) => return revoke(args).await,
    }
    Ok(Exit::Completed)
}

async fn create(args: CreateArgs) -> Result<(), CliError> {
    let grant = TokenGrant {
        principal: args.principal,
        roles: args.roles.into_iter().map(Role::from).collect(),
        groups: args.groups.into_iter().collect(),
        ceiling: args.ceiling.read()?,
        expires: args.expires,
        label: args.label,
    };
    let faults = grant.faults();
    if !faults.is_empty() {
        let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
        return Err(CliError::usage("invalid token options").with_faults(faults));
    }
    let who = grant.principal.clone();
    if let Some(user) = &args.amqp_user {
        if args.store.redis.is_none() {
            let message = "--amqp-user requires a deployment with Redis and RabbitMQ";
            return Err(CliError::usage(message).and("pass --redis"));
        }
        return grant_user(user, grant, &args.store).await;
    }
    let (engine, tokens) = open(&args.store).await?;
    let issued = match args.if_none {
        true => engine.confirmed(tokens.issue_first(grant)).await,
        false => engine.confirmed(tokens.issue(grant)).await.map(Some),
    };
    match issued.map_err(stores::failure)? {
        Some(issued) => {
            output::line(&issued.secret)?;
            output::note(&format!(
                "created token {} for {who}; the secret is not shown again",
                issued.id
            ));
        }
        None => output::note("a token already exists; none was created"),
    }
    Ok(())
}

/// Grants permissions to a RabbitMQ user, who needs no secret.
async fn grant_user(user: &str, grant: TokenGrant, store: &StoreArgs) -> Result<(), CliError> {
    if Principal::new(format!("user:{user}")).is_err() {
        let message = format!("invalid --amqp-user `{user}`");
        return Err(CliError::usage(message).and("use only letters, digits and ._@+-"));
    }
    let who = grant.principal.clone();
    let (engine, tokens) = open(store).await?;
    match engine.confirmed(tokens.register_amqp_user(user, grant)).await.map_err(stores::failure)? {
        Some(id) => {
            output::line(&format!("{id}: AMQP user `{user}` now acts as {who}"))?;
            Ok(())
        }
        None => {
            let message = format!("AMQP user `{user}` already has a grant");
            Err(CliError::new(message).and("revoke it first; see: standfast token list"))
        }
    }
}

/// Opens the store without creating a data directory.
async fn existing(store: &StoreArgs) -> Result<(Engine, TokenService), CliError> {
    if store.redis.is_none() {
        require_state(&store.data, "--redis")?;
    }
    open(store).await
}

/// Without declared replicas, changes wait for those that are online.
async fn open(store: &StoreArgs) -> Result<(Engine, TokenService), CliError> {
    let mut store = store.clone();
    store.replicas.redis_replicas.get_or_insert(0);
    let engine = stores::engine(&store).await?;
    Ok((engine.clone(), TokenService::new(engine)))
}

async fn list(args: TokenListArgs) -> Result<(), CliError> {
    let (_, tokens) = existing(&args.store).await?;
    let tokens = tokens.list().await.map_err(stores::failure)?;
    if args.json {
        return output::json(
            &json!({ "tokens": tokens.iter().map(token_json).collect::<Vec<_>>() }),
        );
    }
    if tokens.is_empty() {
        output::note("no tokens");
    }
    let look = OutputStyle::for_stdout();
    let columns = [("TOKEN", 16), ("ROLES", 24), ("PRINCIPAL", 40), ("GROUPS", 40)];
    let more = [("CEILING", 8), ("CREATED", 40), ("EXPIRES", 40), ("LABEL", usize::MAX)];
    let columns = [&columns[..], &more].concat();
    let mut table = Table::new(&columns);
    for token in &tokens {
        table.row(vec![
            token.id.clone(),
            roles(token).join(", "),
            match token.amqp_user() {
                Some(user) => format!("{} (AMQP user {user})", token.principal),
                None => token.principal.to_string(),
            },
            token.groups.iter().map(Principal::to_string).collect::<Vec<_>>().join(", "),
            if token.ceiling.is_unlimited() { "none" } else { "yes" }.to_owned(),
            when_both(&token.created_at.rfc3339(), &look),
            token.expires_at.map(|at| when_both(&at.rfc3339(), &look)).unwrap_or_default(),
            token.label.clone(),
        ]);
    }
    output::lines(table.lines(&look))
}

fn roles(token: &AccessToken) -> Vec<&'static str> {
    token.roles.iter().map(|role| role.as_str()).collect()
}

/// Serializes a token without its hash.
fn token_json(token: &AccessToken) -> Value {
    json!({
        "id": token.id,
        "principal": token.principal,
        "roles": roles(token),
        "groups": token.groups,
        "ceiling": token.ceiling,
        "amqp_user": token.amqp_user(),
        "label": token.label,
        "created_at": token.created_at.rfc3339(),
        "expires_at": token.expires_at.map(|at| at.rfc3339()),
    })
}

async fn revoke(args: RevokeArgs) -> Result<Exit, CliError> {
    let (engine, tokens) = existing(&args.store).await?;
    if engine.confirmed(tokens.revoke(&args.id)).await.map_err(stores::failure)? {
        if let Some(url) = args.store.blobs(args.blobs.as_deref())
            && let Err(error) = log_revocation(&engine, &url).await
        {
            output::note(&format!("a server will add this to the recovery log: failed to {error}"));
        }
        output::line(&format!("revoked token {}", args.id))?;
        return Ok(Exit::Completed);
    }
    Err(CliError::new(format!("token `{}` not found", args.id)).and("see: standfast token list"))
}

async fn log_revocation(engine: &Engine, url: &str) -> Result<(), BlobError> {
    // This command must not upgrade an installation. Its own servers log the revocation.
    let found = Installation::find(engine.store()).await?;
    let Some(installation) = found.filter(|it| it.format == FORMAT) else { return Ok(()) };
    let blobs = BlobStore::check_shared(engine, url, &installation.id).await?;
    engine.start_recovery_log(&blobs).await;
    let logged = engine.log_revocations().await;
    engine.flush_recovery_log().await;
    Ok(logged?)
}
