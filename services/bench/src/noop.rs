//! A no-op handler, available only in benchmarks.

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::state::record::EffectClass;
use standfast_worker::handlers::{Handler, HandlerJob, HandlerReport, HandlerSuccess, InputFault};

/// Succeeds at once.
#[derive(Clone, Copy, Debug)]
pub struct NoopHandler;

/// The name that plans use.
pub(crate) const NAME: &str = "noop";

#[async_trait]
impl Handler for NoopHandler {
    fn name(&self) -> &str {
        NAME
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    fn uses_directory(&self) -> bool {
        false
    }

    fn may_block(&self) -> bool {
        false
    }

    async fn run(&self, _: HandlerJob) -> HandlerReport {
        HandlerReport::Succeeded(HandlerSuccess::default())
    }
}
