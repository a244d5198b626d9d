//! The registry of built-in handlers, which the engine also uses to validate plans.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use standfast_domain::state::record::EffectClass;
use standfast_engine::commands::submission::HandlerCatalog;

use crate::handlers::Handler;

/// The built-in handlers by name. Validates their steps before a plan is accepted.
#[derive(Clone)]
pub struct BuiltinHandlers {
    handlers: Arc<BTreeMap<String, Arc<dyn Handler>>>,
}

impl BuiltinHandlers {
    /// Registers the handlers under their names.
    pub fn new(handlers: impl IntoIterator<Item = Arc<dyn Handler>>) -> Self {
        let named = handlers.into_iter().map(|handler| (handler.name().to_owned(), handler));
        Self { handlers: Arc::new(named.collect()) }
    }

    pub fn get(&self, name: &str) -> Option<Arc<dyn Handler>> {
        self.handlers.get(name).cloned()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.handlers.keys().map(String::as_str)
    }
}

impl HandlerCatalog for BuiltinHandlers {
    fn check(&self, handler: &str, with: &Value) -> Option<Vec<(String, String)>> {
        let faults = self.handlers.get(handler)?.check(with);
        Some(faults.into_iter().map(|fault| (fault.pointer, fault.message)).collect())
    }

    fn effect_class(&self, handler: &str, with: &Value) -> Result<EffectClass, String> {
        self.handlers.get(handler).map_or(Ok(EffectClass::None), |handler| handler.effect(with))
    }

    fn check_receipt(&self, handler: &str, receipt: &Value) -> Result<(), String> {
        self.handlers.get(handler).map_or(Ok(()), |handler| handler.check_receipt(receipt))
    }
}
