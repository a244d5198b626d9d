//! Waits until the declared replicas have a write.
//!
//! `WAIT` and `WAITAOF` block their connection and cover only its writes. Each primary therefore
//! has a task with a connection of its own, which serves all waiting callers in one round: a write,
//! then one wait. The round also checks that the server has what each caller saw, because a
//! failover may have happened since the caller's commit.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ::redis::{Cmd, ErrorKind, Pipeline, RedisResult, RedisWrite, ServerErrorKind};
use deadpool_redis::Connection;
use standfast_domain::commit::{IndexScope, Scope};
use standfast_ports::{BATCH_MAX, HistoryMark, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::keys::RedisKeyPrefix;
use super::primaries::Primary;
use super::reply_parser::store_error;

const SCRIPT: &str = include_str!("confirm.lua");
/// How long a round waits. `appendfsync everysec` needs up to a second.
const WAIT_MS: u64 = 2_000;
/// How long a server without `WAITAOF` is not asked for it again.
const UNSUPPORTED_TTL: Duration = Duration::from_secs(10);
/// How long the task of a primary outlives its last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a round confirmed nothing.
#[derive(Clone)]
pub(super) enum Unconfirmed {
    /// The server is unreachable or no longer the primary.
    Server(StoreError),
    /// It responded, but the write is not safe.
    Unsafe(String),
}

struct Request {
    primary: Primary,
    script: Cmd,
    reply: oneshot::Sender<Result<(), Unconfirmed>>,
}

/// The confirmation tasks, by the address of their primary.
pub(super) struct Confirmations {
    replicas: u32,
    tasks: Mutex<HashMap<String, mpsc::UnboundedSender<Request>>>,
}

impl Confirmations {
    pub(super) fn new(replicas: u32) -> Self {
        Self { replicas, tasks: Mutex::default() }
    }

    /// The declared number of replicas of each primary.
    pub(super) fn replicas(&self) -> u32 {
        self.replicas
    }

    pub(super) async fn confirm(&self, primary: Primary, script: Cmd) -> Result<(), Unconfirmed> {
        let (reply, result) = oneshot::channel();
        {
            let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
            tasks.retain(|_, task| !task.is_closed());
            let task = tasks.entry(primary.address.clone()).or_insert_with(|| {
                let (sender, receiver) = mpsc::unbounded_channel();
                tokio::spawn(serve(self.replicas, receiver));
                sender
            });
            let _ = task.send(Request { primary, script, reply }); // reported below
        }
        let ended = StoreError::Unavailable("the confirmation was interrupted".to_owned());
        result.await.unwrap_or(Err(Unconfirmed::Server(ended)))
    }
}

/// Builds the script call of one confirmation.
pub(super) fn script(prefix: &RedisKeyPrefix, home: IndexScope, mark: Option<&HistoryMark>) -> Cmd {
    let mut cmd = ::redis::cmd("EVAL");
    cmd.arg(SCRIPT).arg(if mark.is_some() { 3 } else { 1 });
    cmd.write_arg_fmt(prefix.scratch(home, "confirm"));
    if let Some(mark) = mark {
        let scope = Scope::Task(mark.task.clone());
        cmd.write_arg_fmt(prefix.records(&scope));
        cmd.write_arg_fmt(prefix.events(&scope));
        cmd.write_arg_fmt(mark.version);
        cmd.arg(mark.events.saturating_sub(1));
    }
    cmd
}

async fn serve(replicas: u32, mut requests: mpsc::UnboundedReceiver<Request>) {
    let (mut round, mut waiter) = (Vec::new(), Waiter { replicas, lacked_waitaof_at: None });
    while let Ok(1..) =
        tokio::time::timeout(IDLE_TIMEOUT, requests.recv_many(&mut round, BATCH_MAX)).await
    {
        let outcome = waiter.run(&round).await;
        for (position, request) in round.drain(..).enumerate() {
            let lost = "a Redis failover has lost the change";
            let result = match &outcome {
                Ok(contained) if contained[position] => Ok(()),
                Ok(_) => Err(Unconfirmed::Unsafe(lost.to_owned())),
                Err(error) => Err(error.clone()),
            };
            let _ = request.reply.send(result); // the caller may have gone
        }
    }
}

struct Waiter {
    replicas: u32,
    lacked_waitaof_at: Option<Instant>,
}

impl Waiter {
    /// Returns whether the server, and now each replica, has each request's mark.
    async fn run(&mut self, round: &[Request]) -> Result<Vec<bool>, Unconfirmed> {
        let failed = |error| Unconfirmed::Server(store_error(error));
        let primary = &round[round.len() - 1].primary;
        let mut connection = primary.connection().await.map_err(failed)?;
        let mut pipeline = Pipeline::with_capacity(round.len());
        for request in round {
            pipeline.add_command(request.script.clone());
        }
        let contained = pipeline.query_async(&mut connection).await.map_err(failed)?;
        match self.wait(&mut connection).await.map_err(failed)? {
            Some(problem) => {
                Err(Unconfirmed::Unsafe(format!("Redis at {}: {problem}", primary.address)))
            }
            None => Ok(contained),
        }
    }

    /// Returns what is missing after the wait, if anything.
    async fn wait(&mut self, connection: &mut Connection) -> RedisResult<Option<String>> {
        let declared = self.replicas;
        let shortfall = |confirmed: u32, what: &str| {
            let seconds = WAIT_MS / 1_000;
            (confirmed < declared)
                .then(|| format!("{confirmed} of {declared} replicas {what} within {seconds} s"))
        };
        if self.lacked_waitaof_at.is_none_or(|at| at.elapsed() > UNSUPPORTED_TTL) {
            let mut cmd = ::redis::cmd("WAITAOF");
            match cmd.arg(1).arg(declared).arg(WAIT_MS).query_async::<(u32, u32)>(connection).await
            {
                Ok((0, _)) => return Ok(Some("the primary has not synced to disk".to_owned())),
                Ok((_, confirmed)) => return Ok(shortfall(confirmed, "synced to disk")),
                // Redis is older than 7.2, has no append-only file, or forbids the command.
                Err(error) if is_unsupported(&error) => {
                    self.lacked_waitaof_at = Some(Instant::now())
                }
                Err(error) => return Err(error),
            }
        }
        let mut cmd = ::redis::cmd("WAIT");
        Ok(shortfall(cmd.arg(declared).arg(WAIT_MS).query_async(connection).await?, "responded"))
    }
}

fn is_unsupported(error: &::redis::RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::ResponseError)
        || error.code() == Some("NOPERM")
}
