//! Breaks the restart loop of a worker that writes a watched file.
//!
//! Events do not name the writer, so the guard looks for a file that changes right after every
//! start. A user who saves often looks the same at first, so restarts are initially only deferred
//! until the file is quiet. A file is ignored once those restarts also cause it to change.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use super::sources::Change;

/// A change this soon after a start may come from the worker. Also the pause that counts as quiet.
const WINDOW: Duration = Duration::from_secs(5);
/// Consecutive starts followed by a change, up to which the worker restarts immediately.
const IMMEDIATE_MAX: u32 = 2;
/// The same count, up to which the restart is deferred.
const DEFERRED_MAX: u32 = 4;

/// The response to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Restart,
    /// Restart at this time, unless the file changes again.
    Defer(Instant),
    Ignore,
}

struct Streak {
    length: u32,
    /// The file's last change, if it has changed since the worker started.
    changed: Option<Instant>,
}

/// Identifies a file across changes. New files share `None`, because a worker may use a new name
/// each time.
pub fn key(change: &Change) -> Option<PathBuf> {
    (!change.created).then(|| change.path.clone())
}

/// Tracks the files that change right after the worker starts.
#[derive(Default)]
pub struct LoopGuard {
    start: Option<Instant>,
    streaks: HashMap<Option<PathBuf>, Streak>,
}

impl LoopGuard {
    /// Records a start, and clears the files that did not change after the previous one.
    pub fn worker_starts(&mut self, now: Instant) {
        self.start = Some(now);
        self.streaks.retain(|_, streak| streak.changed.take().is_some());
    }

    /// Judges a change that was noticed at `now`.
    pub fn judge(&mut self, change: &Change, now: Instant) -> Verdict {
        let key = key(change);
        let streak = self.streaks.remove(&key).unwrap_or(Streak { length: 0, changed: None });
        if streak.changed.or(self.start).is_none_or(|last| now >= last + WINDOW) {
            return Verdict::Restart;
        }
        let length = streak.length + u32::from(streak.changed.is_none());
        self.streaks.insert(key, Streak { length, changed: Some(now) });
        if length <= IMMEDIATE_MAX {
            Verdict::Restart
        } else if length <= DEFERRED_MAX {
            Verdict::Defer(now + WINDOW)
        } else {
            Verdict::Ignore
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn edit(path: &str) -> Change {
        Change { path: path.into(), created: false }
    }

    /// Changes a file a second after each start. Returns the last start and the restart count.
    fn run_loop(guard: &mut LoopGuard, change: impl Fn(u32) -> Change) -> (Instant, u32) {
        let mut start = Instant::now();
        for restarts in 0..100 {
            guard.worker_starts(start);
            start = match guard.judge(&change(restarts), start + SECOND) {
                Verdict::Restart => start + SECOND,
                Verdict::Defer(until) => until,
                Verdict::Ignore => return (start, restarts),
            };
        }
        panic!("the worker restarts forever");
    }

    #[test]
    fn a_file_that_changes_after_every_start_is_ignored_until_it_is_edited() {
        let guard = &mut LoopGuard::default();
        let (start, restarts) = run_loop(guard, |_| edit("generated.py"));
        assert_eq!(restarts, 4);
        assert_eq!(guard.judge(&edit("app.py"), start + SECOND), Verdict::Restart);
        guard.worker_starts(start + SECOND);
        for seconds in 2..60 {
            let verdict = guard.judge(&edit("generated.py"), start + SECOND * seconds);
            assert_eq!(verdict, Verdict::Ignore);
        }
        assert_eq!(guard.judge(&edit("generated.py"), start + SECOND * 70), Verdict::Restart);
    }

    #[test]
    fn a_new_file_after_every_start_ends_the_loop_too() {
        let create = |number| Change { path: format!("run-{number}.py").into(), created: true };
        assert_eq!(run_loop(&mut LoopGuard::default(), create).1, 4);
    }

    #[test]
    fn files_that_are_edited_in_turn_always_restart_the_worker() {
        let guard = &mut LoopGuard::default();
        let mut now = Instant::now();
        for name in ["app.py", "tools.py"].repeat(50) {
            guard.worker_starts(now);
            now += SECOND;
            assert_eq!(guard.judge(&edit(name), now), Verdict::Restart);
        }
    }

    #[test]
    fn the_last_of_many_quick_saves_restarts_the_worker() {
        let guard = &mut LoopGuard::default();
        let mut now = Instant::now();
        guard.worker_starts(now);
        for _ in 0..100 {
            now += SECOND;
            match guard.judge(&edit("app.py"), now) {
                Verdict::Restart => guard.worker_starts(now),
                verdict => assert_eq!(verdict, Verdict::Defer(now + WINDOW)),
            }
        }
        guard.worker_starts(now + WINDOW);
        assert_eq!(guard.judge(&edit("app.py"), now + WINDOW * 2), Verdict::Restart);
    }
}
