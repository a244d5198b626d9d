//! Turns file system events into batches of changed files.
//!
//! On Linux, each directory is watched separately. A recursive watch would include `node_modules`
//! and virtual environments, which can exhaust the system's watch limit.
//!
//! On macOS, each tree is watched once. FSEvents is always recursive, and every added path restarts
//! its stream, which loses the events in between.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use notify::{ErrorKind, Event, RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::sources::{Change, Selection, Snapshot};
use crate::failure::CliError;
use crate::output;

const USES_FSEVENTS: bool = cfg!(target_os = "macos");
/// The pause that ends a burst of events, such as a save or a checkout.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Keeps a continuous stream of events from postponing the scan.
const DEBOUNCE_MAX: Duration = Duration::from_secs(1);

/// Starts watching, and returns once the first scan is complete.
pub async fn watch(selection: Selection) -> Result<UnboundedReceiver<Vec<Change>>, CliError> {
    let (notify, events) = sync_channel(1);
    let filter = selection.clone();
    let watcher = notify::recommended_watcher(move |event: notify::Result<Event>| {
        let affects = |event: &Event| event.paths.iter().any(|path| filter.is_affected_by(path));
        if event.is_ok_and(|it| it.need_rescan() || !it.kind.is_access() && affects(&it)) {
            // A full channel already holds a request to scan.
            let _ = notify.try_send(());
        }
    });
    let watcher = watcher.map_err(|error| {
        CliError::new(format!("failed to watch files: {error}")).and("to continue: --no-watch")
    })?;
    let (sender, mut batches) = unbounded_channel();
    std::thread::spawn(move || scan_on_events(watcher, &selection, &events, &sender));
    // The first batch lists the existing files.
    batches.recv().await;
    Ok(batches)
}

fn scan_on_events(
    mut watcher: RecommendedWatcher,
    selection: &Selection,
    events: &Receiver<()>,
    batches: &UnboundedSender<Vec<Change>>,
) {
    let mut warned = false;
    let mut watched = BTreeSet::new();
    let mut watch = |directory: &Path| {
        let (directory, mode) = match selection.tree_of(directory) {
            Some(tree) if USES_FSEVENTS => (tree, RecursiveMode::Recursive),
            Some(_) | None => (directory, RecursiveMode::NonRecursive),
        };
        // Unlike an inotify watch, an FSEvents watch survives the directory's removal.
        if USES_FSEVENTS && !watched.insert(directory.to_owned()) {
            return;
        }
        // Other errors mean that the directory is unreadable or was just removed.
        if let Err(error) = watcher.watch(directory, mode)
            && matches!(error.kind, ErrorKind::MaxFilesWatch)
            && !std::mem::replace(&mut warned, true)
        {
            output::note(
                "some directories are not watched: exclude large ones with --ignore, or raise \
                 fs.inotify.max_user_watches",
            );
        }
    };
    let mut snapshot = Snapshot::default();
    while batches.send(snapshot.update(selection, &mut watch)).is_ok() && events.recv().is_ok() {
        let first = Instant::now();
        while first.elapsed() < DEBOUNCE_MAX && events.recv_timeout(DEBOUNCE).is_ok() {}
    }
}
