//! Named points at which tests kill the process.
//!
//! `STANDFAST_CRASH=POINT` sends SIGKILL on the first pass, and `POINT:NTH` on the nth. [`point`]
//! is empty in builds without debug assertions.

/// True in builds that have crash points.
pub const COMPILED: bool = cfg!(debug_assertions);

/// All points, in the order in which a task passes them.
///
/// `before` is before the commit, `stored` is after it and before any wake, and `woken` is after
/// the wakes and before the response. For `send`, `before` is before the request is sent, `sent` is
/// before its response is read, and `answered` is before that response is reported.
#[cfg(debug_assertions)]
pub const POINTS: [&str; 35] = [
    "schedule.submitted",
    "mailbox.stored",
    "mailbox.delivered",
    "submit.before",
    "submit.stored",
    "submit.woken",
    "singleton.created",
    "outbox.before",
    "outbox.confirmed",
    "limit.queued",
    "limit.woken",
    "limit.acquired",
    "claim.before",
    "claim.stored",
    "handler.before",
    "intent.before",
    "intent.stored",
    "send.before",
    "send.sent",
    "send.answered",
    "receipt.before",
    "receipt.stored",
    "handler.after",
    "complete.before",
    "complete.stored",
    "publish.sent",
    "publish.confirmed",
    "ack.before",
    "ack.after",
    "archive.frozen",
    "archive.uploaded",
    "archive.stored",
    "restore.before",
    "restore.stored",
    "purge.stored",
];

/// Kills the process if `STANDFAST_CRASH` selects this pass of the point.
#[cfg(debug_assertions)]
pub fn point(name: &'static str) {
    armed::pass(name);
}

/// Does nothing: this build has no crash points.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub fn point(_: &'static str) {}

#[cfg(debug_assertions)]
mod armed {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::process::{Signal, getpid, kill_process};

    use super::POINTS;

    /// The selected point, and the passes that remain up to and including the fatal one.
    struct ArmedCrashPoint {
        name: String,
        left: AtomicU64,
    }

    static ARMED: OnceLock<Option<ArmedCrashPoint>> = OnceLock::new();

    pub fn pass(name: &'static str) {
        assert!(POINTS.contains(&name), "crash point `{name}` is not in POINTS");
        let armed = ARMED.get_or_init(|| std::env::var("STANDFAST_CRASH").ok().map(read));
        let Some(armed) = armed.as_ref().filter(|armed| armed.name == name) else { return };
        if armed.left.fetch_sub(1, Ordering::SeqCst) == 1 {
            let _ = kill_process(getpid(), Signal::KILL); // SIGKILL cannot be caught
            loop {
                std::thread::park();
            }
        }
    }

    fn read(text: String) -> ArmedCrashPoint {
        let (name, nth) = text.split_once(':').unwrap_or((&text, "1"));
        let nth: Option<u64> = nth.parse().ok().filter(|nth| *nth > 0);
        let (true, Some(left)) = (POINTS.contains(&name), nth) else {
            panic!("STANDFAST_CRASH is POINT or POINT:NTH with one of {POINTS:?}, found `{text}`");
        };
        ArmedCrashPoint { name: name.to_owned(), left: AtomicU64::new(left) }
    }
}
