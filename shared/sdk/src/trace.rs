//! Records where a handler's error or panic came from.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, Location};
use std::sync::Once;

use futures::FutureExt;
use standfast_protocol::results::ErrorDetails;

/// Bytes of each diagnostic string that are sent. The API keeps less, and a huge message must not
/// get the report rejected.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Parts of the names of the frames between [`catch_panic`] and a handler.
const WRAPPERS: [&str; 5] = [
    "AssertUnwindSafe",
    "catch_unwind",
    "task_local",
    "std::thread::local",
    "standfast_sdk::trace",
];

tokio::task_local! {
    /// The origin of the running handler's latest panic.
    static PANIC: Cell<Option<Trace>>;
}

/// The origin of an error.
#[derive(Debug)]
pub(crate) struct Trace {
    type_name: Option<&'static str>,
    location: Option<String>,
    /// The messages of the error's sources, outermost first.
    causes: Vec<String>,
    backtrace: Backtrace,
}

/// Equal errors stay equal wherever they were created, so that tests can compare them.
impl PartialEq for Trace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Trace {
    /// Records the caller's location, and a backtrace if `RUST_BACKTRACE` is set.
    #[track_caller]
    pub(crate) fn capture(type_name: Option<&'static str>, causes: Vec<String>) -> Self {
        let location = Some(Location::caller().to_string());
        Self { type_name, location, causes, backtrace: Backtrace::capture() }
    }

    fn of_panic(location: Option<&Location<'_>>, backtrace: Backtrace) -> Self {
        let location = location.map(ToString::to_string);
        Self { type_name: Some("panic"), location, causes: Vec::new(), backtrace }
    }

    pub(crate) fn details(&self, message: &str) -> ErrorDetails {
        let mut lines = vec![shorten(message)];
        lines.extend(self.location.iter().map(|location| format!("    at {location}")));
        lines.extend(self.causes.iter().map(|cause| format!("Caused by: {}", shorten(cause))));
        if self.backtrace.status() == BacktraceStatus::Captured {
            lines.push("Stack backtrace:".to_owned());
            lines.extend(handler_frames(&self.backtrace.to_string()).map(str::to_owned));
        }
        let mut details = ErrorDetails::default();
        details.type_name = self.type_name.map(str::to_owned);
        details.cause = self.causes.first().map(|cause| shorten(cause));
        details.stack = Some(lines.join("\n"));
        details
    }
}

pub(crate) fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Omits the frames of the panic machinery and of the runtime.
fn handler_frames(backtrace: &str) -> impl Iterator<Item = &str> {
    let start = backtrace.lines().position(|line| line.contains("core::panicking::"));
    let frames = backtrace.lines().skip(start.unwrap_or(0));
    let mut lines =
        Vec::from_iter(frames.take_while(|it| !it.contains("standfast_sdk::handler::erase")));
    // Depending on inlining, the wrappers of `catch_panic` have frames of their own.
    let is_wrapper = |line: &str| WRAPPERS.iter().any(|it| line.contains(it));
    while let Some(last) = lines.iter().rposition(|line| !line.trim_start().starts_with("at "))
        && is_wrapper(lines[last])
    {
        lines.truncate(last);
    }
    lines.into_iter()
}

/// Runs a future, and returns the message and origin of its panic as an error.
pub(crate) async fn catch_panic<F: Future>(future: F) -> Result<F::Output, (String, Box<Trace>)> {
    install_hook();
    let caught = async {
        AssertUnwindSafe(future).catch_unwind().await.map_err(|payload| {
            let unknown = || Trace::of_panic(None, Backtrace::disabled());
            (panic_text(&*payload), Box::new(PANIC.with(Cell::take).unwrap_or_else(unknown)))
        })
    };
    PANIC.scope(Cell::new(None), caught).await
}

/// The stack is gone once a panic is caught, so only a hook can record it. The program's own hook
/// still runs.
fn install_hook() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let _ = PANIC.try_with(|panic| {
                panic.set(Some(Trace::of_panic(info.location(), Backtrace::force_capture())));
            });
            previous(info);
        }));
    });
}

fn panic_text(payload: &(dyn Any + Send)) -> String {
    let literal = || payload.downcast_ref::<&str>().map_or("no message", |text| text).to_owned();
    payload.downcast_ref::<String>().cloned().unwrap_or_else(literal)
}

#[cfg(test)]
mod tests {
    use super::handler_frames;

    #[test]
    fn a_backtrace_ends_at_the_handler() {
        let lines = [
            "0: std::panicking::panic_with_hook",
            "1: core::panicking::panic_fmt",
            "2: app::pay",
            "   at src/main.rs:4",
            "3: <core::panic::unwind_safe::AssertUnwindSafe<F> as Future>::poll",
            "   at unwind_safe.rs:300",
            "4: <tokio::task::task_local::TaskLocalFuture<T,F> as Future>::poll",
            "5: standfast_sdk::handler::erase::{{closure}}",
        ];
        assert_eq!(Vec::from_iter(handler_frames(&lines.join("\n"))), lines[1..4]);
    }
}
