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

#[cfg(test)]
mod tests {
    use standfast_engine::commands::submission::RETENTION_DEFAULT;

    use super::*;

    #[test]
    fn the_default_is_the_engines() {
        assert_eq!(values::duration("30d"), Ok(RETENTION_DEFAULT));
        assert!(values::duration("soon").is_err());
    }
}
