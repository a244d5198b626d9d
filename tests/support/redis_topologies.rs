//! Private Redis deployments of several servers: a Sentinel group and a cluster.

use std::path::Path;

use crate::ports::free_port;
use crate::private_redis::PrivateRedis;
use crate::wait;

/// The settings of every data server.
const DURABLE: [&str; 8] = [
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--repl-diskless-sync-delay",
    "0",
    "--repl-ping-replica-period",
    "1",
];
const SLOTS: usize = 16_384;
/// A timeout that no test reaches, in milliseconds.
const NEVER_MS: &str = "86400000";

/// A primary, one replica and one Sentinel.
///
/// Failover is off until a test enables it, so that a stalled machine cannot swap the roles.
pub struct SentinelGroup {
    pub primary: PrivateRedis,
    pub replica: PrivateRedis,
    pub sentinel: PrivateRedis,
}

impl SentinelGroup {
    pub async fn start(program: &Path) -> Self {
        let primary = PrivateRedis::start_program(program, &DURABLE).await;
        let replica = PrivateRedis::start_program(program, &DURABLE).await;
        replicate(&replica, &primary).await;
        let configuration = format!(
            "sentinel monitor main 127.0.0.1 {} 1\n\
             sentinel down-after-milliseconds main {NEVER_MS}\n\
             sentinel failover-timeout main 3000\n",
            primary.port
        );
        let sentinel =
            PrivateRedis::start_configured(program, &configuration, &["--sentinel"]).await;
        // A two-second stall starts TILT mode, which delays a failover by 30 seconds. By then the
        // replica has been disconnected for too long, and Sentinel never promotes it.
        sentinel.command(&["SENTINEL", "DEBUG", "tilt-trigger", NEVER_MS]).await;
        wait::until("Sentinel to find the replica", async || {
            sentinel.command(&["INFO", "sentinel"]).await.contains("slaves=1").then_some(())
        })
        .await;
        Self { primary, replica, sentinel }
    }

    pub fn url(&self) -> String {
        format!("redis+sentinel://127.0.0.1:{}/main", self.sentinel.port)
    }

    /// Stops replication. The replica can still be promoted.
    pub async fn cut_replication(&self) {
        self.replica.command(&["CONFIG", "SET", "masterauth", "wrong"]).await;
        self.primary.command(&["CLIENT", "KILL", "TYPE", "replica"]).await;
    }

    /// Lets the replica reconnect.
    pub async fn restore_replication(&self) {
        self.replica.command(&["CONFIG", "SET", "masterauth", ""]).await;
    }

    /// Lets Sentinel replace a primary that does not respond.
    pub async fn enable_failover(&self) {
        let info = self.replica.command(&["INFO", "replication"]).await;
        let link_down_seconds = info
            .lines()
            .find_map(|line| line.strip_prefix("master_link_down_since_seconds:"))
            .map_or(0, |seconds| seconds.parse::<i64>().unwrap());
        // Sentinel rejects a replica whose link has been down for ten times this timeout.
        self.set_down_after(&(link_down_seconds * 200).max(2000).to_string()).await;
    }

    async fn set_down_after(&self, milliseconds: &str) {
        let command = ["SENTINEL", "SET", "main", "down-after-milliseconds", milliseconds];
        self.sentinel.command(&command).await;
    }

    /// Kills the primary, waits for the promotion, and restarts it as the new replica.
    pub async fn fail_over(&mut self) {
        self.primary.kill();
        self.restore_replication().await;
        self.enable_failover().await;
        let promoted = format!("address=127.0.0.1:{},", self.replica.port);
        wait::until_ok("Sentinel to promote the replica", async || {
            let info = self.sentinel.command(&["INFO", "sentinel"]).await;
            info.contains(&promoted).then_some(()).ok_or_else(|| self.sentinel.log())
        })
        .await;
        self.set_down_after(NEVER_MS).await;
        std::mem::swap(&mut self.primary, &mut self.replica);
        self.replica.start_again().await;
        replicate(&self.replica, &self.primary).await;
    }
}

async fn replicate(replica: &PrivateRedis, primary: &PrivateRedis) {
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port.to_string()]).await;
    wait::until("the replica to be online", async || {
        primary.command(&["INFO", "replication"]).await.contains("state=online").then_some(())
    })
    .await;
}

/// Three primaries with equal shares of the hash slots.
pub struct RedisCluster {
    pub nodes: Vec<PrivateRedis>,
}

impl RedisCluster {
    pub async fn start(program: &Path) -> Self {
        let mut nodes: Vec<PrivateRedis> = Vec::new();
        for number in 0..3 {
            let bus = free_port().to_string();
            let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus];
            let node =
                PrivateRedis::start_program(program, &[&DURABLE[..], &cluster].concat()).await;
            let slots = [number * SLOTS / 3, (number + 1) * SLOTS / 3 - 1].map(|it| it.to_string());
            node.command(&["CLUSTER", "ADDSLOTSRANGE", &slots[0], &slots[1]]).await;
            node.command(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]).await;
            for other in &nodes {
                other
                    .command(&["CLUSTER", "MEET", "127.0.0.1", &node.port.to_string(), &bus])
                    .await;
            }
            nodes.push(node);
        }
        for node in &nodes {
            wait::until("the cluster to form", async || {
                node.command(&["CLUSTER", "INFO"]).await.contains("cluster_state:ok").then_some(())
            })
            .await;
        }
        Self { nodes }
    }

    pub fn url(&self) -> String {
        let hosts = Vec::from_iter(self.nodes.iter().map(|it| format!("127.0.0.1:{}", it.port)));
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// Moves the first `slots` hash slots of one node to another with `redis-cli`.
    pub async fn reshard(&self, from: usize, to: usize, slots: usize) {
        let mut command = tokio::process::Command::new("redis-cli");
        command.args(["--cluster", "reshard", &format!("127.0.0.1:{}", self.nodes[from].port)]);
        for (option, node) in [("--cluster-from", from), ("--cluster-to", to)] {
            command.arg(option).arg(self.nodes[node].command(&["CLUSTER", "MYID"]).await);
        }
        command.args(["--cluster-slots", &slots.to_string(), "--cluster-yes"]);
        let output = command.output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{:?}", text.lines().rev().take(3).collect::<Vec<_>>());
    }
}
