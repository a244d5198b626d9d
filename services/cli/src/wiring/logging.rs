//! Logging to standard error.
//!
//! Records may quote untrusted input, so each is sanitized to a single line.

use std::fmt;

use clap::{Args, ValueEnum};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{Format as Full, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::failure::CliError;
use crate::text;

/// The AMQP library's name in a filter.
const LIBRARY: &str = "lapin";
/// The S3 library logs every retry, and the blob store already logs each outage once.
const S3_RETRIES_OFF: &str = "object_store=warn";

/// Logging options.
#[derive(Args, Clone, Debug)]
pub struct LogArgs {
    /// Log level or filter, such as debug or standfast_engine=debug,warn
    #[arg(long, env = "STANDFAST_LOG", hide_env_values = true, value_name = "FILTER")]
    #[arg(default_value = "info")]
    log: String,
    /// Log format
    #[arg(long, env = "STANDFAST_LOG_FORMAT", hide_env_values = true, value_enum)]
    #[arg(default_value = "text")]
    log_format: LogFormat,
}

impl LogArgs {
    /// Returns true if standard error is meant for a log collector.
    pub fn is_structured(&self) -> bool {
        matches!(self.log_format, LogFormat::Json)
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

/// Silences the AMQP library unless the filter names it. The adapter already logs each outage once.
fn filter(asked: &str) -> String {
    match asked.contains(LIBRARY) {
        true => asked.to_owned(),
        false => format!("{asked},{LIBRARY}=off"),
    }
}

/// Starts logging.
pub fn start(args: &LogArgs) -> Result<(), CliError> {
    let filter = EnvFilter::try_new(format!("{S3_RETRIES_OFF},{}", filter(&args.log)))
        .map_err(|error| CliError::usage(format!("`--log {}`: {error}", args.log)))?;
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter);
    let subscriber = subscriber.with_writer(std::io::stderr);
    let started = match args.log_format {
        LogFormat::Text => {
            let line = PlainLineFormat(Full::default().with_ansi(false));
            subscriber.with_ansi(false).event_format(line).try_init()
        }
        LogFormat::Json => subscriber.json().try_init(),
    };
    started.map_err(|error| CliError::new(format!("failed to start logging: {error}")))
}

/// Writes a record as the usual text, without line ends and control characters within it.
struct PlainLineFormat(Full);

impl<S, N> FormatEvent<S, N> for PlainLineFormat
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut record = String::new();
        self.0.format_event(context, Writer::new(&mut record), event)?;
        writeln!(writer, "{}", text::plain(record.trim_end()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use super::*;

    /// What was logged.
    #[derive(Clone, Default)]
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_record_stays_one_line_whatever_it_quotes() {
        let buffer = LogBuffer::default();
        let written = buffer.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(move || written.clone())
            .with_ansi(false)
            .event_format(PlainLineFormat(Full::default().with_ansi(false)))
            .finish();
        let hostile = "\u{1b}[2J\u{7}\r\nforged: line\u{9b}31m";
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(reply_to = hostile, shown = %hostile, "nobody waits: {hostile}");
        });
        let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
        let line = text.strip_suffix('\n').unwrap();
        assert!(line.contains("nobody waits") && !line.contains(char::is_control), "{text:?}");
    }

    #[test]
    fn the_amqp_library_is_silent_unless_it_is_named() {
        assert_eq!(filter("info"), "info,lapin=off");
        assert_eq!(filter("warn,lapin=debug"), "warn,lapin=debug");
    }
}
