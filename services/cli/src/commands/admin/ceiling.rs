//! Options that limit what a token may do: a ceiling file, and flags that override it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use standfast_domain::ids::{HandlerName, Queue};
use standfast_domain::state::ceiling::{Ceiling, PrincipalPattern};
use standfast_domain::state::record::EffectClass;
use standfast_domain::time::Span;

use crate::failure::CliError;
use crate::plan_file;
use crate::values;

/// The limits of a token.
#[derive(Args, Clone, Debug, Default)]
pub struct CeilingArgs {
    /// YAML or JSON file that restricts the token. Fields: handlers, queues, effects, limits
    /// (max_attempts, attempt_timeout, retention), owners, approvers, operators, viewers. Omitted
    /// fields are unrestricted
    #[arg(long = "ceiling", value_name = "FILE")]
    file: Option<PathBuf>,
    /// Allow only these handlers
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = handler)]
    ceiling_handlers: Option<Vec<HandlerName>>,
    /// Allow only these queues
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = queue)]
    ceiling_queues: Option<Vec<Queue>>,
    /// Allow only these side effect classes: none, idempotent (safe to repeat), checkable (the
    /// outcome can be looked up before a retry), irreversible (never repeated automatically)
    #[arg(long, value_name = "CLASS", value_delimiter = ',', value_parser = class)]
    ceiling_effects: Option<Vec<EffectClass>>,
    /// Maximum attempts per step
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    ceiling_attempts: Option<u32>,
    /// Maximum attempt timeout
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    ceiling_attempt_timeout: Option<Span>,
    /// Owners that the token may assign tasks to, besides itself and its groups, such as user:ana,
    /// group:* or *
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = naming)]
    ceiling_owners: Option<Vec<PrincipalPattern>>,
}

/// Reads a ceiling file.
pub fn of_file(path: &Path) -> Result<Ceiling, CliError> {
    let value = plan_file::read_value(path)?;
    if let Some(pointer) = empty_field(&value) {
        let why = "has no value; give it one, or remove it to allow everything";
        return Err(CliError::usage(format!(
            "failed to read {}: `{pointer}` {why}",
            path.display()
        )));
    }
    serde_json::from_value(value)
        .map_err(|error| CliError::usage(format!("failed to read {}: {error}", path.display())))
}

/// Finds a field such as `handlers:`, which would otherwise restrict nothing.
fn empty_field(value: &serde_json::Value) -> Option<String> {
    value.as_object()?.iter().find_map(|(name, field)| match field.is_null() {
        true => Some(name.clone()),
        false => empty_field(field).map(|inner| format!("{name}.{inner}")),
    })
}

impl CeilingArgs {
    /// Reads the file, if any, and applies the flags on top.
    pub fn read(self) -> Result<Ceiling, CliError> {
        let mut ceiling = match &self.file {
            Some(path) => of_file(path)?,
            None => Ceiling::default(),
        };
        put(&mut ceiling.handlers, self.ceiling_handlers);
        put(&mut ceiling.queues, self.ceiling_queues);
        put(&mut ceiling.effects, self.ceiling_effects);
        put(&mut ceiling.owners, self.ceiling_owners);
        let limits = &mut ceiling.limits;
        limits.max_attempts = self.ceiling_attempts.or(limits.max_attempts);
        limits.attempt_timeout = self.ceiling_attempt_timeout.or(limits.attempt_timeout);
        Ok(ceiling)
    }
}

fn put<T: Ord>(place: &mut Option<BTreeSet<T>>, typed: Option<Vec<T>>) {
    if let Some(typed) = typed {
        *place = Some(typed.into_iter().collect());
    }
}

fn handler(text: &str) -> Result<HandlerName, String> {
    HandlerName::new(text).map_err(|fault| fault.to_string())
}

fn queue(text: &str) -> Result<Queue, String> {
    Queue::new(text).map_err(|fault| fault.to_string())
}

fn class(text: &str) -> Result<EffectClass, String> {
    EffectClass::parse(text)
        .ok_or_else(|| "expected `none`, `idempotent`, `checkable` or `irreversible`".to_owned())
}

fn naming(text: &str) -> Result<PrincipalPattern, String> {
    PrincipalPattern::new(text).map_err(|fault| fault.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ceiling.yaml");
        let text = "handlers: [http, exec]\neffects: [none]\nlimits: { attempt_timeout: 1h }\n";
        std::fs::write(&file, text).unwrap();
        let typed = CeilingArgs {
            file: Some(file.clone()),
            ceiling_handlers: Some(vec![HandlerName::new("http").unwrap()]),
            ceiling_attempts: Some(2),
            ..CeilingArgs::default()
        };
        let read = serde_json::to_value(typed.read().unwrap()).unwrap();
        let expected = serde_json::json!({
            "handlers": ["http"], "effects": ["none"],
            "limits": {"max_attempts": 2, "attempt_timeout": "1h"},
        });
        assert_eq!(read, expected);
        std::fs::write(&file, "handler: [http]\n").unwrap();
        let wrong = CeilingArgs { file: Some(file), ..CeilingArgs::default() }.read().unwrap_err();
        assert!(wrong.to_lines().join(" ").contains("handler"), "{:?}", wrong.to_lines());
    }
}
