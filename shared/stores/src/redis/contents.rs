//! Operations on whole scopes and on the whole store, for archives, exports and imports.

use std::collections::BTreeMap;

use ::redis::RedisWrite;
use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use standfast_domain::commit::{Guard, Scope, StoredRecord};
use standfast_ports::{BATCH_MAX, Inventory, ListableStore, ScopeContents, StoreError};

use super::keys::StoredKey;
use super::{RedisStore, key_command, reply_parser};

const REPLACE_SCRIPT: &str = concat!(include_str!("snapshot.lua"), include_str!("replace.lua"));
const ERASE_SCRIPT: &str = concat!(include_str!("snapshot.lua"), include_str!("erase.lua"));
/// The most keys or fields that one step of a scan examines.
const SCAN_COUNT: usize = 500;

impl RedisStore {
    /// Removes all keys with this store's prefix, which nothing may use any more. Resumable.
    #[boxed]
    pub async fn remove_all(&self) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        self.scan_keys(|key| keys.push(key)).await?;
        for keys in keys.chunks(BATCH_MAX) {
            let unlink = |key: &String| {
                let mut cmd = ::redis::cmd("UNLINK");
                cmd.arg(key);
                Some((self.prefix.parse(key)?.0, cmd))
            };
            self.send_all(keys.iter().filter_map(unlink).collect()).await?;
        }
        Ok(())
    }

    async fn scan_keys(&self, mut visit: impl FnMut(String) + Send) -> Result<(), StoreError> {
        for primary in self.primaries.all(&self.shared).await? {
            let mut cursor = 0;
            loop {
                let mut scan = ::redis::cmd("SCAN");
                scan.arg(cursor).arg("MATCH").arg(self.prefix.all()).arg("COUNT").arg(SCAN_COUNT);
                let (next, keys): (u64, Vec<String>) = primary.query(&scan).await?;
                keys.into_iter().for_each(&mut visit);
                if next == 0 {
                    break;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    pub(super) async fn scan_records(
        &self,
        scope: &Scope,
    ) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        let (mut records, mut cursor) = (BTreeMap::new(), "0".to_owned());
        loop {
            let mut scan = key_command("HSCAN", &self.prefix.records(scope));
            scan.arg(&cursor).arg("COUNT").arg(SCAN_COUNT);
            let mut page =
                reply_parser::array(self.send(scope.index_scope(), scan).await?)?.into_iter();
            cursor = reply_parser::text(page.next().unwrap_or_default())?;
            let mut pairs = reply_parser::array(page.next().unwrap_or_default())?.into_iter();
            while let (Some(field), Some(value)) = (pairs.next(), pairs.next()) {
                let field = reply_parser::text(field)?;
                records.extend(reply_parser::record(value)?.map(|record| (field, record)));
            }
            if cursor == "0" {
                return Ok(records.into_iter().collect());
            }
        }
    }

    pub(super) async fn erase_scope(
        &self,
        scope: &Scope,
        keeps_task: bool,
    ) -> Result<(), StoreError> {
        let snapshot = self.prefix.snapshot(self.snapshot_home(scope.index_scope()));
        let keys = [self.prefix.records(scope), self.prefix.events(scope), snapshot];
        let mut cmd = ::redis::cmd("EVAL");
        cmd.arg(ERASE_SCRIPT).arg(keys.len()).arg(&keys.map(|key| key.to_string()));
        cmd.arg(u8::from(keeps_task));
        self.send(scope.index_scope(), cmd).await.map(drop)
    }

    /// Stages the contents in bounded parts, so that no script blocks Redis for long.
    pub(super) async fn replace_in_parts(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        let (home, nonce) = (scope.index_scope(), uuid::Uuid::new_v4().simple());
        let (mut records, mut events) =
            (contents.records.chunks(BATCH_MAX), contents.events.chunks(BATCH_MAX));
        let parts = records.len().max(events.len()).max(1);
        for part in 0..parts {
            let mut cmd = ::redis::cmd("EVAL");
            cmd.arg(REPLACE_SCRIPT).arg(5);
            cmd.write_arg_fmt(self.prefix.records(scope));
            cmd.write_arg_fmt(self.prefix.events(scope));
            cmd.write_arg_fmt(self.prefix.scratch(home, &format!("{nonce}:r")));
            cmd.write_arg_fmt(self.prefix.scratch(home, &format!("{nonce}:e")));
            cmd.write_arg_fmt(self.prefix.snapshot(self.snapshot_home(home)));
            cmd.arg(&guard.field).arg(guard.version.map(|it| it.to_string()).unwrap_or_default());
            cmd.arg(contents.records.len()).arg(contents.events.len());
            let records = records.next().unwrap_or_default();
            cmd.arg(u8::from(part + 1 == parts)).arg(part * BATCH_MAX).arg(records.len());
            for (field, record) in records {
                cmd.arg(field).write_arg(&[&record.version.text()[..], &record.bytes].concat());
            }
            events.next().unwrap_or_default().iter().for_each(|event| cmd.write_arg(event));
            if reply_parser::integer(Some(self.send(home, cmd).await?))? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

#[async_trait]
impl ListableStore for RedisStore {
    async fn inventory(&self) -> Result<Inventory, StoreError> {
        let mut inventory = Inventory::default();
        self.scan_keys(|key| match self.prefix.parse(&key) {
            Some((_, StoredKey::Scope(scope))) => drop(inventory.scopes.insert(scope)),
            Some((home, StoredKey::Index(name))) => drop(inventory.indexes.insert((home, name))),
            Some((_, StoredKey::Other)) | None => {}
        })
        .await?;
        Ok(inventory)
    }
}
