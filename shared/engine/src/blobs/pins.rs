//! Keeps the blobs of tasks that are deleted during a backup, whose snapshot may still have them.
//!
//! A backup renews the file `backups/running/ID`. While that exists, a deletion first copies its
//! blobs to `backups/kept/ID`.

use std::collections::BTreeSet;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::TryStreamExt;
use object_store::ObjectStore;
use standfast_domain::time::{Span, Time};

use super::{BlobError, BlobStore};

const RUNNING: &str = "backups/running";
const KEPT: &str = "backups/kept";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// After this long without a renewal, the backup has crashed.
const EXPIRY: Span = Span::from_secs(30 * 60);

pub(super) struct BackupPin {
    blobs: BlobStore,
    id: String,
}

impl BackupPin {
    pub async fn acquire(blobs: &BlobStore) -> Result<Self, BlobError> {
        let pin = Self { blobs: blobs.clone(), id: uuid::Uuid::new_v4().simple().to_string() };
        blobs.put_named(&pin.marker(), pin.id.clone().into()).await.map(|()| pin)
    }

    fn marker(&self) -> String {
        format!("{RUNNING}/{}", self.id)
    }

    /// Returns the prefix of the blobs that were deleted since.
    pub fn folder(&self) -> String {
        format!("{KEPT}/{}/", self.id)
    }

    /// Fails if it has expired.
    pub async fn renew(&self) -> Result<(), BlobError> {
        self.blobs.put_named(&self.marker(), self.blobs.get(&self.marker()).await?).await
    }

    pub async fn renew_until_error(&self) -> BlobError {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.renew().await {
                return error;
            }
        }
    }

    pub async fn release(self) -> Result<(), BlobError> {
        self.blobs.remove(&self.marker()).await?;
        self.blobs.remove_folder(&self.folder()).await
    }
}

impl BlobStore {
    /// Copies blobs that are about to be deleted for each running backup.
    pub(super) async fn keep_for_backups(&self, names: &[String]) -> Result<(), BlobError> {
        for marker in self.list(RUNNING).await?.into_keys() {
            for name in names {
                match self.link(name, &format!("{KEPT}/{}/{name}", id_of(&marker))).await {
                    Ok(()) | Err(BlobError::Missing(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Deletes what was kept for backups that have crashed.
    #[boxed]
    pub async fn expire_backup_pins(&self, now: Time) -> Result<(), BlobError> {
        let kept = self.list(KEPT).await?;
        let mut unused = BTreeSet::from_iter(kept.keys().map(|it| id_of(it)));
        for marker in self.store.list(Some(&RUNNING.into())).try_collect::<Vec<_>>().await? {
            if now.since(Time(marker.last_modified.timestamp_millis())) > EXPIRY {
                self.remove(marker.location.as_ref()).await?;
            } else {
                unused.remove(id_of(marker.location.as_ref()));
            }
        }
        for id in unused {
            self.remove_folder(&format!("{KEPT}/{id}")).await?;
        }
        Ok(())
    }
}

fn id_of(name: &str) -> &str {
    name.split('/').nth(2).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use standfast_domain::ids::TaskId;

    use super::*;
    use crate::blobs::Backup;

    #[tokio::test]
    async fn a_backup_has_the_blobs_of_a_task_that_was_deleted_after_its_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let url = |name: &str| folder.path().join(name).display().to_string();
        let blobs = BlobStore::open(&url("blobs"), "one").await.unwrap();
        let (task, store) = (TaskId::random([1; 16]), folder.path().join("store"));
        let mut backup = Backup::begin(&url("backup"), &blobs).await.unwrap();
        let snapshot = async {
            std::fs::write(&store, "snapshot").unwrap();
            let blob = blobs.put(&task, "output".into()).await.unwrap();
            blobs.remove_task(&task).await.map(|()| blob)
        };
        let blob = backup.add_blobs_after(snapshot, &blobs).await.unwrap().unwrap();
        backup.finish(&store, &blobs, Time(1)).await.unwrap();
        assert!(blobs.list("backups").await.unwrap().is_empty());

        let backup = Backup::open(&url("backup")).await.unwrap();
        backup.restore(&backup.verify().await.unwrap(), &store, &url("blobs")).await.unwrap();
        assert_eq!(blobs.get(&blob.name).await.unwrap(), "output");
    }

    #[tokio::test]
    async fn the_copies_for_a_crashed_backup_expire() {
        let (blobs, task) = (BlobStore::in_memory(), TaskId::random([1; 16]));
        let pin = BackupPin::acquire(&blobs).await.unwrap();
        blobs.put(&task, "output".into()).await.unwrap();
        blobs.remove_task(&task).await.unwrap();
        for (now, files) in [(0, 2), (i64::MAX, 0)] {
            blobs.expire_backup_pins(Time(now)).await.unwrap();
            assert_eq!(blobs.list("").await.unwrap().len(), files);
        }
        assert!(pin.renew().await.is_err());
    }
}
