//! Measures how much work a single call asks of Redis, in counts that do not depend on its speed.

use futures::StreamExt;
use tokio::task::JoinHandle;

use crate::private_redis::PrivateRedis;

const END_MARKER: &str = "end-of-monitoring";

/// The maximum of each measure over all calls.
#[derive(Debug, Default)]
pub struct LargestCall {
    /// Commands run by one script.
    pub script_commands: usize,
    /// Arguments of one data command.
    pub arguments: usize,
    /// Entries requested from one index, or `usize::MAX` for a read without a limit.
    pub range_limit: usize,
}

/// A `MONITOR` connection.
pub struct RedisMonitor<'a> {
    redis: &'a PrivateRedis,
    reader: JoinHandle<LargestCall>,
}

impl<'a> RedisMonitor<'a> {
    pub async fn start(redis: &'a PrivateRedis) -> Self {
        let monitor = redis::Client::open(redis.url()).unwrap().get_async_monitor().await.unwrap();
        let mut lines = monitor.into_on_message::<String>();
        let reader = tokio::spawn(async move {
            let (mut largest, mut in_script) = (LargestCall::default(), 0);
            loop {
                // TIME [DATABASE CLIENT] "COMMAND" "ARGUMENT" …
                let line = lines.next().await.expect("Redis closed the monitor connection");
                let (client, command) = line.split_once("] ").unwrap();
                in_script = if client.ends_with("lua") { in_script + 1 } else { 0 };
                largest.script_commands = largest.script_commands.max(in_script);
                if command.starts_with("\"EVAL") {
                    continue;
                }
                let words: Vec<&str> = command.trim_matches('"').split("\" \"").collect();
                let limit = match words[..] {
                    ["ECHO", END_MARKER] => return largest,
                    [.., "LIMIT", _, count] => count.parse().unwrap_or(usize::MAX),
                    ["KEYS" | "ZRANGE" | "ZRANGEBYLEX" | "ZREVRANGEBYLEX", ..] => usize::MAX,
                    _ => 0,
                };
                largest.range_limit = largest.range_limit.max(limit);
                largest.arguments = largest.arguments.max(words.len() - 1);
            }
        });
        Self { redis, reader }
    }

    /// Returns the result for all calls so far.
    pub async fn finish(self) -> LargestCall {
        self.redis.command(&["ECHO", END_MARKER]).await;
        self.reader.await.unwrap()
    }
}
