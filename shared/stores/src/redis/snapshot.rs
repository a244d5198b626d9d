//! Turns a copy of a store that is in use into one of a single moment.
//!
//! While the copy runs, each script saves the first version of whatever it changes. Those versions
//! then replace the copied ones. They expire if the backup dies.

use std::time::Duration;

use ::redis::FromRedisValue;
use futures::future::try_join_all;
use standfast_domain::commit::{Commit, CommitId, Guard, IndexChange, IndexScope, Scope};
use standfast_ports::{Replication, ScopeContents, Store, StoreError};

use super::keys::{StoredKey, all_homes};
use super::{RedisStore, key_command, reply_parser};

/// Changes a snapshot's ID from `ARGV[1]` (empty: starts a new one) to `ARGV[2]`, and its expiry.
const SET_SCRIPT: &str = "
    if ARGV[1] == '' then redis.call('UNLINK', KEYS[1])
    elseif redis.call('HGET', KEYS[1], '') == ARGV[1] then redis.call('HDEL', KEYS[1], '')
    else return 0 end
    redis.call('HSET', KEYS[1], '', ARGV[2])
    return redis.call('PEXPIRE', KEYS[1], ARGV[3])";
/// How long a snapshot outlives its backup.
const TTL: Duration = Duration::from_secs(60);
/// How long writes stay blocked if the backup dies while it starts.
const START_TTL: Duration = Duration::from_secs(2);
/// The saved versions that are read at once. Each can be a whole task.
const PAGE: usize = 100;

impl RedisStore {
    /// Runs `copy`, which copies this store to `target`, and reverts the changes made meanwhile.
    pub async fn snapshot<E: From<StoreError>>(
        &self,
        target: &dyn Store,
        copy: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let (id, servers) = (uuid::Uuid::new_v4().to_string(), self.servers().await?);
        // No partition of a cluster may include the consequence of a write that another lacks.
        let blocked = if self.is_cluster() { format!("!{id}") } else { id.clone() };
        self.set_snapshots("", &blocked, START_TTL).await?;
        self.set_snapshots(&blocked, &id, TTL).await?;
        let renew = async {
            loop {
                tokio::time::sleep(TTL / 6).await;
                self.set_snapshots(&id, &id, TTL).await?;
            }
        };
        let work = async {
            copy.await?;
            for home in self.snapshot_homes() {
                self.revert(home, target).await?;
            }
            Ok(())
        };
        let copied: Result<(), E> = tokio::select! { it = work => it, it = renew => it };
        let removed = self.set_snapshots(&id, &id, Duration::ZERO).await;
        copied?;
        if self.servers().await? != servers {
            let cause = "Redis restarted, failed over or moved slots during the backup";
            return Err(StoreError::Unavailable(cause.to_owned()).into());
        }
        Ok(removed?)
    }

    async fn servers(&self) -> Result<impl PartialEq + use<>, StoreError> {
        self.primaries.forget();
        self.read_histories().await?;
        let shards = self.primaries.shards(&self.shared, &self.prefix).await?;
        Ok((self.timeline().await?, Vec::from_iter(shards.into_iter().map(|(_, homes)| homes))))
    }

    /// Returns the scope whose snapshot a script about `home` uses.
    pub(super) fn snapshot_home(&self, home: IndexScope) -> IndexScope {
        if self.is_cluster() { home } else { IndexScope::Installation }
    }

    fn snapshot_homes(&self) -> Vec<IndexScope> {
        all_homes().filter(|it| self.snapshot_home(*it) == *it).collect()
    }

    async fn set_snapshots(&self, from: &str, to: &str, ttl: Duration) -> Result<(), StoreError> {
        let commands = self.snapshot_homes().into_iter().map(|home| {
            let mut cmd = ::redis::cmd("EVAL");
            cmd.arg(SET_SCRIPT).arg(1).arg(self.prefix.snapshot(home).to_string());
            cmd.arg(from).arg(to).arg(ttl.as_millis() as u64);
            (home, cmd)
        });
        if self.send_all(commands.collect()).await?.contains(&::redis::Value::Int(0)) {
            let cause = "the snapshot has expired, or another backup has replaced it";
            return Err(StoreError::Unavailable(cause.to_owned()));
        }
        Ok(())
    }

    async fn revert(&self, home: IndexScope, target: &dyn Store) -> Result<(), StoreError> {
        let mut cursor = 0;
        loop {
            let mut scan = key_command("HSCAN", &self.prefix.snapshot(home));
            scan.arg(cursor).arg("COUNT").arg(PAGE);
            let page =
                <(u64, Vec<(String, Vec<u8>)>)>::from_redis_value(self.send(home, scan).await?);
            let (next, saved) = page.map_err(|_| malformed())?;
            let saved = saved.iter().filter(|(field, _)| !field.is_empty());
            try_join_all(saved.map(|(field, value)| self.revert_one(field, value, target))).await?;
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    async fn revert_one(
        &self,
        field: &str,
        value: &[u8],
        target: &dyn Store,
    ) -> Result<(), StoreError> {
        if let Some((_, StoredKey::Scope(scope))) = self.prefix.parse(field) {
            let contents = unpack(value).ok_or_else(malformed)?;
            return target.replace(&scope, &Guard::new("", None), &contents).await.map(drop);
        }
        let (key, member) = field.split_at_checked(value.len()).ok_or_else(malformed)?;
        let key = key.strip_suffix('\0').and_then(|key| self.prefix.parse(key));
        let Some((home, StoredKey::Index(index))) = key else { return Err(malformed()) };
        let change = IndexChange { index, member: member.to_owned(), add: value.starts_with(b"+") };
        let commit = Commit::new(CommitId(0), Scope::from(home)).change_indexes([change]);
        target.commit(&[commit]).await.map(drop)
    }
}

fn malformed() -> StoreError {
    StoreError::Corrupt("the snapshot has a malformed entry".to_owned())
}

fn unpack(bytes: &[u8]) -> Option<ScopeContents> {
    let (records, mut rest) = bytes.split_first_chunk()?;
    let mut parts = std::iter::from_fn(|| {
        let (length, after) = rest.split_first_chunk()?;
        let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = after;
        Some(part.to_vec())
    });
    let records = (0..u32::from_le_bytes(*records)).map(|_| {
        let field = String::from_utf8(parts.next()?).ok()?;
        Some((field, reply_parser::record(::redis::Value::BulkString(parts.next()?)).ok()??))
    });
    Some(ScopeContents { records: records.collect::<Option<_>>()?, events: parts.collect() })
}
