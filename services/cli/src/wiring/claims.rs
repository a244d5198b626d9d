//! The hidden claim duration option, which lets tests recover from crashes quickly.

use clap::Args;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::CLAIM_DURATION;

/// The claim duration option.
#[derive(Args, Clone, Copy, Debug)]
pub struct ClaimArgs {
    /// Time until an unrenewed claim expires; must match across processes. Short claims lose
    /// attempts when the store is slow
    #[arg(long = "claim-length", env = "STANDFAST_CLAIM_LENGTH", value_name = "DURATION")]
    #[arg(value_parser = length, default_value_t = CLAIM_DURATION, hide = true)]
    pub length: Span,
}

/// Parses a claim duration. The minimum leaves time for three heartbeats.
fn length(text: &str) -> Result<Span, &'static str> {
    let allowed = Span::from_secs(1)..=Span::from_secs(3_600);
    let length = Span::parse(text).filter(|length| allowed.contains(length));
    length.ok_or("expected a duration from 1s to 1h, such as 30s")
}
