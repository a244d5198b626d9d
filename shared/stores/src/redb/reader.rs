//! The thread that loads records. A task with 500 child tasks makes as many loads at once, and
//! Tokio's blocking pool would wake or start a thread for each.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use standfast_ports::{LoadRequest, StoreError};
use tokio::sync::oneshot;

use super::file::DatabaseFile;
use super::read;
use super::tables::EncodedRecords;

struct LoadJob {
    loads: Vec<LoadRequest>,
    reply: oneshot::Sender<Result<EncodedRecords, StoreError>>,
}

/// A handle to the thread, which ends when the handle is dropped.
pub(super) struct ReaderThread(Sender<LoadJob>);

impl ReaderThread {
    pub(super) fn start(file: Arc<DatabaseFile>) -> std::io::Result<Self> {
        let (sender, jobs) = channel();
        std::thread::Builder::new().name("standfast-reader".into()).spawn(move || {
            for LoadJob { loads, reply } in jobs {
                let records = file.run(|database| read::records(database, &loads));
                let _ = reply.send(records); // the caller may have stopped waiting
            }
        })?;
        Ok(Self(sender))
    }

    /// Loads records from one snapshot.
    pub(super) async fn load(&self, loads: &[LoadRequest]) -> Result<EncodedRecords, StoreError> {
        let closed = || StoreError::Unavailable("the database is closed".into());
        let (reply, records) = oneshot::channel();
        self.0.send(LoadJob { loads: loads.to_vec(), reply }).map_err(|_| closed())?;
        records.await.map_err(|_| closed())?
    }
}
