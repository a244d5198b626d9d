//! The retention and archiving options for finished tasks.

use clap::Args;
use standfast_domain::time::Span;

use crate::values;

/// The retention option.
#[derive(Args, Clone, Copy, Debug)]
pub struct RetainArgs {
    /// How long to keep finished tasks, unless their plan sets a retention
    #[arg(long, env = "STANDFAST_RETAIN", value_name = "DURATION", hide_env_values = true)]
    #[arg(value_parser = values::duration, default_value = "30d")]
    pub retain: Span,
}

/// Parses `--archive-after`. Zero is rejected because it could be meant as "never".
pub fn archive_delay(text: &str) -> Result<Span, &'static str> {
    match values::duration(text)? {
        delay if delay >= Span::from_secs(1) => Ok(delay),
        _ => Err("expected at least 1s; omit the option to disable archiving"),
    }
}

/// The value of `--compress-after`. `None` disables compression.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompressionDelay(pub Option<Span>);

/// Parses `--compress-after`.
pub fn compression_delay(text: &str) -> Result<CompressionDelay, &'static str> {
    if ["never", "off"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(CompressionDelay(None));
    }
    let delay = archive_delay(text).map(|delay| CompressionDelay(Some(delay)));
    delay.map_err(|_| "expected `never`, or a duration of at least 1s, such as 5m")
}

#[cfg(test)]
mod tests {
    use standfast_engine::commands::submission::RETENTION_DEFAULT;

    use super::*;

    #[test]
    fn only_a_word_disables_compression() {
        assert_eq!(compression_delay("Never"), Ok(CompressionDelay(None)));
        assert_eq!(compression_delay("2s"), Ok(CompressionDelay(Some(Span::from_secs(2)))));
        assert!(compression_delay("0s").is_err());
    }

    #[test]
    fn the_default_is_the_engines() {
        assert_eq!(values::duration("30d"), Ok(RETENTION_DEFAULT));
        assert!(values::duration("soon").is_err());
    }
}
